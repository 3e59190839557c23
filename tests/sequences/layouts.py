"""The kinds of deployment that a sequence can run on."""

import itertools
from collections.abc import Iterable
from dataclasses import dataclass

KINDS = ("cluster-file", "members-file", "flags", "migrated", "library")
SIZES = (1, 3, 5)
OPTIONS = ("witness", "standby", "own-ca", "backup", "mixed")


@dataclass(frozen=True)
class Layout:
    """`size` counts the voting members, including a witness. With `mixed`, a minority runs the previous release."""

    kind: str
    size: int
    options: frozenset[str]

    @classmethod
    def parse(cls, text: str) -> "Layout":
        kind, size, *options = (text if "," in text else f"{text},").split(",")
        require_one_of("kind", kind, KINDS)
        require_one_of("size", size, map(str, SIZES))
        for option in options:
            require_one_of("option", option, OPTIONS)
        layout = cls(kind, int(size), frozenset(options))
        if not layout.is_supported():
            raise ValueError(f"the parts of {text!r} conflict; `Layout.is_supported` has the rules")
        return layout

    def __str__(self) -> str:
        return ",".join([self.kind, str(self.size), *sorted(self.options)])

    def has(self, option: str) -> bool:
        return option in self.options

    @property
    def features(self) -> list[str]:
        return [self.kind, f"size {self.size}", *sorted(self.options)]

    @property
    def is_managed(self) -> bool:
        return self.kind != "flags"

    @property
    def is_server(self) -> bool:
        return self.kind != "library"

    @property
    def has_cluster_file(self) -> bool:
        return self.kind not in ("members-file", "flags")

    @property
    def issues_certificates(self) -> bool:
        """If not, the server's clients have passwords."""
        return self.kind == "cluster-file" and not self.has("own-ca")

    def is_supported(self) -> bool:
        needs_managed_peers = self.has("witness") or self.has("standby")
        # The previous release cannot read a cluster file that leaves the certificates to flags.
        has_previous_release = self.issues_certificates or not self.has_cluster_file
        conflicts = [
            needs_managed_peers and (self.size == 1 or not self.is_managed),
            self.has("own-ca") and not self.is_server,
            self.has("mixed") and (self.size == 1 or not has_previous_release),
        ]
        return not any(conflicts)


def require_one_of(what: str, word: str, choices: Iterable[str]) -> None:
    if word not in (choices := list(choices)):
        raise ValueError(f"unknown {what} {word!r}; use one of {', '.join(choices)}")


def supported_layouts() -> list[Layout]:
    subsets = [subset for count in range(len(OPTIONS) + 1) for subset in itertools.combinations(OPTIONS, count)]
    layouts = (Layout(kind, size, frozenset(subset)) for kind in KINDS for size in SIZES for subset in subsets)
    return [layout for layout in layouts if layout.is_supported()]


LAYOUTS = supported_layouts()
