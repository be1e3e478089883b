#!/usr/bin/env python3
"""Writes the licence notices of the code that is linked into holdfast. It takes them from cargo's copies of the crates."""

import argparse
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

REPO = Path(__file__).resolve().parents[1]
NOTICE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
UNLINKED_DIRECTORIES = {"tests", "benches", "examples"}
RULE = "=" * 100
INTRODUCTION = """\
Holdfast contains the following third-party software. Each section lists crates with their licences, and then a text that they carry.
It also contains Rust's standard library, which is under MIT OR Apache-2.0.
"""
MIT = """\
Copyright (c) {holder}

Permission is hereby granted, free of charge, to any person obtaining a copy of this software and associated documentation files (the
"Software"), to deal in the Software without restriction, including without limitation the rights to use, copy, modify, merge, publish,
distribute, sublicense, and/or sell copies of the Software, and to permit persons to whom the Software is furnished to do so, subject to
the following conditions:

The above copyright notice and this permission notice shall be included in all copies or substantial portions of the Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR IMPLIED, INCLUDING BUT NOT LIMITED TO THE WARRANTIES OF
MERCHANTABILITY, FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE AUTHORS OR COPYRIGHT HOLDERS BE LIABLE FOR
ANY CLAIM, DAMAGES OR OTHER LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR OTHERWISE, ARISING FROM, OUT OF OR IN CONNECTION WITH THE
SOFTWARE OR THE USE OR OTHER DEALINGS IN THE SOFTWARE.
"""

Crate = dict[str, Any]


def output(*command: str) -> str:
    return subprocess.run(command, cwd=REPO, stdout=subprocess.PIPE, text=True, check=True).stdout


def linked_crates() -> list[Crate]:
    """`cargo metadata` alone would also follow the features that only tests enable."""
    cargo = os.environ.get("CARGO", "cargo")
    tree = output(cargo, "tree", "--locked", "--package=holdfast", "--edges=normal,no-proc-macro", "--prefix=none", "--color=never")
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))

    packages = json.loads(output(cargo, "metadata", "--locked", "--format-version=1", "--filter-platform=host-tuple"))["packages"]
    crates = [crate for crate in packages if crate["source"] and (crate["name"], crate["version"]) in linked]
    return sorted(crates, key=lambda crate: (crate["name"], crate["version"]))


def shipped_texts(crate: Crate) -> list[str]:
    """Includes the notices of bundled code, such as the C sources of an allocator."""
    root = Path(crate["manifest_path"]).parent
    paths = [path for path in root.rglob("*") if NOTICE_NAME.match(path.name) and path.suffix != ".rs" and path.is_file()]
    return [path.read_text(errors="replace") for path in sorted(paths) if path.relative_to(root).parts[0] not in UNLINKED_DIRECTORIES]


def substitute_texts(crate: Crate, crates: list[Crate]) -> list[str]:
    """For a crate that was published without its licence: the texts of a crate from the same repository, or else the standard text."""
    for other in crates:
        is_sibling = crate["repository"] and (other["repository"], other["license"]) == (crate["repository"], crate["license"])
        if is_sibling and shipped_texts(other):
            return shipped_texts(other)

    choices = re.split(r" OR |/", crate["license"] or "")
    if "Apache-2.0" in choices:
        return [(REPO / "LICENSE").read_text()]
    if "MIT" in choices:
        return [MIT.format(holder=", ".join(crate["authors"]) or f"the authors of {crate['name']}")]
    sys.exit(f"{crate['name']} {crate['version']} has no licence file, and {__file__} has no text for {crate['license']}")


def crate_notices() -> str:
    """Each distinct text appears once, below the crates that carry it."""
    crates = linked_crates()
    carriers: dict[str, list[str]] = defaultdict(list)
    for crate in crates:
        for text in dict.fromkeys(shipped_texts(crate) or substitute_texts(crate, crates)):
            carriers[text.strip("\n")].append(f"{crate['name']} {crate['version']} ({crate['license']})\n")

    return INTRODUCTION + "".join(f"\n{RULE}\n{''.join(names)}{RULE}\n\n{text}\n" for text, names in carriers.items())


def documents() -> dict[str, bytes]:
    """The files for share/doc/holdfast, by name."""
    found = {"THIRD-PARTY-NOTICES.txt": crate_notices().encode()}

    # Toolchains from rustup have this file.
    library = Path(output("rustc", "--print=sysroot").strip(), "share/doc/rust/COPYRIGHT-library.html")
    if library.exists():
        found["RUST-LIBRARY-NOTICES.html"] = library.read_bytes()
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="the directory for the files")
    out = parser.parse_args().out

    out.mkdir(parents=True, exist_ok=True)
    for name, text in documents().items():
        (out / name).write_bytes(text)


if __name__ == "__main__":
    main()
