"""When each step runs, and what it costs. It does no I/O.

The budgets are checked against the recorded costs, and never against a timer.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from .step import Step

SLICES = tuple(f"slice-{number}" for number in range(1, 7))
FIXED = ("quick", "always")
"""The groups that every submission runs."""
GROUP = re.compile(rf"on-demand|long-[a-z0-9-]+|{'|'.join(FIXED + SLICES)}")

FIXED_CASES_CAP_S = 350
"""Processor time of the cases with real guests that every submission runs."""
SUBMISSION_CAP_S = 4400
"""Processor time of a submission with any slice, with its builds and without the dependency cache."""
NEVER_ROTATE = ("build:readme", "demo", "schedule")

HEADER = """\
# When each step of tests/run runs, and its processor and elapsed seconds. See docs/internals/testing.md.
# `tests/run --record STEP` measures a step, and adds a new one to the cheapest slice. Change the groups by hand.
"""


class Invalid(Exception):
    """Wrong usage, or a file that cannot be understood."""


@dataclass(frozen=True)
class Entry:
    group: str
    processor_s: int
    elapsed_s: int

    @property
    def load(self) -> float:
        """The processors that the step keeps busy, on average."""
        return self.processor_s / max(self.elapsed_s, 1)


UNRECORDED = Entry("always", 30, 60)
"""A step without an entry runs in every submission, which also fails until it has one."""


class Schedule:
    def __init__(self, text: str, steps: Sequence[Step]) -> None:
        self._steps = {step.name: step for step in steps}
        self._entries: dict[str, Entry] = {}
        for line in text.splitlines():
            words = line.split("#")[0].split()
            if not words:
                continue
            if len(words) != 4 or not GROUP.fullmatch(words[0]) or not (words[1] + words[2]).isdecimal():
                raise Invalid(f"tests/schedule/steps: expected a group, two numbers and a step, but found: {line}")
            if words[3] in self._entries:
                raise Invalid(f"tests/schedule/steps names {words[3]} twice; remove one line")
            self._entries[words[3]] = Entry(words[0], int(words[1]), int(words[2]))

    def entry(self, name: str) -> Entry:
        return self._entries.get(name, UNRECORDED)

    def groups(self) -> list[str]:
        return sorted({entry.group for entry in self._entries.values()} | {*FIXED, *SLICES}, key=_group_order)

    def members(self, group: str) -> list[str]:
        return [name for name in self._steps if self.entry(name).group == group]

    def select(self, names: Iterable[str]) -> list[Step]:
        """The steps of these groups and of these names, with all that they need, in the catalog's order."""
        wanted: list[str] = []
        for name in names:
            if name in self.groups():
                wanted += self.members(name)
            elif name in self._steps:
                wanted.append(name)
            else:
                raise Invalid(f"there is no step or group {name}; list them with: tests/run --list")
        for name in wanted:
            wanted += [need for need in self._steps[name].needs if need not in wanted]
        return [step for step in self._steps.values() if step.name in wanted]

    def cost_s(self, steps: Iterable[Step]) -> int:
        return sum(self.entry(step.name).processor_s for step in steps)

    def record(self, name: str, processor_s: int, elapsed_s: int) -> None:
        """A new step joins the cheapest slice."""
        cheapest = min(SLICES, key=lambda group: self.cost_s(self.select([*FIXED, group])))
        entry = self._entries.get(name, Entry(cheapest, 0, 0))
        self._entries[name] = replace(entry, processor_s=processor_s, elapsed_s=elapsed_s)

    def faults(self) -> list[str]:
        """What lets a step go unrun, or a submission exceed its budget."""
        faults = [
            f"{name} has no recorded cost; run: tests/run --record {name}"
            for name in self._steps
            if name not in self._entries
        ]
        faults += [f"there is no step {name}; remove its line" for name in self._entries if name not in self._steps]
        reached = {step.name for step in self.select(group for group in self.groups() if group != "on-demand")}
        faults += [f"nothing runs {name}; give it a group" for name in self.members("on-demand") if name not in reached]
        faults += [
            f"{name} must run in every submission; move it to the group always"
            for name in NEVER_ROTATE
            if self.entry(name).group not in FIXED
        ]
        cases_s = self.cost_s(step for step in self.select(FIXED) if step.uses_guests)
        if cases_s > FIXED_CASES_CAP_S:
            faults.append(f"the cases that always run cost {cases_s} s, over {FIXED_CASES_CAP_S}; move some to slices")
        for group in SLICES:
            cost_s = self.cost_s(self.select([*FIXED, group]))
            if cost_s > SUBMISSION_CAP_S:
                faults.append(f"a run with {group} costs {cost_s} s, over {SUBMISSION_CAP_S}; move or shorten a step")
        return faults

    def budgets(self) -> list[str]:
        """The recorded costs beside their caps."""
        cases_s = self.cost_s(step for step in self.select(FIXED) if step.uses_guests)
        most_s = max(self.cost_s(self.select([*FIXED, group])) for group in SLICES)
        return [
            f"The cases that always run cost {cases_s} of at most {FIXED_CASES_CAP_S} processor seconds.",
            f"A submission costs up to {most_s} of at most {SUBMISSION_CAP_S} processor seconds.",
        ]

    def text(self) -> str:
        blocks = [HEADER]
        for group in self.groups():
            rows = sorted((name, entry) for name, entry in self._entries.items() if entry.group == group)
            blocks.append("".join(f"{group:<15} {it.processor_s:4} {it.elapsed_s:4}  {name}\n" for name, it in rows))
        return "\n".join(filter(None, blocks))


def _group_order(group: str) -> tuple[int, str]:
    return ("on-demand", "quick", "always", "slice", "long").index(re.sub(r"^(slice|long)-.*", r"\1", group)), group


def slice_of(counter: str) -> str:
    """The slice that the text of tests/schedule/counter selects."""
    if not counter.strip().isdecimal():
        raise Invalid("tests/schedule/counter must hold one whole number")
    return SLICES[int(counter) % len(SLICES)]
