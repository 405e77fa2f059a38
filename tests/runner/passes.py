"""When each step of the slices and the long groups last passed. It does no I/O.

The record is kept for each step, so that one failure or an interruption does not lose the hours that the others took.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from .schedule import Invalid, Schedule

HEADER = "# When each step of the slices and long groups last passed, in UTC. `tests/run NAME...` writes this.\n"


@dataclass(frozen=True, order=True)
class Pass:
    time: str
    """ISO 8601, so that it sorts."""
    revision: str


class Passes:
    def __init__(self, text: str, schedule: Schedule) -> None:
        rows = [words for line in text.splitlines() if (words := line.split("#")[0].split())]
        if any(len(words) != 3 for words in rows):
            raise Invalid("tests/schedule/passed: each line must have a time, a revision and a step")
        self._last = {name: Pass(time, revision) for time, revision, name in rows}
        groups = [group for group in schedule.groups() if group.startswith(("slice-", "long-"))]
        self._groups = {group: schedule.members(group) for group in groups}

    def of_group(self, group: str) -> Pass | None:
        """The oldest pass of its steps, if each of them has one."""
        passes = [self._last[name] for name in self._groups.get(group, []) if name in self._last]
        return min(passes) if passes and len(passes) == len(self._groups[group]) else None

    def oldest_long_group(self) -> str:
        groups = [group for group in self._groups if group.startswith("long-")]
        return min(groups, key=lambda group: self.of_group(group) or Pass("", ""))

    def tracked(self, names: Iterable[str]) -> list[str]:
        """Leaves out the steps that every submission runs."""
        return [name for name in names if any(name in members for members in self._groups.values())]

    def record(self, names: Iterable[str], latest: Pass) -> None:
        self._last |= dict.fromkeys(names, latest)

    def text(self) -> str:
        rows = ((self._last[name], name) for name in self.tracked(sorted(self._last)))
        return HEADER + "".join(f"{last.time} {last.revision} {name}\n" for last, name in rows)
