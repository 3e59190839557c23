#!/usr/bin/env python3
"""Checks links and `quorate docs` references to the manual, the README's figures, the table of format versions, and the
READMEs and version requirements of the published crates.

With --update, it first copies the figures of the README's table from docs/6-reference/performance.md.
"""

import argparse
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
README = ROOT / "README.md"
PERFORMANCE = ROOT / "docs/6-reference/performance.md"
FORMATS = "docs/internals/formats/README.md"
EMBEDDED = "crates/cli/src/docs/pages.rs"
REPOSITORY_FILES = "https://github.com/quorate/quorate/blob/main/"
# The sources of text that users see. The laboratory's sources.json only quotes source code.
SHIPPED = (
    *("crates", "packaging/deb", "packaging/helm", "packaging/kubernetes", "packaging/*.service"),
    *(":!crates/*/tests/*", ":!*/tests.rs", ":!crates/cli/src/start/table.rs", ":!crates/lab/web/sources.json"),
)
# A command in backticks may wrap across lines. Any other command ends at a line break or at two spaces.
DOCS_COMMAND = re.compile(
    r"`quorate\s+docs\s+([a-z][\w-]*)(?:[\s#]+(\w[\w-]*))?`"
    r"|quorate docs ([a-z][\w-]*)(?![\w/-]|\.md)(?:[ #]([a-z0-9][\w-]*))?"
)
FENCED_CODE = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"`[^`]*`")
LINK = re.compile(r'\]\(([^)\s]+)\)|(?:href|src)="([^"]+)"')
HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)
FIGURE = re.compile(r"(?<![\w.,])\d[\d.,]* (?:[mµ]?s|seconds|bytes|[KMG]i?B|times|%)(?!\w)")
HEADLINE_TABLE = re.compile(r"^\| Measure \|.*\n(?:\|.*\n)+", re.MULTILINE)
PAGE_IN_SOURCE = r"docs/([0-9a-z-]+/)*[0-9A-Za-z-]+\.md(#[0-9a-z-]+)?"
VERSION = re.compile(r"(?:const (?:FORMAT\w*|VERSION): u\d+ =|    format:) (\d+)[;,]")


def prose(page: Path) -> str:
    return FENCED_CODE.sub("", page.read_text(encoding="utf-8"))


def sections(page: Path) -> dict[str, str]:
    """The text below each heading, by the anchor that GitHub gives the heading."""
    parts = HEADING.split(prose(page))[1:]
    found: dict[str, str] = {}
    for heading, text in zip(parts[::2], parts[1::2], strict=True):
        anchor = first = re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
        repeats = 0
        while anchor in found:
            repeats += 1
            anchor = f"{first}-{repeats}"
        found[anchor] = text
    return found


def git(*words: str) -> list[str]:
    return subprocess.run(["git", *words], cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()


def grep(*arguments: str) -> list[str]:
    try:
        return git("grep", "--untracked", "-IE", *arguments)
    except subprocess.CalledProcessError as error:
        if error.returncode == 1:
            return []
        raise


def links_in(page: Path) -> list[str]:
    return [inline or html for inline, html in LINK.findall(CODE.sub("", prose(page)))]


def broken_links(page: Path, links: list[str]) -> Iterator[str]:
    for link in links:
        if re.match(r"[a-z]+:", link) and not link.startswith(REPOSITORY_FILES):
            continue
        path, _, anchor = link.replace(REPOSITORY_FILES, f"{ROOT}/").partition("#")
        target = page.parent / path if path else page
        if not target.exists():
            yield f"{link}: there is no such file"
        elif anchor and target.suffix == ".md" and anchor not in sections(target):
            yield f"{link}: there is no such heading"


def unpublishable_crates() -> Iterator[str]:
    """A crate's README and license are read outside the repository, and its workspace dependencies are released with it."""
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.run(command, cwd=ROOT, check=True, capture_output=True).stdout)["packages"]
    for package in (package for package in packages if package["publish"] is None):
        folder = Path(package["manifest_path"]).parent
        if (folder / "LICENSE").resolve() != (ROOT / "LICENSE").resolve():
            yield f"{package['name']}: its LICENSE must be a symbolic link to the repository's"
        for link in links_in(folder / package["readme"]):
            if not link.startswith("https://"):
                yield f"{package['name']}: the link {link} in its README does not work on crates.io"
        for dependency in package["dependencies"]:
            if "path" in dependency and dependency["kind"] != "dev" and dependency["req"] != f"={package['version']}":
                yield f"{package['name']}: it must require the exact version of {dependency['name']}"


def embedded_pages() -> dict[str, Path]:
    source = (ROOT / EMBEDDED).read_text(encoding="utf-8")
    entries = re.findall(r'page!\(\s*"(.*?)",\s*"(.*?)",\s*"(.*?)"', source)
    return {name: ROOT / directory / file for name, directory, file in entries}


def unlisted_pages() -> Iterator[str]:
    lists = {EMBEDDED: set(embedded_pages().values())}
    for name in ("docs/README.md", "docs/SUMMARY.md"):
        lists[name] = {ROOT / "docs" / link for link in links_in(ROOT / name)}
    for name, listed in lists.items():
        for page in sorted(set(ROOT.glob("docs/[0-9]*/*.md")) - listed):
            yield f"{page.relative_to(ROOT)} is missing from {name}"


def broken_commands() -> Iterator[str]:
    anchors = {name: sections(page) for name, page in embedded_pages().items()}
    for name in grep("-l", "quorate docs|`quorate$"):
        for match in DOCS_COMMAND.finditer((ROOT / name).read_text(encoding="utf-8")):
            page = match[1] or match[3]
            section = match[2] or match[4]
            if page not in anchors:
                yield f"{name}: there is no page {page!r}"
            elif section and section not in anchors[page]:
                yield f"{name}: page {page!r} has no section {section!r}"


def is_private_comment(line: str, source: str) -> bool:
    """Doc comments count as user-visible in files that define a command line, because clap turns them into help."""
    if line.lstrip().startswith("///"):
        return not re.search(r"derive\([^)]*\b(Args|Parser|Subcommand|ValueEnum)\b", source)
    return line.lstrip().startswith(("//", "/*", "* "))


def bare_paths() -> Iterator[str]:
    """A user who has only the binary, the chart or a package cannot open a path in the repository."""
    for name in grep("-l", PAGE_IN_SOURCE, "--", *SHIPPED, f":!{EMBEDDED}"):
        source = (ROOT / name).read_text(encoding="utf-8").partition("\n#[cfg(test)]\nmod tests {")[0]
        for number, line in enumerate(source.splitlines(), start=1):
            path = re.search(PAGE_IN_SOURCE, re.sub(r"https://\S+|include_str!\(.*?\)", "", line))
            if path and not is_private_comment(line, source):
                yield f"{name}:{number}: replace {path[0]} with `quorate docs PAGE [SECTION]`"


def figures(text: str) -> set[str]:
    return set(FIGURE.findall(" ".join(text.replace("*", "").split())))


def unsupported_figures() -> Iterator[str]:
    """A paragraph or list item that has a figure must link to a section of the page that has the same figure."""
    measured = sections(PERFORMANCE)
    for block in re.split(r"\n\n|\n- ", HEADLINE_TABLE.sub("", prose(README))):
        linked = " ".join(measured.get(anchor, "") for anchor in re.findall(r"performance\.md#([\w-]+)", block))
        for figure in sorted(figures(CODE.sub("", block)) - figures(linked)):
            yield f"{figure!r} is not in a section of docs/6-reference/performance.md that its paragraph links to"


def headline_rows(page: Path) -> dict[str, str]:
    """The rows of the page's first table of measures by their first cells, without the spreads in brackets."""
    table = HEADLINE_TABLE.search(prose(page))
    if not table:
        sys.exit(f"{page} has no table that begins with '| Measure |'")
    return {row.split("|")[1]: re.sub(r" \([\d.,]+ to [\d.,]+\)", "", row) for row in table[0].splitlines()}


def differing_rows() -> Iterator[str]:
    measured = headline_rows(PERFORMANCE)
    for name, row in headline_rows(README).items():
        if row != measured.get(name):
            yield f"{row!r} is {measured.get(name, 'missing')!r} in docs/6-reference/performance.md (--update copies it)"


def wrong_versions() -> Iterator[str]:
    """Each row of the table of formats links to a source file. Its first number is the highest version in that file."""
    rows = re.findall(r"^\| \[(.*?)\]\((?:\.\./){3}(crates/.*?)\) \| (\d+) \|", prose(ROOT / FORMATS), re.MULTILINE)
    if not rows:
        yield "it has no table of formats"
    for name, source, stated in rows:
        newest = max(VERSION.findall((ROOT / source).read_text(encoding="utf-8")), key=int, default="none")
        if newest != stated:
            yield f"the version of {name} is {stated}, but {source} has {newest}"


def update_headline() -> None:
    measured = headline_rows(PERFORMANCE)
    table = "".join(f"{measured.get(name, row)}\n" for name, row in headline_rows(README).items())
    README.write_text(HEADLINE_TABLE.sub(table, README.read_text(encoding="utf-8"), count=1), encoding="utf-8")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--update", action="store_true", help="copy the README's table from docs/6-reference/performance.md")
    if parser.parse_args().update:
        update_headline()
    names = git("ls-files", "--cached", "--others", "--exclude-standard", "*.md")
    names = [name for name in names if not (ROOT / name).is_symlink()]
    problems = {name: list(broken_links(ROOT / name, links_in(ROOT / name))) for name in names if (ROOT / name).exists()}
    problems["source files"] = list(broken_links(README, grep("-ho", PAGE_IN_SOURCE, "--", ":!*.md", f":!{EMBEDDED}")))
    problems["published crates"] = list(unpublishable_crates())
    problems["page lists"] = list(unlisted_pages())
    problems["`quorate docs` references"] = list(broken_commands())
    problems["user-visible text"] = list(bare_paths())
    problems[FORMATS] += wrong_versions()
    problems["README.md"] += [*differing_rows(), *unsupported_figures()]
    for name, found in problems.items():
        for problem in found:
            print(f"{name}: {problem}")
    failed = sum(map(bool, problems.values()))
    print(f"{len(problems) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
