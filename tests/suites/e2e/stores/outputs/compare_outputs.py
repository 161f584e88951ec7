"""Plays seeded situations with a plain tool and with `get`. Arguments: dfnode, the tools, the first seed, the count.

`hf` runs in a fork of this process, which spares each writer the start of Python.
"""

import atexit
import contextlib
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from dataclasses import dataclass
from pathlib import Path

import paced_source as source
import weak_disks
from paced_source import COMPLETE, ENDPOINT, GATE, SENT, VERSION, commit_of, files_of

DFNODE, TOOLS, FIRST, COUNT = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
USER, COLLEAGUE, TEAM = 1002, 1001, 3000
# Folders, locks and lists take some blocks, and a version's check costs some bytes.
SPARE_DISK, SPARE_BYTES = 96 * 1024, 4096
LIMIT_SECONDS = 60

weak_disks.make_mounts_private()
HOME = Path(tempfile.mkdtemp(dir="/tmp"))
weak_disks.mount("tmpfs", HOME, options="mode=755")
atexit.register(lambda: subprocess.run(["sh", "-c", "umount -l $0 && rmdir $0", HOME]))
ENV = {"HOME": str(HOME), "LANG": "C.UTF-8", "HF_ENDPOINT": ENDPOINT, "AWS_ENDPOINT_URL": ENDPOINT}
ENV |= {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy", "AWS_EC2_METADATA_DISABLED": "true"}
ENV |= {f"HF_HUB_DISABLE_{it}": "1" for it in ("TELEMETRY", "XET", "PROGRESS_BARS", "UPDATE_CHECK")}
ENV |= {"AWS_REGION": "us-east-1", "PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DFNODE_CONTAINERD_ROOT": "off"}
os.environ.clear()
os.environ.update(ENV)

from huggingface_hub import close_session  # noqa: E402
from huggingface_hub.cli.hf import main as hf  # noqa: E402


@dataclass
class Situation:
    seed: int
    kind: str
    before: str
    lacks: list[str]
    writers: int
    killed: int
    cache: str

    @staticmethod
    def of(seed: int) -> Situation:
        dice = random.Random(seed)
        kind = dice.choice(["hub cache", "hub cache", "model", "bucket"])
        befores = ["nothing"] * 3 + ["all", "copy", "links", "part", "older", "older", "damage", "team", "planted"]
        before = dice.choice(befores)
        odds = {"links": 0.2, "renames": 0.12, "nameless files": 0.35, "locks": 0.08, "true locks": 0.05}
        odds |= {"fine times": 0.25, "the right to write": 0.4 * (before in ("all", "copy", "team"))}
        lacks = [it for it, chance in odds.items() if dice.random() < chance]
        writers = dice.choice([1, 1, 1, 1, 2, 2, 3, 4, 8])
        killed = dice.choice([0, 0, 0, 1, writers])
        return Situation(seed, kind, before, lacks, writers, killed, dice.choice(["200M", "200M", "200M", "1M"]))


class Side:
    """One tool in one situation."""

    def __init__(self, situation: Situation, is_get: bool):
        self.it, self.is_get, self.files = situation, is_get, files_of(situation.seed, 1)
        self.disk = DISKS["fine times" in situation.lacks]
        self.output = self.tree = self.disk.path / "top/output"
        if situation.kind == "hub cache":
            self.tree = self.output / f"models--team--m{situation.seed}/snapshots/{commit_of(situation.seed, 1)}"
        self.victim, self.log = self.output.with_name("victim"), HOME / "log"
        # The kill comes after so many bytes, which may be lost.
        self.gate = situation.killed and sum(map(len, self.files.values())) // 3
        # Responses stop only between chunks, so this exceeds the gate.
        self.before_kill = 0
        self.peak, self.sent, self.has_failed, self.has_lied = 0, 0, False, False

    def words(self, is_get: bool) -> list[str]:
        it, output = self.it, str(self.output)
        if is_get:
            url = f"s3://bucket-{it.seed}/" if it.kind == "bucket" else f"hf://team/m{it.seed}"
            flags = ["--hub-cache"] * (it.kind == "hub cache")
            return [DFNODE, "get", url, "-o", output, "--data", str(HOME / it.cache), *flags]
        if it.kind == "bucket":
            flags = ["--s3-provider=Other", "--s3-env-auth", f"--s3-endpoint={ENDPOINT}", "--config=", "--fast-list"]
            flags += ["--retries=1", "--low-level-retries=1"] + ["--inplace"] * ("renames" in it.lacks)
            return [f"{TOOLS}/conda/bin/rclone", "copy", f":s3:bucket-{it.seed}", output, *flags]
        return ["hf", "download", f"team/m{it.seed}", "--local-dir" if it.kind == "model" else "--cache-dir", output]

    def start(self, is_get: bool, user: int = USER, umask: int = 0o002) -> int:
        sys.stdout.flush()
        if pid := os.fork():
            return pid
        code = 1
        try:
            sys.argv, log = self.words(is_get), os.open(self.log, os.O_WRONLY | os.O_APPEND)
            # The user may be unable to reach the program by its path.
            program = None if sys.argv[0] == "hf" else os.open(sys.argv[0], os.O_RDONLY)
            os.dup2(log, 1)
            os.dup2(log, 2)
            weak_disks.take_away(self.it.lacks)
            os.chdir(HOME)
            os.umask(umask)
            os.setgroups([TEAM])
            os.setgid(user)
            os.setuid(user)
            signal.alarm(LIMIT_SECONDS)
            hf() if program is None else os.execve(program, sys.argv, ENV)
            code = 0
        except SystemExit as end:
            code = int(bool(end.code))
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(code)

    def prepare(self) -> None:
        before, dice = self.it.before, random.Random(f"before {self.it.seed}")
        self.disk.empty()
        self.log.write_text("")
        for folder in (self.output.parent, self.output):
            folder.mkdir()
            os.chown(folder, 0, TEAM)
            folder.chmod(0o2775)
        self.write(self.victim, b"untouched", USER)
        VERSION.value = int(before != "older")
        if before in ("all", "part", "older", "damage"):
            os.waitpid(self.start(self.is_get), 0)
        elif before == "team":
            os.waitpid(self.start(self.is_get and dice.random() < 0.5, COLLEAGUE, dice.choice([0o002, 0o022])), 0)
        elif before == "copy" and self.it.kind == "hub cache":
            os.waitpid(self.start(False), 0)
        elif before != "nothing":
            self.make_by_hand(dice)
        for name in dice.sample(sorted(self.files), 2) if before in ("part", "damage") else []:
            if before == "part":
                (self.tree / name).resolve().unlink(missing_ok=True)
            elif (self.tree / name).exists():
                (self.tree / name).write_bytes(dice.randbytes(len(self.files[name]) // dice.choice([1, 2])))
        VERSION.value = 1
        if self.is_get and before != "nothing":
            subprocess.run([DFNODE, "rm", "--all", "--data", HOME / self.it.cache], capture_output=True)

    def make_by_hand(self, dice: random.Random) -> None:
        is_planted = self.it.before == "planted"
        for number, (name, content) in enumerate(self.files.items()):
            path = self.tree / name
            path.parent.mkdir(parents=True, exist_ok=True)
            for folder in [it for it in path.parents if it.is_relative_to(self.output)]:
                os.chown(folder, 0, TEAM)
                folder.chmod(0o1777 if is_planted else 0o2775)
            if self.it.before == "copy" or dice.random() < 0.4:
                self.write(path, content, COLLEAGUE if is_planted else USER)
            elif dice.random() < 0.5:
                path.symlink_to(self.write(self.output.with_name(f"elsewhere-{number}"), content, COLLEAGUE))
            else:
                path.symlink_to(self.victim)
            if path.is_symlink():
                os.lchown(path, COLLEAGUE, TEAM)

    @staticmethod
    def write(path: Path, content: bytes, owner: int) -> Path:
        path.write_bytes(content)
        os.chown(path, owner, TEAM)
        path.chmod(0o664)
        return path

    def right_files(self) -> dict[str, tuple[int, int]]:
        """The inode and the time of each file that has the right content."""
        paths = {name: self.tree / name for name in self.files}
        right = {name: it for name, it in paths.items() if it.is_file() and it.read_bytes() == self.files[name]}
        return {name: (it.stat().st_ino, it.stat().st_mtime_ns) for name, it in right.items()}

    def play(self, room: int | None) -> None:
        self.prepare()
        self.was_right = self.right_files()
        if room is not None:
            self.disk.limit(room)
        self.disk.set_read_only("the right to write" in self.it.lacks)
        self.log.write_text("")
        SENT.value, COMPLETE.value = 0, 0
        GATE.value = self.gate
        with weak_disks.names_made_in(self.output) as self.made:
            if self.race(self.it.writers):
                self.race(1)
        # A kill hits a reader or a waiter by chance, and a node drops a response whose file runs out of room.
        self.sent = COMPLETE.value if self.it.killed or self.it.cache == "1M" else SENT.value
        self.is_right, self.said = self.right_files(), self.log.read_text()

    def race(self, writers: int) -> bool:
        """Runs the writers to their end, and returns whether any was killed."""
        running, killed = [self.start(self.is_get) for _ in range(writers)], []
        while running:
            time.sleep(0.002)
            self.peak = max(self.peak, self.disk.used() - self.disk.base)
            if 0 < GATE.value <= SENT.value:
                # The writers need a moment to store what they have received.
                time.sleep(0.05)
                killed = running[: self.it.killed]
                for pid in killed:
                    os.kill(pid, signal.SIGKILL)
                self.before_kill, GATE.value = SENT.value, 0
            for pid, status in [os.waitpid(it, os.WNOHANG) for it in running]:
                if pid:
                    running.remove(pid)
                    self.has_failed |= status != 0 and pid not in killed
                    self.has_lied |= status == 0 and len(self.right_files()) < len(self.files)
        self.peak, GATE.value = max(self.peak, self.disk.used() - self.disk.base), 0
        return bool(killed)


def faults_of(plain: Side, get: Side, is_possible: bool) -> list[str]:
    it, names = get.it, [path.name for path in get.output.rglob(".*") if not path.is_dir()]
    untouched = [name for name, _ in plain.was_right.items() & plain.is_right.items() if name in get.was_right]
    checks = {
        "exits with 0 beside a wrong tree": get.has_lied,
        "writes through a link": get.victim.read_bytes() != b"untouched",
        "accepts what another user has planted": it.before == "planted" and not get.has_failed,
    }
    if is_possible and it.before != "planted":
        checks["fails"] = get.has_failed
    if is_possible and not get.has_failed:
        # A node drops the first response of a file that does not fit its cache, and the kernel may have all of it.
        factor = 2.1 if it.cache == "1M" else 1.1
        checks["takes more from the source"] = get.sent > factor * plain.sent + SPARE_BYTES + get.before_kill
        checks["writes a right file again"] = any(get.was_right[name] != get.is_right.get(name) for name in untouched)
    if "renames" not in it.lacks:
        # On a network file system, a lock doubles the round trips of a small file.
        small = [name for name, content in get.files.items() if len(content) <= 64 * 1024]
        checks["locks a small file"] = any(f".{name}.dfnode-lock" in get.made for name in small)
    if not get.has_failed:
        # A kill may come while `get` tries the file system with an empty file.
        checks["leaves drafts"] = any(re.search("part$|dfnode-lock$", name) for name in names)
        checks["hides a dropped file"] = (get.tree / "dropped.bin").exists() and "dropped.bin" not in get.said
    return [fault for fault, is_found in checks.items() if is_found]


def start_daemon(cache: str, port: int) -> None:
    flags = ["--open", "--no-mdns", "--listen", f"127.0.0.1:{port}", "--proxy", "off", "--status", "off"]
    data = ["--data", str(HOME / cache)]
    daemon = subprocess.Popen([DFNODE, "run", *data, "--cache-size", cache, *flags], stderr=subprocess.DEVNULL)
    atexit.register(daemon.wait)
    atexit.register(daemon.kill)
    while subprocess.run([DFNODE, "tasks", *data], capture_output=True).returncode:
        assert daemon.poll() is None
        time.sleep(0.05)


def compare() -> None:
    possible, wrong = 0, 0
    as_on_nfs = Situation(FIRST + COUNT, "model", "nothing", ["nameless files"], 1, 0, "200M")
    situations = [*map(Situation.of, range(FIRST, FIRST + COUNT)), as_on_nfs]
    for situation in situations:
        plain, get = Side(situation, False), Side(situation, True)
        plain.play(None)
        is_possible = not plain.has_failed and len(plain.is_right) == len(plain.files)
        get.play(int(1.1 * plain.peak) + SPARE_DISK if is_possible else None)
        possible += is_possible
        if faults := faults_of(plain, get, is_possible):
            wrong += 1
            print(f"{situation}: get {', '.join(faults)}")
            print(f"  {get.sent} bytes against {plain.sent}, on a disk for {plain.peak}: {get.said[-400:]!r}")
    print(f"{len(situations)} situations; the plain tool ends right in {possible}; get is at fault in {wrong}")
    sys.exit(wrong > 0 or possible < COUNT // 3)


source.start()
DISKS: list[weak_disks.Disk] = [weak_disks.Disk(HOME / name, name == "coarse") for name in ("fine", "coarse")]
start_daemon("200M", 20000)
start_daemon("1M", 20010)
# This loads the modules that `hf` imports late, which other users may be unable to read.
for flag in ("--cache-dir", "--local-dir"):
    sys.argv = ["hf", "download", "team/m0", flag, str(HOME / flag)]
    with contextlib.suppress(SystemExit), contextlib.redirect_stdout(sys.stderr):
        hf()
close_session()
compare()
