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
LIMIT = 4_000_000
ATTEMPTS = 10
# Few obligations need the lemmas with these words in their names, and they are costly for Z3.
RARELY_NEEDED = ("lead", "outdates", "message", "closes_completely")
BOOT_POLLS = {"ask_seats", "old_ask"}
COMPLETENESS_LEMMAS = (
    "root_is_ordinary",
    "leads_form_chains",
    "views_are_kept",
    "originals_are_written",
    "owner_knows_originals",
    "unconverted_has_view",
    "seats_lead_to_owner",
    "record_is_written",
    "authors_are_seated",
    "accepted_is_relied_on",
    "reliance_is_knowledge",
    "record_closes_completely",
    "record_keeps_lead",
)


@dataclass(frozen=True)
class Obligation:
    """A goal, and the premises from which it must follow."""

    name: str
    goal: Formula
    premises: Formula
    # Parts of the premises, each with a resource limit. Z3 is much faster if one suffices.
    shortcuts: tuple[tuple[Formula, int], ...] = ()

    def is_proved(self, attempts: int = ATTEMPTS) -> bool:
        """Tries the shortcuts and then all premises, with a new seed in each attempt."""
        choices = [*self.shortcuts, (self.premises, LIMIT)]
        return any(
            follows(self.goal, premises, limit, seed)
            for seed in range(attempts)
            for premises, limit in choices
        )


def follows(goal: Formula, premises: Formula, limit: int, seed: int) -> bool:
    """Whether Z3 proves the goal within the limit. On hard goals, E-matching slows it down."""
    solver = z3.SimpleSolver()
    solver.set(rlimit=limit, random_seed=seed, ematching=limit < LIMIT)
    solver.add(premises, Not(goal))
    return bool(solver.check() == z3.unsat)


def obligations(only: list[str], mutation: str | None = None) -> Iterator[Obligation]:
    """The obligations of these actions, or of all if the list is empty."""
    world = World(mutation=mutation)
    variables = world.unknown_fields(Variables)
    before = State(world, variables)
    assumed = {name: formula(before, it) for name, it in INVARIANTS.items()}
    simple = And([it for it in assumed.values() if it.sexpr().count("forall") <= 1])
    usual = And([it for name, it in assumed.items() if not any(w in name for w in RARELY_NEEDED)])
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
            about_records = And(facts, axioms, *(assumed[it] for it in COMPLETENESS_LEMMAS))
            yield Obligation(
                f"{action} is complete",
                complete,
                And(facts, axioms, everything),
                shortcuts=((about_records, LIMIT),),
            )
            facts = And(facts, complete)
        for name, invariant in INVARIANTS.items():
            title, goal = f"{action} keeps {name}", formula(after, invariant)
            if function is initial:
                yield Obligation(title, goal, facts)
            else:
                own = And(facts, assumed[name])
                shortcuts = (
                    (own, SHORTCUT_LIMIT),
                    (And(own, simple), SHORTCUT_LIMIT),
                    (And(own, usual), LIMIT),
                )
                yield Obligation(title, goal, And(facts, everything), shortcuts)
