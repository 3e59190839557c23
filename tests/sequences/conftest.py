"""Reports which combinations no passing sequence has run, and how often each exemption applied."""

from collections import Counter

from drawing import applicable, covered
from layouts import LAYOUTS
from sequence import Sequence
from steps import STEPS


def pytest_terminal_summary(terminalreporter):
    results = [dict(report.user_properties) for report in terminalreporter.getreports("passed")]
    results = [result for result in results if "sequence" in result]
    if not results:
        return

    combinations = applicable(LAYOUTS)
    missing = combinations.difference(*(covered(Sequence.parse(result["sequence"])) for result in results))
    terminalreporter.section("coverage of the sequences")
    terminalreporter.line(f"{len(combinations) - len(missing)} of {len(combinations)} combinations have run")
    # A small sample would list almost everything.
    if terminalreporter.verbosity > 0 or len(missing) < len(combinations) / 10:
        for first in sorted({first for first, _ in missing}):
            steps = ", ".join(sorted(step for it, step in missing if it == first))
            terminalreporter.line(f"never run {'after' if first in STEPS else 'with'} {first}: {steps}")
    for exemption, count in sorted(sum((Counter(result["exemptions"]) for result in results), Counter()).items()):
        terminalreporter.line(f"exempted {count} {exemption}")
