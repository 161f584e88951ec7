"""Packs a staged folder as a wheel. Usage: pack.py FOLDER NAME-VERSION PLATFORM[.PLATFORM...] LEVEL"""

import base64
import hashlib
import sys
import zipfile
from pathlib import Path


def files(root):
    return sorted(path for path in root.rglob("*") if path.is_file())


def record_line(root, path):
    content = path.read_bytes()
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{path.relative_to(root)},sha256={digest},{len(content)}\n"


def pack(folder, name, platforms, level):
    root = Path(folder)
    info = root / f"{name}.dist-info"
    tags = "".join(f"Tag: py3-none-{platform}\n" for platform in platforms.split("."))
    (info / "WHEEL").write_text(f"Wheel-Version: 1.0\nGenerator: dfnode\nRoot-Is-Purelib: false\n{tags}")
    record = "".join(record_line(root, path) for path in files(root))
    (info / "RECORD").write_text(f"{record}{info.name}/RECORD,,\n")
    with zipfile.ZipFile(f"{name}-py3-none-{platforms}.whl", "w") as wheel:
        for path in files(root):
            entry = zipfile.ZipInfo(str(path.relative_to(root)))
            entry.external_attr = path.stat().st_mode << 16
            wheel.writestr(entry, path.read_bytes(), zipfile.ZIP_DEFLATED, int(level))


if __name__ == "__main__":
    pack(*sys.argv[1:])
