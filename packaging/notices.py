#!/usr/bin/env python3
"""Prints the license notices of the third-party code in the `quorate` binary.

The notices are collected from the sources that the build uses, so they cannot become outdated. A dependency without a
license text is an error. Set CARGO_BUILD_TARGET to list the dependencies of another target.
"""

import html
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LICENSE_FILE = re.compile(r"(licen[cs]e|unlicense|copying|copyright|notice)", re.IGNORECASE)
INTRODUCTION = """Third-party notices for Quorate

Quorate is licensed under the Apache License 2.0. Its binary also contains the components below.
Where a component offers a choice of licenses, the texts of all of them are reproduced.
"""
RUST = "Copyright The Rust Project Developers. Licensed under the Apache License 2.0 or the MIT license.\n"
GLIBC = """Copyright Free Software Foundation, Inc. and others.
Licensed under the GNU Lesser General Public License, version 2.1 or later. Source: https://sourceware.org/glibc/
To link Quorate with a modified version of this library, run packaging/build in Quorate's source.
"""
# The locations on Debian and Ubuntu, and on Fedora and SUSE.
GLIBC_FILES = ("doc/libc6/copyright", "common-licenses/LGPL-2.1", "licenses/glibc/*")


@dataclass(frozen=True)
class Crate:
    """A third-party crate. `title` is its name and version, as `cargo tree` prints them."""

    title: str
    license: str
    repository: str | None
    directory: Path

    def license_files(self) -> list[Path]:
        """Includes subdirectories, where crates keep the licenses of the C libraries that they bundle."""
        named = (path for path in self.directory.rglob("*") if LICENSE_FILE.match(path.name))
        return sorted(path for path in named if path.is_file() and path.suffix != ".rs")


def output(*command: str) -> str:
    done = subprocess.run(command, cwd=ROOT, check=False, stdout=subprocess.PIPE, encoding="utf-8")
    if done.returncode != 0:
        sys.exit(f"cannot collect the license notices: `{' '.join(command)}` failed")
    return done.stdout.strip()


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8-sig", errors="replace").strip("\n") + "\n"


def linked_crates(target: str) -> Iterator[Crate]:
    # `cargo metadata` alone would also count the features that only tests and tools enable.
    selection = ("--package=quorate-cli", "--edges=normal,no-proc-macro", f"--target={target}")
    tree = output("cargo", "tree", "--quiet", "--locked", "--prefix=none", *selection)
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    metadata = output("cargo", "metadata", "--quiet", "--locked", "--format-version=1", f"--filter-platform={target}")
    for package in json.loads(metadata)["packages"]:
        title = f"{package['name']} v{package['version']}"
        if package["source"] and title in linked:
            yield Crate(title, package["license"], package["repository"], Path(package["manifest_path"]).parent)


def license_source(crate: Crate, crates: list[Crate]) -> Crate:
    """The crate itself or, if it was published without its license file, one from the same repository."""
    siblings = [
        other for other in crates if crate.repository and (other.repository, other.license) == (crate.repository, crate.license)
    ]
    for candidate in [crate, *siblings]:
        if candidate.license_files():
            return candidate
    sys.exit(f"{crate.title} has no license file in {crate.directory}: use a version that includes one")


def crate_notices(crates: list[Crate]) -> Iterator[tuple[str, str]]:
    """The heading and text of each notice. Crates with an identical text share one notice."""
    headings: dict[str, list[str]] = defaultdict(list)
    for crate in crates:
        source = license_source(crate, crates)
        for path in source.license_files():
            headings[read(path)].append(f"{crate.title} ({crate.license}): {path.relative_to(source.directory)}")
    for text, lines in headings.items():
        yield "\n".join(lines), text


def standard_library_notice() -> str:
    page = Path(output("rustc", "--print", "sysroot")) / "share/doc/rust/COPYRIGHT-library.html"
    if not page.exists():
        print(f"warning: {page} is missing; build packages for distribution with a toolchain from rustup", file=sys.stderr)
        return RUST
    text = html.unescape(re.sub(r"<[^>]*>", "", read(page)))
    return RUST + re.sub(r"\n\s*\n", "\n\n", text)


def glibc_notice() -> str:
    texts = [read(path) for pattern in GLIBC_FILES for path in sorted(Path("/usr/share").glob(pattern))]
    if not texts:
        print("warning: glibc's license is not in /usr/share; build packages for distribution on Debian", file=sys.stderr)
    return "\n".join([GLIBC, *texts])


def main() -> None:
    target = os.environ.get("CARGO_BUILD_TARGET") or output("rustc", "--print", "host-tuple")
    notices = [
        *crate_notices(list(linked_crates(target))),
        ("The dashboard's JavaScript libraries", read(ROOT / "crates/dashboard/page/vendor/LICENSES.txt")),
        ("The Rust standard library", standard_library_notice()),
    ]
    if "-linux-gnu" in target:
        notices.append(("The GNU C Library (statically linked)", glibc_notice()))
    rule = "=" * 80
    sections = [f"{rule}\n{heading}\n{rule}\n\n{text}" for heading, text in notices]
    sys.stdout.buffer.write("\n".join([INTRODUCTION, *sections]).encode())


if __name__ == "__main__":
    main()
