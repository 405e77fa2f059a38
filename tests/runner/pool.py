"""Decides which step starts next. It does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from .schedule import Entry
from .step import Kind, Step


class Pool:
    """Builds run one at a time, in the given order. The other steps start with the most expensive.

    Timed steps start while their recorded loads add up to no more than `load`. A heavier one runs without any other.
    """

    def __init__(self, steps: Sequence[Step], entry: Callable[[str], Entry], processors: int, load: float) -> None:
        self._waiting = sorted(steps, key=lambda it: 0 if it.kind is Kind.BUILD else -entry(it.name).processor_s)
        self._running: list[Step] = []
        self._passed: set[str] = set()
        self._entry = entry
        self._room = {Kind.BUILD: 1, Kind.COMPUTE: processors, Kind.TIMED: load}

    def is_done(self) -> bool:
        return not self._waiting and not self._running

    def start(self) -> Step | None:
        """The step that starts now, if any."""
        locks = {step.lock for step in self._running if step.lock}
        ready = [step for step in self._waiting if self._passed.issuperset(step.needs) and step.lock not in locks]
        for kind in Kind:
            # No step overtakes the first of its kind, or light ones would keep a heavy one waiting until the end.
            step = next((step for step in ready if step.kind is kind), None)
            others = [other for other in self._running if other.kind is kind]
            if step and (not others or sum(map(self._size, [step, *others])) <= self._room[kind]):
                self._waiting.remove(step)
                self._running.append(step)
                return step
        return None

    def end(self, step: Step, has_passed: bool) -> list[Step]:
        """Returns the steps that can now never start."""
        self._running.remove(step)
        if has_passed:
            self._passed.add(step.name)
            return []
        lost = [step]
        for cause in lost:
            lost += [other for other in self._waiting if cause.name in other.needs and other not in lost]
        self._waiting = [other for other in self._waiting if other not in lost]
        return lost[1:]

    def _size(self, step: Step) -> float:
        # Even a step that only waits takes memory, and a burst of processor time to start.
        return max(self._entry(step.name).load, 0.15) if step.kind is Kind.TIMED else 1
