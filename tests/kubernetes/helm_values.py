#!/usr/bin/env python3
"""Prints the Helm values reference. Requires helm.

    tests/kubernetes/helm_values.py >docs/6-reference/helm-values.md

values.schema.json determines which values exist. Each description is the comment directly above the value in
values.yaml, where a `## Title` line starts a section. The subchart values, which values.yaml does not set, are described
in the schema instead. A value without a description is an error.
"""

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = dict[str, Any]

CHART = Path(__file__).resolve().parents[2] / "packaging/helm/quorate"
SECTION = re.compile(r"^## (.*)\n((?:# .*\n)*)", re.MULTILINE)
COMMENTED_KEY = re.compile(r"^((?: *# .*\n)*)( *)(\w+):", re.MULTILINE)
INTRODUCTION = """# Helm values

This page lists every value of the [Quorate Helm chart](../3-run/helm.md). Set values with `--set` or in a file passed
to `--values`. The chart rejects unknown value names. Defaults are shown as JSON, and `NAME` stands for the StatefulSet
name (see `fullnameOverride`). [Helm chart](helm-chart.md) describes the resources that the chart creates.

`tests/kubernetes/helm_values.py` generates this page from the chart's
[values.yaml](../../packaging/helm/quorate/values.yaml) and schema."""


@dataclass
class Section:
    """One table of the page. `descriptions` is keyed by dotted value name."""

    title: str
    introduction: str = ""
    descriptions: dict[str, str] = field(default_factory=dict)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("chart", nargs="?", type=Path, default=CHART, help="chart directory")
    chart = parser.parse_args().chart
    schema = json.loads((chart / "values.schema.json").read_text(encoding="utf-8"))
    declared = dict(declared_values(schema))
    defaults = dict(flatten(read_defaults(chart), declared))
    sections = list(read_sections(chart, declared))
    unset = {name: rule.get("description", "") for name, rule in declared.items() if name not in defaults}
    sections.append(Section("Subchart values", descriptions=unset))
    for name in declared:
        if not any(section.descriptions.get(name) for section in sections):
            sys.exit(f"no description for {name}; values.yaml must set the value, with a comment directly above it")
    print(INTRODUCTION)
    for section in sections:
        print_section(section, declared, defaults)


def declared_values(schema: Json, prefix: str = "") -> Iterator[tuple[str, Json]]:
    """Yields the dotted name and schema of each value. A free-form object, such as `resources`, is a single value."""
    for key, rule in schema["properties"].items():
        if "properties" in rule:
            yield from declared_values(rule, f"{prefix}{key}.")
        else:
            yield prefix + key, rule


def read_defaults(chart: Path) -> Json:
    """Parses values.yaml with Helm, because Python's standard library has no YAML parser."""
    with tempfile.TemporaryDirectory() as directory:
        for name in ("Chart.yaml", "values.yaml"):
            shutil.copy(chart / name, directory)
        Path(directory, "templates").mkdir()
        Path(directory, "templates/values.yaml").write_text("values: {{ toJson .Values }}", encoding="utf-8")
        rendered = subprocess.check_output(["helm", "template", directory], encoding="utf-8")
    defaults: Json = json.loads(rendered.partition("\nvalues: ")[2])
    return defaults


def flatten(values: Json, declared: Json, prefix: str = "") -> Iterator[tuple[str, object]]:
    for key, value in values.items():
        name = prefix + key
        if name in declared:
            yield name, value
        elif value and isinstance(value, dict):
            yield from flatten(value, declared, f"{name}.")
        else:
            sys.exit(f"{name} is not declared in values.schema.json; add it to the schema")


def read_sections(chart: Path, declared: Json) -> Iterator[Section]:
    parts = SECTION.split((chart / "values.yaml").read_text(encoding="utf-8"))
    for title, introduction, body in zip(parts[1::3], parts[2::3], parts[3::3], strict=True):
        section = Section(title, uncomment(introduction))
        path: list[str] = []
        for comment, indentation, key in COMMENTED_KEY.findall(body):
            depth = len(indentation) // 2
            path[depth:] = [key]
            name = ".".join(path)
            if name in declared:
                section.descriptions[name] = uncomment(comment)
        yield section


def uncomment(comment: str) -> str:
    return " ".join(line.strip().removeprefix("# ") for line in comment.splitlines())


def print_section(section: Section, declared: Json, defaults: Json) -> None:
    print(f"\n## {section.title}\n")
    if section.introduction:
        print(textwrap.fill(section.introduction, 120, break_on_hyphens=False), end="\n\n")
    print("| Value | Type | Default | Description |\n|---|---|---|---|")
    for name, description in section.descriptions.items():
        # The schema's enumerations declare no type, and contain only strings.
        kind = declared[name].get("type", "string")
        if isinstance(kind, list):
            kind = " or ".join(kind)
        default = f"`{json.dumps(defaults[name])}`" if name in defaults else "not set"
        cells = (f"`{name}`", kind, default, description)
        print("|", " | ".join(cell.replace("|", r"\|") for cell in cells), "|")


if __name__ == "__main__":
    main()
