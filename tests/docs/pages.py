"""Extracts from a page of the manual what its reader types."""

import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

HEADING_OR_BLOCK = re.compile(
    r"^#+ (?P<title>[^\n]+)|Save this as `(?P<file>[^`]+)`|^ *```(?P<language>\w*)\n(?P<code>.*?)^ *```$",
    re.MULTILINE | re.DOTALL,
)
NOT_COMMANDS = ("text", "ini", "yaml", "promql")
# A command continues after a backslash.
PROMPT = re.compile(r"^\$ ((?:.*\\\n)*.*)\n", re.MULTILINE)


@dataclass(frozen=True)
class Command:
    """Shell code. `output` is `None` if the page does not show it. In it, `…` stands for any text."""

    section: str
    code: str
    output: str | None = None

    def has_printed(self, text: str) -> bool:
        if self.output is None:
            return True
        pattern = re.escape(self.output).replace("…\\\n", "…\\\n?").replace("…", ".*")
        return re.fullmatch(pattern, text, re.DOTALL) is not None


def commands_of(page: Path) -> Iterator[Command]:
    """The `sh` and `console` blocks, and the blocks that the reader is told to save in a file."""
    section = ""
    file = None
    for match in HEADING_OR_BLOCK.finditer(page.read_text(encoding="utf-8")):
        code = textwrap.dedent(match["code"] or "")
        if match["title"]:
            section = match["title"]
        elif match["file"]:
            file = match["file"]
        elif file:
            yield Command(section, f"cat >{file} <<'END'\n{code}END")
            file = None
        elif match["language"] == "sh":
            yield Command(section, code)
        elif match["language"] == "console":
            _, *parts = PROMPT.split(code)
            for command, output in zip(parts[::2], parts[1::2], strict=True):
                yield Command(section, command, output)
        elif match["language"] not in NOT_COMMANDS:
            raise ValueError(f"{page}: {section}: no test runs a block in the language {match['language']!r}")
