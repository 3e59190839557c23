#!/usr/bin/env python3
"""Checks that each public item of the last release is still there, with the same signature.

    tests/released/api.py target/doc            compares the pages of `.ci/run rustdoc` with api.txt.xz
    tests/released/api.py target/doc --record   writes that file, for a new release

It reads rustdoc's pages, because only they show what a crate re-exports from another one. An item that has changed
on purpose stands in api-changes.txt, under a comment that says why its callers still compile. To hide a released
item, write `#[cfg_attr(not(api_check), doc(hidden))]`. Items that were released hidden are not compared.
"""

import argparse
import ast
import html
import lzma
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

HERE = Path(__file__).parent
RELEASED = HERE / "api.txt.xz"
CHANGES = HERE / "api-changes.txt"
# These crates declare their API unstable. Their items are compared only where another crate re-exports them.
INTERNAL = re.compile("quorate_(archive|auth|backup|bucket|dashboard|etcd_json|migration|node|proxy|replicator|undo)")
DECLARATION = re.compile(r'<pre class="rust item-decl"><code>(.*?)</code></pre>', re.DOTALL)
MEMBER = re.compile(
    r'<section id="(?:tymethod|method|variant|impl|associated\w+)[.-][^"]*" class="(?![^"]*trait-impl)[^"]*">'
    r'.*?class="code-header">(.*?)</h\d>|<span id="structfield\..*?<code>(.*?)</code>',
    re.DOTALL,
)
REEXPORT = re.compile(r'id="reexport\.(\w+)"')
REQUIREMENT = re.compile(r"(\S+) requires (\[.*\])")
# What follows from other items, or from the compiler's version.
DERIVED = re.compile(r'<h2 id="(?:blanket-implementations|implementors)".*|<h2 id="deref-methods.*?(?=<h2 id=)', re.DOTALL)
UNPROMISED = re.compile(r"^impl(?!.* for )|^impl.*(?: !|(?:Freeze|UnwindSafe|UnsafeUnpin|StructuralPartialEq) for )")


def plain(markup: str) -> str:
    """A signature in one line, without the names of its parameters."""
    text = " ".join(html.unescape(re.sub(r"<[^>]*>|ⓘ", "", markup.replace("<div", " <div"))).split())
    text = re.sub(r"(?<=\() |,? (?=\))|,(?= })|[,;]$", "", text)
    return re.sub(r"\b[a-z_]\w*: ", "", text) if re.search(r"\bfn \w", text) else text


def lines_of(page: Path, module: str) -> Iterator[str]:
    text = DERIVED.sub("", page.read_text(encoding="utf-8"))
    yield from (f"{module}::{name}" for name in REEXPORT.findall(text))
    if not (found := DECLARATION.search(text)):
        return
    kind, name = page.stem.split(".")
    item, declaration = f"{module}::{name}", plain(found[1])
    yield item
    # A new field or variant breaks the callers of a type that is exhaustive, and a required method those of a trait.
    if kind == "trait":
        required = sorted(re.findall(r'id="tymethod\.(\w+)"', text))
        yield f"{item} requires {required}"
    elif not re.search("non_exhaustive|private fields", declaration):
        yield f"{item} {declaration}"
    members = (plain(header or field) for header, field in MEMBER.findall(text))
    yield from (f"{item} {member}" for member in members if not UNPROMISED.search(member))


def api(docs: Path) -> set[str]:
    pages = ((page, page.relative_to(docs).parent.parts) for page in docs.glob("quorate*/**/*.html"))
    return {line for page, path in pages if not INTERNAL.fullmatch(path[0]) for line in lines_of(page, "::".join(path))}


def with_sorted_bounds(lines: Iterable[str]) -> set[str]:
    """The order of these bounds has no meaning, and depends on the version of rustdoc."""
    return {line.replace("Sync + Send", "Send + Sync") for line in lines}


def incompatible(released: set[str], present: set[str]) -> set[str]:
    """The released lines that no longer hold. A trait may require fewer methods than it did, but no others.

    A method that was removed, rather than given a default, is reported through its own signature.

    >>> incompatible({"T requires ['a', 'b']"}, {"T requires ['b']"})
    set()
    >>> incompatible({"T requires ['a', 'b']"}, {"T requires ['c']", "U requires []"})
    {"T requires ['a', 'b']"}
    """
    required = {found[1]: set(ast.literal_eval(found[2])) for line in present if (found := REQUIREMENT.fullmatch(line))}

    def is_relaxed(line: str) -> bool:
        found = REQUIREMENT.fullmatch(line)
        if not found or found[1] not in required:
            return False
        return required[found[1]].issubset(ast.literal_eval(found[2]))

    return {line for line in released - present if not is_relaxed(line)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("docs", type=Path)
    parser.add_argument("--record", action="store_true")
    options = parser.parse_args()
    if not (present := api(options.docs)):
        parser.error(f"{options.docs} has no pages: run `.ci/run rustdoc` first")
    if options.record:
        RELEASED.write_bytes(lzma.compress("\n".join(sorted(present)).encode()))
        return 0
    released = with_sorted_bounds(lzma.decompress(RELEASED.read_bytes()).decode().splitlines())
    intended = {line for line in CHANGES.read_text(encoding="utf-8").splitlines() if line and line[0] != "#"}
    gone = incompatible(released, with_sorted_bounds(present))
    problems = [f"changed or removed: {line}" for line in sorted(gone - intended)]
    problems += [f"unchanged, but in {CHANGES.name}: {line}" for line in sorted(intended - gone)]
    print(*problems, f"{len(released)} released signatures, {len(problems)} problems", sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
