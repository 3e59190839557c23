"""The one shell in which a reader follows the guides. The reader confirms every plan."""

import os
import re
import sys
import time
from pathlib import Path

import pexpect
from pages import Command

COMMAND_SECONDS = 900
CHECK_SECONDS = 120
# Commands that change nothing. A reader repeats them until the cluster has reached the state that the page shows.
IS_CHECK = re.compile(r"quorate (status|member list)|.* backup verify|curl -s http://")
# The page shows that these fail.
FAILING_OUTPUT = re.compile(r"Error: |Degraded: |0\n")
JOB_NOTICE = re.compile(r"\S+: line \d+: +\d+ Killed ")
# Each line of input names a file to run. Any failing command in it makes the result a failure.
SHELL = """
. "$0"
while read -r script; do
    has_failed=0
    trap 'has_failed=1' ERR
    echo '<begin>'
    . "$script"
    echo "<end $has_failed>"
    trap - ERR
done
"""


class Reader:
    def __init__(self, site: Path, binary: Path, variables: dict[str, str]) -> None:
        self.script = site / "script"
        # Members run as another user.
        site.chmod(0o755)
        variables = {"PATH": os.environ["PATH"], "HOME": str(site), "TERM": "dumb", "NO_COLOR": "1", **variables}
        variables |= {"SITE": str(site), "QUORATE": str(binary), "PYTHON": sys.executable}
        namespaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        arguments = [*namespaces, "bash", "-c", SHELL, str(Path(__file__).with_name("site.sh"))]
        self.shell = pexpect.spawn(
            "unshare", arguments, env=variables, encoding="utf-8", timeout=COMMAND_SECONDS, dimensions=(50, 200)
        )

    def close(self) -> None:
        self.shell.close(force=True)

    def run(self, code: str) -> str:
        """Runs shell code that must succeed, and returns its output."""
        return self.follow(Command("", code))

    def follow(self, command: Command) -> str:
        """Runs a command, and checks its result against the page."""
        should_fail = bool(FAILING_OUTPUT.match(command.output or "")) or command.code.startswith("timeout ")
        deadline = time.monotonic() + (CHECK_SECONDS if IS_CHECK.match(command.code) else 0)
        while True:
            output, has_failed = self.enter(command.code)
            if has_failed == should_fail and command.has_printed(output):
                print(f"$ {command.code.rstrip()}\n{output}", end="", flush=True)
                return output
            if time.monotonic() >= deadline:
                result = "failed" if has_failed else "succeeded"
                raise AssertionError(f"$ {command.code}\n{result} with:\n{output}\nThe page shows:\n{command.output}")
            time.sleep(1)

    def enter(self, code: str) -> tuple[str, bool]:
        self.script.write_text(code, encoding="utf-8")
        self.shell.sendline(str(self.script))
        self.shell.expect_exact("<begin>\r\n")
        output = ""
        while (result := self.shell.expect_exact(["<end 0>", "<end 1>", "[y/N]"])) == 2:
            output += f"{self.shell.before}[y/N]"
            self.shell.sendline("y")
        lines = f"{output}{self.shell.before}".replace("\r\n", "\n").splitlines()
        lines = [line.rstrip() for line in lines if not JOB_NOTICE.match(line)]
        return "".join(f"{line}\n" for line in lines), result == 1
