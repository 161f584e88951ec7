"""Reads a model until its pod ends: through one mapping that it keeps, and by opening the file again and again.

It ends with an error if the two differ. At SIGUSR1 it prints the digests of the mapping and of the file.
"""

import hashlib
import mmap
import os
import random
import signal

PATH = "/model/model.safetensors"
SAMPLE = 4096

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
kept = os.open(PATH, os.O_RDONLY)
mapped = mmap.mmap(kept, 0, mmap.MAP_SHARED, mmap.PROT_READ)
mapped.madvise(mmap.MADV_RANDOM)
print("mapped", flush=True)
while True:
    is_asked = signal.sigtimedwait([signal.SIGUSR1], 0.3)
    # Pages that stay in memory would hide a broken mount.
    mapped.madvise(mmap.MADV_DONTNEED)
    os.posix_fadvise(kept, 0, 0, os.POSIX_FADV_DONTNEED)
    with open(PATH, "rb") as file:
        at = random.randrange(len(mapped))
        assert mapped[at : at + SAMPLE] == os.pread(file.fileno(), SAMPLE, at)
        if is_asked:
            mapped.madvise(mmap.MADV_NORMAL)
            print("read", hashlib.sha256(mapped).hexdigest(), hashlib.sha256(file.read()).hexdigest(), flush=True)
