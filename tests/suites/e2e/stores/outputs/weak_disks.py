"""Disks of a chosen size, and a seccomp filter that takes abilities from the file systems of one process."""

import contextlib
import ctypes
import errno
import os
import platform
import shutil
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS, MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC, MS_PRIVATE = 0x20000, 1, 32, 4096, 16384, 1 << 18
# The numbers of the system calls, and which argument of those that open a file has the flags.
CALLS = {
    "x86_64": {"links": [88, 266], "renames": [82, 264, 316], "locks": [73]},
    "aarch64": {"links": [36], "renames": [38, 276], "locks": [32]},
}
OPENS = {"x86_64": {2: 1, 257: 2}, "aarch64": {56: 2}}
ROOMY_BYTES = 96_000_000


def mount(kind: str, path: Path, flags: int = 0, options: str = "") -> None:
    if LIBC.mount(b"none", bytes(path), kind.encode(), ctypes.c_ulong(flags), options.encode()):
        raise OSError(ctypes.get_errno(), f"cannot mount {path}")


def make_mounts_private() -> None:
    assert LIBC.unshare(CLONE_NEWNS) == 0
    mount("", Path("/"), MS_REC | MS_PRIVATE)


def take_away(lacks: list[str]) -> None:
    """`true locks` lets every process have a lock at once."""
    load, equals, has_bit, answer = 0x20, 0x15, 0x45, 0x06
    fail, allow, nameless = 0x50000, 0x7FFF0000, os.O_TMPFILE & ~os.O_DIRECTORY
    codes = {"links": errno.EPERM, "renames": errno.ENOSYS, "locks": errno.ENOSYS, "true locks": 0}
    program = [(load, 0, 0, 0)]
    for lack in sorted(codes.keys() & lacks):
        for call in CALLS[platform.machine()][lack.removeprefix("true ")]:
            program += [(equals, 0, 1, call), (answer, 0, 0, fail | codes[lack])]
    for call, argument in OPENS[platform.machine()].items() if "nameless files" in lacks else []:
        program += [(equals, 0, 4, call), (load, 0, 0, 16 + 8 * argument), (has_bit, 0, 1, nameless)]
        program += [(answer, 0, 0, fail | errno.EOPNOTSUPP), (answer, 0, 0, allow)]
    program += [(answer, 0, 0, allow)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in program))
    set_seccomp, with_filter = 22, 2
    assert LIBC.prctl(set_seccomp, with_filter, struct.pack("HP", len(program), ctypes.addressof(code)), 0, 0) == 0


@contextlib.contextmanager
def names_made_in(folder: Path) -> Iterator[set[str]]:
    """At the end, the set has every name that was created in `folder` meanwhile."""
    names: set[str] = set()
    watch, on_create = LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), 0x100
    assert LIBC.inotify_add_watch(watch, bytes(folder), on_create) >= 0
    with open(watch, "rb", buffering=0) as file:
        yield names
        events = file.read(1 << 20) or b""
    while events:
        end = 16 + struct.unpack_from("I", events, 12)[0]
        names.add(events[16:end].rstrip(b"\0").decode())
        events = events[end:]


class Disk:
    """A tmpfs, or an ext4 whose inodes are too small for nanoseconds."""

    def __init__(self, path: Path, is_coarse: bool):
        self.path, self.is_coarse, self.filled = path, is_coarse, 0
        path.mkdir()
        if is_coarse:
            make = "truncate -s 100M $0.img && mkfs.ext4 -qI128 -b4096 -m0 -O^has_journal $0.img"
            subprocess.run(["sh", "-c", f"{make} && mount -o loop $0.img $0", path], check=True, capture_output=True)
        else:
            mount("tmpfs", path)
        self.base = self.used()

    def used(self) -> int:
        found = os.statvfs(self.path)
        return (found.f_blocks - found.f_bfree) * found.f_frsize - self.filled

    def set_read_only(self, is_read_only: bool) -> None:
        mount("", self.path, MS_REMOUNT | MS_BIND | (MS_RDONLY if is_read_only else 0))

    def empty(self) -> None:
        self.set_read_only(False)
        shutil.rmtree(self.path / "top", ignore_errors=True)
        (self.path / "filler").unlink(missing_ok=True)
        self.filled = 0
        if not self.is_coarse:
            self.limit(ROOMY_BYTES)

    def limit(self, room: int) -> None:
        """Leaves so many bytes for all files, or what they take now."""
        room = max(room + self.base, self.used())
        if not self.is_coarse:
            return mount("", self.path, MS_REMOUNT, f"size={room + 1}")
        found = os.statvfs(self.path)
        filled = found.f_bavail * found.f_frsize - (room - self.used())
        with (self.path / "filler").open("w") as filler:
            os.posix_fallocate(filler.fileno(), 0, filled)
        self.filled = filled
