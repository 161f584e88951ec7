"""Reads an object with the library of Run:ai's model streamer, and prints it: `stream.py URL LENGTH`.

The streamer's own Python interface needs PyTorch, so this calls the library as that interface does: first for a header,
then for all tensors at once, at offsets that are not aligned.
"""

import ctypes
import sys
import sysconfig
from itertools import pairwise

URL, LENGTH = sys.argv[1].encode(), int(sys.argv[2])
HEADER_BYTES, TENSOR_BYTES = 10_008, 11_000_000
# A device is two integers, passed by value. Zeros mean the host's memory.
HOST_MEMORY = ctypes.c_uint64(0)

library = ctypes.CDLL(f"{sysconfig.get_path('platlib')}/runai_model_streamer/libstreamer/lib/libstreamer.so")
streamer, content = ctypes.c_void_p(), ctypes.create_string_buffer(LENGTH)


def call(name: str, *arguments: object) -> None:
    if code := getattr(library, f"runai_file_streamer_{name}")(*arguments):
        sys.exit(f"{name} failed with {code}")


def read(bounds: list[int]) -> None:
    """Reads the ranges between neighbouring `bounds`."""
    count, submission = len(bounds) - 1, ctypes.byref(ctypes.c_uint64())
    offsets = (ctypes.c_size_t * count)(*bounds[:-1])
    sizes = (ctypes.c_size_t * count)(*(end - start for start, end in pairwise(bounds)))
    targets = (ctypes.c_void_p * count)(*(ctypes.addressof(content) + start for start in bounds[:-1]))
    paths, counts = (ctypes.c_char_p * 1)(URL), (ctypes.c_uint32 * 1)(count)
    call("request", streamer, submission, 1, paths, counts, offsets, sizes, targets, HOST_MEMORY)
    for _ in range(count):
        call("response", streamer, submission, *(ctypes.byref(ctypes.c_uint32()) for _ in range(3)), 0)


call("start", ctypes.byref(streamer))
read([0, 8])
read([8, HEADER_BYTES])
read([*range(HEADER_BYTES, LENGTH, TENSOR_BYTES), LENGTH])
library.runai_file_streamer_end(streamer)
sys.stdout.buffer.write(content.raw)
