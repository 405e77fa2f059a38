"""A step: one command that passes or fails."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum


class Kind(Enum):
    """How a step shares the processors."""

    BUILD = "runs Cargo, which allows one command at a time"
    COMPUTE = "has no time limits, and takes the processor time that the others leave"
    TIMED = "has time limits, and so needs a processor at once when it wakes"


@dataclass(frozen=True)
class Step:
    """Exit code 0 passes, 77 skips, and any other fails."""

    name: str
    kind: Kind
    command: tuple[str, ...]
    needs: tuple[str, ...] = ()
    """Steps that must have passed before this one starts."""
    environment: dict[str, str] = field(default_factory=dict)
    directory: str = "."
    lock: str | None = None
    """Steps with the same lock never overlap."""
    must_print: str | None = None
    """A regular expression. The step fails if its output has no match."""

    @property
    def uses_guests(self) -> bool:
        """Whether this is one of the cases with real libvirt and QEMU, whose cost has a cap of its own."""
        return self.name.startswith(("case:", "lab:"))
