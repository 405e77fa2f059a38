"""Checks a small model with numbers and real time. It contains no rule."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeAlias

from z3 import And, Bool, Int, Not, Real, Solver, sat, unsat

# The term of each variable, by name.
Values: TypeAlias = dict[str, Any]


class Action(NamedTuple):
    """One atomic step. Variables without an effect keep their values."""

    name: str
    needs: Any
    effects: Values


@dataclass(frozen=True)
class Model:
    """Every variable begins as zero or false. A script is a list of action names."""

    reals: list[str]
    integers: list[str]
    booleans: list[str]
    # What the proof assumes of the constants, and their values in scripts.
    constants: Any
    example: Any
    # These two also get the name of a rule to leave out.
    actions: Callable[[Values, str | None], Iterator[Action]]
    safe: Callable[[Values, str | None], Any]
    lemmas: Callable[[Values], Iterator[Any]]
    # Each scenario must be able to reach the goal.
    goal: Callable[[Values], Any]
    scenarios: dict[str, str]
    # For each named rule, a script that breaks the guarantee without it.
    mutations: dict[str, str]

    def failures(self) -> Iterator[str]:
        """Whatever is not as expected."""
        yield from self._unproved()
        for name, script in self.scenarios.items():
            if not self._can_reach(script, None, self.goal):
                yield f"impossible: {name}"
        for rule, script in self.mutations.items():
            if not self._can_break(script, rule):
                yield f"the guarantee does not break without {rule}"
            if self._can_break(script, None):
                yield f"the guarantee breaks even with {rule}"

    def _state(self, index: int) -> Values:
        sorts = [(Real, self.reals), (Int, self.integers), (Bool, self.booleans)]
        return {name: sort(f"{name}@{index}") for sort, names in sorts for name in names}

    def _is_initial(self, s: Values) -> Any:
        numbers = (s[name] == 0 for name in self.reals + self.integers)
        return And(self.constants, *numbers, *(Not(s[name]) for name in self.booleans))

    def _holds(self, s: Values) -> Any:
        return And(self.safe(s, None), *self.lemmas(s))

    def _unproved(self) -> Iterator[str]:
        before, after = self._state(0), self._state(1)
        premises = {"initial": self._is_initial(after)}
        for action in self.actions(before, None):
            premises[action.name] = And(self._holds(before), _step(action, before, after))
        for name, premise in premises.items():
            if Solver().check(premise, Not(self._holds(after))) != unsat:
                yield f"not proved: {name}"

    def _can_break(self, script: str, without: str | None) -> bool:
        return self._can_reach(script, without, lambda s: Not(self.safe(s, without)))

    def _can_reach(self, script: str, without: str | None, goal: Callable[[Values], Any]) -> bool:
        """The solver chooses all times and parameters."""
        solver, names = Solver(), script.split()
        solver.add(self._is_initial(self._state(0)), self.example, goal(self._state(len(names))))
        for index, name in enumerate(names):
            before, after = self._state(index), self._state(index + 1)
            action = next(it for it in self.actions(before, without) if it.name == name)
            solver.add(_step(action, before, after))
        return bool(solver.check() == sat)


def _step(action: Action, before: Values, after: Values) -> Any:
    return And(action.needs, *(after[it] == action.effects.get(it, before[it]) for it in before))
