#!/usr/bin/env python3
"""Prints what is in the static program beside RateQueue, and under which licences: scripts/dist/licences.py TARGET

    scripts/dist/licences.py x86_64-unknown-linux-gnu

Crates are those that the program is linked from: no build scripts, no macros, no tests. Their licences are read from their sources,
which Cargo fetches if needed. Where a crate leaves the choice, it is used under the Apache License 2.0, whose text is in LICENSE.
"""

import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LICENCE = re.compile(r"(un)?licen[cs]e|copying", re.IGNORECASE)
NOTICE = re.compile(r"notice", re.IGNORECASE)
OF_THE_DASHBOARD = ROOT / "packaging" / "licences"
GLIBC = Path("/usr/share/common-licenses/LGPL-2.1")

HEAD = """\
The program `ratequeue` is under the Apache License 2.0, whose text is in LICENSE. It also has in it what is listed here, under
the licences that follow. "Apache-2.0" alone, or as one of several to choose from, means the text in LICENSE.
"""
GLIBC_NOTICE = """\
GNU C Library (LGPL-2.1-or-later), linked statically. Its sources are at https://www.gnu.org/software/libc/. To link the program
    with another version of it, run scripts/dist/build.sh in the sources of RateQueue, on a machine that has that version.
"""


def linked(target: str) -> list[dict]:
    """The crates of others that the program is linked from, by name."""
    cargo = os.environ.get("CARGO", "cargo")
    command = [cargo, "metadata", "--locked", "--format-version", "1", "--filter-platform", target]
    metadata = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)
    packages = {package["id"]: package for package in metadata["packages"]}
    needs = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}

    found, todo = set(), [metadata["resolve"]["root"]]
    while todo:
        crate = todo.pop()
        is_macro = any("proc-macro" in part["kind"] for part in packages[crate]["targets"])
        if crate in found or is_macro:
            continue
        found.add(crate)
        todo += [need["pkg"] for need in needs[crate] if any(kind["kind"] is None for kind in need["dep_kinds"])]

    others = [packages[crate] for crate in found if packages[crate]["source"]]
    return sorted(others, key=lambda package: (package["name"], package["version"]))


def texts(package: dict) -> list[str]:
    """What has to be told with a crate: its licences unless it can be had under Apache-2.0, and its notices."""
    choices = re.split(r" OR |/", package["license"] or "")
    wanted = [NOTICE] if "Apache-2.0" in choices else [NOTICE, LICENCE]
    folder = Path(package["manifest_path"]).parent
    if package["name"] == "alloc-stdlib":
        # It is published without the license file of its repository, which its sibling crate has.
        folder = max(folder.parent.glob("alloc-no-stdlib-*"))
    files = [file for file in sorted(folder.rglob("*")) if file.is_file() and file.suffix not in (".rs", ".py", ".html")]
    found = [file.read_text(errors="replace") for file in files if any(name.match(file.name) for name in wanted)]
    if not found and "Apache-2.0" not in choices:
        sys.exit(f"licences.py: {package['name']} is under {package['license']}, and has no text of it in {folder}")
    return found


def dashboard() -> dict[str, str]:
    """The packages that are in the page, with their licences."""
    packages = json.loads((ROOT / "dashboard" / "package.json").read_text())["dependencies"]
    files = {name: OF_THE_DASHBOARD / f"{name.lstrip('@').replace('/', '-')}.txt" for name in packages}
    for name, file in files.items():
        if not file.exists():
            sys.exit(f"licences.py: the dashboard has {name} in it: put its licence into {file.relative_to(ROOT)}")
    return {name: file.read_text() for name, file in files.items()}


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    crates, page = linked(sys.argv[1]), dashboard()

    # By their words, so that a text is printed once however its lines are broken.
    users, printed = defaultdict(list), {}
    told = [(f"{crate['name']} {crate['version']}", text) for crate in crates for text in texts(crate)]
    glibc = [("GNU C Library", GLIBC.read_text())] if sys.argv[1].endswith("-gnu") else []
    for user, text in [*told, *page.items(), *glibc]:
        words = " ".join(text.split())
        printed.setdefault(words, text)
        if user not in users[words]:
            users[words].append(user)

    print(HEAD)
    print("Rust standard library (MIT OR Apache-2.0)")
    print(GLIBC_NOTICE if glibc else "", end="")
    for crate in crates:
        print(f"{crate['name']} {crate['version']} ({crate['license']})")
    for name in page:
        print(f"{name}, in the dashboard (MIT)")
    for words, text in printed.items():
        print(f"\n{'=' * 100}\n{', '.join(users[words])}\n{'=' * 100}\n\n{text.strip()}")


if __name__ == "__main__":
    main()
