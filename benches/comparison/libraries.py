"""The libraries: the cores in one thread, and three durable members of Quorate in one process."""

import json

from .process import run

PROGRAMS = {"cores": "peers", "durable": "rig"}


def compare(programs, options, results):
    for number in range(options.rounds):
        for name, program in programs.items():
            with results.step("libraries", "quorate", name, number) as figures:
                figures |= {"cores": cores, "durable": durable}[name](program, options)


def cores(program, options):
    """Commits per second, by library and by the number of outstanding commands."""
    millis = max(1, round(options.seconds * 130))
    report = json.loads(run([program, "--output=json", "--rounds=1", "--outstanding=1,256,4096", f"--millis={millis}"]))
    return {
        library: {str(row["outstanding"]): row["best"][column] for row in report["rows"]}
        for column, library in enumerate(report["libraries"])
    }


def durable(program, options):
    commands = max(1024, round(options.seconds * 700_000))
    command = [program, "library", "--on=disk", "--clients=1024", f"--operations={commands}"]
    table = run(command, TMPDIR=str(options.data_dir))
    return {"per_second": float(table.splitlines()[-1].split()[1])}
