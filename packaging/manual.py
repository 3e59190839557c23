#!/usr/bin/env python3
"""Builds the manual as an mdBook site in DIRECTORY/html, and checks the site's links and anchors.

DIRECTORY/markdown receives the site's sources, in which links that leave the manual point to the repository's URL.
Both subdirectories are replaced. The site needs mdBook 0.5 on PATH.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
REPOSITORY = re.findall(r'^repository = "(.*)"', (ROOT / "Cargo.toml").read_text(encoding="utf-8"), re.MULTILINE)[0]
CHAPTER = re.compile(r"\]\((.*\.md)\)")
# Code is matched first, so that text in it is never rewritten as a link.
CODE_OR_LINK = re.compile(
    r'^ *```.*?^ *```|(`+).+?\1|(?P<before>\]\(|(?:href|src)="|^\[[^]^\n]+\]: )(?P<link>[^)"\s]+)',
    re.MULTILINE | re.DOTALL,
)


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def chapters(summary: str) -> list[Path]:
    return [(DOCS / link).resolve() for link in CHAPTER.findall(summary)]


def full_summary() -> str:
    """SUMMARY.md, with the pages of each internals directory nested below that directory's README."""
    lines = []
    for line in read(SUMMARY).splitlines():
        lines.append(line)
        if index := re.search(r"\((internals.*)/README\.md\)", line):
            for page in sorted((DOCS / index[1]).glob("*.md")):
                if page.name != "README.md":
                    title = read(page).partition("\n")[0].removeprefix("# ")
                    lines.append(f"  - [{title}]({page.relative_to(DOCS)})")
    return "\n".join(lines) + "\n"


def book_path(source: Path) -> Path:
    """The location of a file in the book. A README becomes its directory's index page."""
    path = source.relative_to(DOCS) if source.is_relative_to(DOCS) else "project" / source.relative_to(ROOT)
    return path.with_name("index.md") if path.name == "README.md" else path


def rewrite_links(text: str, page: Path, included: set[Path]) -> str:
    def rewrite(match: re.Match[str]) -> str:
        if not match["link"] or re.match(r"#|[a-z]+:", match["link"]):
            return match[0]
        path, separator, anchor = match["link"].partition("#")
        target = (page.parent / path).resolve()
        if not target.exists() or not target.is_relative_to(ROOT):
            # The link check reports this link.
            return match[0]
        if target in included:
            path = os.path.relpath(book_path(target), book_path(page).parent)
        else:
            path = f"{REPOSITORY}/{'tree' if target.is_dir() else 'blob'}/main/{target.relative_to(ROOT)}"
        return match["before"] + path + separator + anchor

    return CODE_OR_LINK.sub(rewrite, text)


def write_markdown(directory: Path) -> None:
    summary = full_summary()
    included = {SUMMARY, *chapters(summary), *DOCS.glob("pictures/*")}
    if unlisted := sorted(str(page.relative_to(DOCS)) for page in set(DOCS.rglob("*.md")) - included):
        sys.exit(f"add these pages to {SUMMARY}: {', '.join(unlisted)}")
    for source in included:
        copy = directory / book_path(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix == ".md":
            text = summary if source == SUMMARY else read(source)
            copy.write_text(rewrite_links(text, source, included), encoding="utf-8")
        else:
            shutil.copyfile(source, copy)


class HtmlPage(HTMLParser):
    """The links and anchors in an HTML file."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.links: set[str] = set()
        self.anchors: set[str] = set()
        self.feed(read(path))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.links.update(value for name, value in attrs if value and name in ("href", "src"))
        self.anchors.update(value for name, value in attrs if value and name == "id")


def broken_links(site: Path) -> Iterator[str]:
    pages = {path: HtmlPage(path) for path in sorted(site.rglob("*.html"))}
    for path, page in pages.items():
        for link in sorted(page.links):
            url = urlsplit(link)
            if url.scheme:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            if not target.is_file() or not target.is_relative_to(site):
                yield f"{path.relative_to(site)}: {link}: no such file in the site"
            elif url.fragment and target in pages and unquote(url.fragment) not in pages[target].anchors:
                yield f"{path.relative_to(site)}: {link}: no such anchor"


def write_html(directory: Path) -> None:
    shutil.copyfile(ROOT / "book.toml", directory / "book.toml")
    environment = {**os.environ, "MDBOOK_LOG": "warn"}
    built = subprocess.run(["mdbook", "build", directory], env=environment, check=False, capture_output=True, text=True)
    if built.returncode != 0:
        sys.exit(f"{built.stderr}mdbook failed; the manual needs mdBook 0.5")
    shutil.copyfile(ROOT / "packaging/manual-licenses.txt", directory / "html/licenses.txt")
    # Warnings are errors: for example, an unescaped <PLACEHOLDER> disappears from the page.
    if problems := [*built.stderr.splitlines(), *broken_links(directory / "html")]:
        sys.exit("\n".join(problems))


def clear_output(directory: Path) -> None:
    """Deletes the output of an earlier run. Refuses to delete anything else, such as a web server's `html`."""
    marker = directory / ".quorate-manual"
    for output in (directory / "markdown", directory / "html"):
        if output.exists() and not marker.exists():
            sys.exit(f"{output} exists and was not created by this script: move it, or choose another output directory")
        shutil.rmtree(output, ignore_errors=True)
    directory.mkdir(parents=True, exist_ok=True)
    marker.touch()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", metavar="DIRECTORY", type=Path, help="output directory, such as target/manual")
    parser.add_argument("--markdown-only", action="store_true", help="skip the site, so that mdBook is not needed")
    options = parser.parse_args()
    directory = options.directory.resolve()
    if directory == ROOT or directory.is_relative_to(DOCS):
        parser.error("choose an output directory outside the manual's sources, such as target/manual")
    if not options.markdown_only and not shutil.which("mdbook"):
        sys.exit("mdbook is not on PATH: run 'cargo install --locked mdbook@0.5.2', or pass --markdown-only")
    clear_output(directory)
    write_markdown(directory / "markdown")
    if not options.markdown_only:
        write_html(directory)


if __name__ == "__main__":
    main()
