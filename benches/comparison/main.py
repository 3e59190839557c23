"""The order of a run: install everything, measure, report. A step that fails costs only its own figures."""

import shlex
import signal
import sys
import time

from hardware.isolation import check_prerequisites

from . import growth, install, libraries, servers, systems, tables
from .options import parse
from .process import ROOT, Failure, describe_machine, run, say
from .results import Results
from .simulated import runner


def main():
    options = parse()
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        results = Results(options.redraw or options.out)
        if not options.redraw:
            measure(options, results)
        elif not results.records:
            raise Failure(f"{results.path} is missing: give --redraw the directory of a run")
        if not options.install_only:
            report(options, results)
    except (Failure, OSError, KeyboardInterrupt) as error:
        say(f"compare: {str(error) or 'interrupted'}")
        return 1
    return 1 if results.failures else 0


def measure(options, results):
    if sys.platform != "linux":
        raise Failure("it reads Linux's counters: use `quorate bench` on other systems")
    if "simulated" in options.parts and not options.install_only:
        check_prerequisites()
    options.out.mkdir(parents=True, exist_ok=True)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    with install.lock():
        ready, programs = prepare(options, results)
    if options.install_only:
        return
    results.runs.append(
        {
            "date": time.strftime("%Y-%m-%d %H:%M"),
            "machine": describe_machine(options.data_dir),
            "command": shlex.join(["benches/compare", *sys.argv[1:]]),
            "quick": options.quick,
        }
    )
    try:
        if "servers" in options.parts:
            servers.compare([ready[name] for name in options.systems if name in ready], options, results)
        libraries.compare(programs, options, results)
        if "growth" in options.parts:
            growth.compare([ready[name] for name in options.growth_systems if name in ready], options, results)
        if "simulated" in options.parts:
            runner.compare([ready[name] for name in options.systems if name in ready], options, results)
    except KeyboardInterrupt:
        say("interrupted: the report has the steps that were finished")
        results.failures += 1


def prepare(options, results):
    """Returns the systems and the libraries' programs that are ready, by their names."""
    wanted = {"servers": options.systems, "growth": options.growth_systems, "simulated": options.systems}
    ready, programs = {}, {}
    for name in dict.fromkeys(name for part in options.parts for name in wanted.get(part, [])):
        options.quorate = options.quorate or install.ours("quorate", options)
        with results.step("install", name, "install"):
            ready[name] = systems.prepare(name, options)
            results.labels[name] = ready[name].label
    if "libraries" in options.parts:
        for name, program in libraries.PROGRAMS.items():
            with results.step("install", name, "install"):
                programs[name] = install.ours(program, options)
    if "simulated" in options.parts:
        install.pypi(runner.GRPC_PACKAGE)
    if not options.no_plots:
        with results.step("install", "matplotlib", "install"):
            install.pypi("matplotlib")
    return ready, programs


def report(options, results):
    directory = results.path.parent
    summary = tables.headline(results, options.tls) if options.headline else tables.summary(results)
    (directory / "report.md").write_text(summary + tables.details(results), encoding="utf-8")
    print(summary, flush=True)
    if not options.no_plots:
        run([install.pypi("matplotlib") / "bin/python", "-m", "comparison.plots", directory], cwd=ROOT / "benches")
    say(f"The results are in {directory}")
