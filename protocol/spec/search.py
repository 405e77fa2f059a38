"""Decides whether a script can happen, in a finite world that is just large enough for it."""

from collections.abc import Callable
from typing import Any

import z3
from z3 import And, Not, Or

from conversion import first_owner, initial
from logic import ACTIONS, Fields, Function, State, Step, World, parameters, signatures
from scenarios import Scenario
from state import Auxiliary, Event, Formula, Host, Message, Variables

RESOURCE_LIMIT = 200_000_000


class Run:
    """The constraints of one script, from the initial state to its end."""

    def __init__(self, scenario: Scenario, mutation: str | None) -> None:
        words = [word.split(".") for word in scenario.script.split()]
        steps = [(host, ACTIONS[name]) for host, name in words]
        names = sorted({"a", "b"} | {host for host, _ in steps})
        # A released state has room for a seat and a generation of each host.
        originals = 2 * len(names) if scenario.released else 2
        writes = sum("new" in parameters(action) for _, action in steps)
        sends = sum("message" in parameters(action) for _, action in steps)
        # One event stays unwritten, for a reservation that is never granted.
        sizes = {Host: len(names), Event: originals + writes + 1, Message: max(sends, 1)}

        self.world = World(sizes, mutation)
        self.hosts = dict(zip(names, self.world.values[Host], strict=True))
        self.variables = self.world.unknown_fields(Variables)
        self.constraints: list[Formula] = []

        events = self.world.values[Event]
        self.apply(initial)
        self.begin(scenario, events[:originals])
        # Unused events and messages are interchangeable, so each step gets the next one.
        unused = {"new": iter(events[originals:]), "message": iter(self.world.values[Message])}
        for host, action in steps:
            arguments = self.apply(action)
            self.constraints.append(arguments["h"] == self.hosts[host])
            self.constraints += [
                arguments[it] == next(unused[it]) for it in unused if it in arguments
            ]

    def state(self) -> State:
        """The state after the steps so far."""
        return State(self.world, self.variables)

    def begin(self, scenario: Scenario, originals: list[Event]) -> None:
        """Narrows the initial state to that of the scenario."""
        s, owner = self.state(), self.hosts["a"]
        strangers = [[self.hosts[name] for name in pair] for pair in scenario.strangers.split()]
        self.constraints += [
            first_owner(s) == owner,
            s.root() == originals[0],
            s.first() == originals[1],
            s.all(lambda e: s.original(e) == Or([e == it for it in originals])),
            s.all(lambda h: s.converted(h) != scenario.released),
            And(s.permit(owner), s.runs(owner)),
            *(Not(s.knows_host(x, y)) for x, y in strangers),
        ]
        # Chains of leads end, because each step goes to an earlier event.
        for index, t in enumerate(originals[1:], start=1):
            self.constraints.append(Or([s.next_lead(t) == u for u in originals[:index]]))
        if not scenario.released:
            self.constraints.append(s.all(lambda h, e: Or(h == owner, Not(s.view(h, e)))))

    def apply(self, action: Function) -> dict[str, Any]:
        """Appends one step, and returns its unknown arguments."""
        step = Step(self.world, self.variables)
        arguments = step.run(action)
        self.constraints += step.preconditions
        changed: Fields = {
            name: self.define(name, value)
            for name, value in step.after.items()
            if value is not self.variables[name] and name not in signatures(Auxiliary)
        }
        self.variables = {**self.variables, **changed}
        return arguments

    def define(self, name: str, value: Function) -> Function:
        """Names a field's new value, so that formulas do not grow with the length of the run."""
        kinds = signatures(Variables)[name]
        field: Function = self.world.unknown(name, kinds)
        self.constraints.append(
            self.world.for_all(kinds[:-1], lambda *it: field(*it) == value(*it))
        )
        return field


def is_possible(
    scenario: Scenario, goal: Callable[[State], Formula], mutation: str | None = None
) -> bool:
    """Whether some choice of arguments runs the whole script and ends in the goal."""
    run = Run(scenario, mutation)
    solver = z3.SimpleSolver()
    solver.set(rlimit=RESOURCE_LIMIT)
    solver.add(And(run.constraints), goal(run.state()))
    result = solver.check()
    if result == z3.unknown:
        raise RuntimeError(f"Z3 reached its resource limit on: {scenario.script}")
    return bool(result == z3.sat)
