"""Reads commands from the guides in docs/3-run, so that scenarios execute exactly what the manual says."""

import re
import textwrap

from isolated_machine import REPOSITORY

# The recovery procedures of earlier releases. An absolute path can be used in place of a guide's name.
RELEASED_RUNBOOK = str(REPOSITORY / "tests/e2e/released-runbook.md")

# Code blocks are matched as a whole, so that a shell comment is not mistaken for a heading.
HEADING_OR_BLOCK = re.compile(
    r"^(?P<level>#+) (?P<title>[^\n]+)|^ *```(?P<language>\w*)\n(?P<code>.*?)^ *```$", re.MULTILINE | re.DOTALL
)


def read_guide(guide: str) -> str:
    return (REPOSITORY / "docs/3-run" / guide).read_text(encoding="utf-8")


def code_blocks(guide: str, heading: str, language: str = "sh") -> list[str]:
    """The code blocks of a section, including those of its subsections."""
    blocks = []
    level = 0
    for match in HEADING_OR_BLOCK.finditer(read_guide(guide)):
        if not level:
            if match["title"] == heading:
                level = len(match["level"])
        elif match["level"] and len(match["level"]) <= level:
            break
        elif match["language"] == language:
            blocks.append(textwrap.dedent(match["code"]))
    assert blocks, f"{guide} has no {language} block under {heading!r}"
    return blocks


def first_match(pattern: str, text: str) -> str:
    """The first match in the text, or its group if the pattern has one."""
    matches: list[str] = re.findall(pattern, text, re.MULTILINE)
    assert matches, f"{pattern!r} not found in:\n{text}"
    return matches[0]
