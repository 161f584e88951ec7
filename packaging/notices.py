"""Prints the notices that the licences of dfnode's libraries require, from the libraries' own files.

Usage: notices.py CARGO_TOML TARGET [TITLE=FILE...]
"""

import html
import json
import os
import re
import subprocess
import sys
from pathlib import Path

# Also finds the files of bundled C libraries, which lie deeper in their crates.
NOTICE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)", re.IGNORECASE)
SOURCE_SUFFIXES = {".rs", ".c", ".h", ".py", ".sh", ".toml", ".json"}
UNLINKED_FOLDERS = {"tests", "test", "benches", "examples", "fuzz", ".github"}


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def linked_crates(manifest, target):
    """Returns the crates of other authors that the binary depends on, without those that only run in the build."""
    common = "--locked", "--manifest-path", manifest
    # `cargo metadata` knows the crates' folders, but also lists optional dependencies that are off.
    tree = output("cargo", "tree", *common, "--target", target, "--edges=normal,no-proc-macro", "--prefix=none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(output("cargo", "metadata", *common, "--format-version=1", "--filter-platform", target))
    return [it for it in metadata["packages"] if it["source"] and (it["name"], f"v{it['version']}") in linked]


def notice_files(folder):
    for path in sorted(folder.rglob("*")):
        parts = path.relative_to(folder).parts
        is_notice = any(NOTICE.match(part) for part in parts) and path.suffix not in SOURCE_SUFFIXES
        if is_notice and path.is_file() and UNLINKED_FOLDERS.isdisjoint(parts):
            yield path


def read(path):
    text = path.read_text(encoding="utf-8", errors="replace")
    if path.suffix == ".html":
        text = re.sub(r"\s*\n\s*\n", "\n\n", html.unescape(re.sub(r"<[^>]*>", "", text)))
    return text.strip("\n")


def standard_texts(crate, rust_docs):
    """For a crate that ships no licence file: the texts of the licences that it names, as Rust ships them."""
    names = re.findall(r"[\w.-]+", crate["license"] or "")
    paths = [path for name in names if (path := rust_docs / "licenses" / f"{name}.txt").is_file()]
    if not paths:
        sys.exit(f"packaging/build: found no text of the licence of {crate['name']}: {crate['license']}")
    return paths


def main(manifest, target, *others):
    rust_docs = Path(output(os.environ.get("RUSTC", "rustc"), "--print", "sysroot").strip(), "share/doc/rust")
    users_by_text: dict[str, list[str]] = {}
    print("dfnode includes these libraries. `cargo info NAME@VERSION` fetches the source of each.\n")
    for crate in linked_crates(manifest, target):
        name, folder = f"{crate['name']} {crate['version']}", Path(crate["manifest_path"]).parent
        files = [(path, f"{name}: {path.relative_to(folder)}") for path in notice_files(folder)]
        if not files:
            authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
            files = [(path, f"{name}: copyright {authors}") for path in standard_texts(crate, rust_docs)]
        print(f"{name} ({crate['license'] or 'see below'})")
        for path, user in files:
            users_by_text.setdefault(read(path), []).append(user)
    for other in [f"Rust's standard library={rust_docs}/COPYRIGHT-library.html", *others]:
        title, path = other.split("=", 1)
        users_by_text.setdefault(read(Path(path)), []).append(title)
    for text, users in users_by_text.items():
        print("", "=" * 79, *users, "", text, sep="\n")


if __name__ == "__main__":
    sys.stdout.reconfigure(encoding="utf-8")  # type: ignore[union-attr]
    try:
        main(*sys.argv[1:])
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"packaging/build: cannot collect the libraries' notices: {error}")
