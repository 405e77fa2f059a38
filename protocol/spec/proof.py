"""Proves that the invariants are inductive, for any number of hosts, events, messages and steps.

There is one obligation for each invariant in the initial state, and one for each action and
invariant: if all invariants hold before the action, this one holds after it.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import z3
from z3 import And, Not

from conversion import initial
from invariants import INVARIANTS, boot_poll_is_complete, chains_end, formula, oldest_exists
from logic import ACTIONS, State, Step, World
from state import Formula, Variables

# Z3 counts its own work in these units, so a result does not depend on the machine's speed.
SHORTCUT_LIMIT = 60_000
LIMIT = 3_000_000
ATTEMPTS = 6
BOOT_POLLS = {"ask_seats", "old_ask"}


@dataclass(frozen=True)
class Obligation:
    """A goal, and the premises from which it must follow."""

    name: str
    goal: Formula
    premises: Formula
    # Parts of the premises. They suffice for most goals, and Z3 is much faster with them.
    shortcuts: tuple[Formula, ...] = ()

    def is_proved(self, attempts: int = ATTEMPTS) -> bool:
        """Tries the shortcuts, then all premises with a new seed and a higher limit each time."""
        if any(follows(self.goal, it, SHORTCUT_LIMIT, seed=0) for it in self.shortcuts):
            return True
        seeds = range(1, attempts + 1)
        return any(follows(self.goal, self.premises, seed * LIMIT, seed) for seed in seeds)


def follows(goal: Formula, premises: Formula, limit: int, seed: int) -> bool:
    """Whether Z3 proves the goal within the limit. Its two ways to use quantifiers take turns."""
    solver = z3.SimpleSolver()
    solver.set(rlimit=limit, random_seed=seed, ematching=seed % 3 == 0)
    solver.add(premises, Not(goal))
    return bool(solver.check() == z3.unsat)


def obligations(only: list[str], mutation: str | None = None) -> Iterator[Obligation]:
    """The obligations of these actions, or of all if the list is empty."""
    world = World(mutation=mutation)
    variables = world.unknown_fields(Variables)
    before = State(world, variables)
    assumed = {name: formula(before, it) for name, it in INVARIANTS.items()}
    simple = And([it for it in assumed.values() if it.sexpr().count("forall") <= 1])
    everything = And(list(assumed.values()))

    for action, function in {"initial": initial, **ACTIONS}.items():
        if only and action not in only:
            continue
        step = Step(world, variables)
        arguments = step.run(function)
        facts = And(step.preconditions)
        after = State(world, step.after)
        if action in BOOT_POLLS:
            h = arguments["h"]
            axioms = And(oldest_exists(before, h), chains_end(before, h))
            complete = boot_poll_is_complete(before, after, h)
            yield Obligation(f"{action} is complete", complete, And(facts, axioms, everything))
            facts = And(facts, complete)
        for name, invariant in INVARIANTS.items():
            title, goal = f"{action} keeps {name}", formula(after, invariant)
            if function is initial:
                yield Obligation(title, goal, facts)
            else:
                own = And(facts, assumed[name])
                yield Obligation(title, goal, And(facts, everything), (own, And(own, simple)))
