"""Checks the specification, and exits with 1 unless every result is as expected.

Usage: check [proof [ACTION...] | scenarios [NAME...] | mutations [RULE...] | failover]
"""

import re
import sys
import time
from collections.abc import Callable
from pathlib import Path

from z3 import Not

import absences
import arbiter
import lapses
import leases
from invariants import INVARIANTS, formula
from logic import ACTIONS, State
from mutations import MUTATIONS
from proof import obligations
from scenarios import SCENARIOS
from search import is_possible
from state import Formula


def check_proof(actions: list[str]) -> list[str]:
    """Every obligation is proved."""
    results = {it.name: it.is_proved() for it in obligations(actions)}
    print(f"{len(ACTIONS)} actions, {len(INVARIANTS)} invariants, {len(results)} obligations")
    failures = [f"not proved: {name}" for name, is_proved in results.items() if not is_proved]
    return failures + ([] if actions else check_prover())


def check_prover() -> list[str]:
    """The proof can fail: the axioms and invariants do not justify a boot that asks nobody."""
    completeness = next(obligations(["ask_seats"], mutation="boot-asks-seats"))
    return ["a false obligation was proved"] if completeness.is_proved(attempts=1) else []


def check_scenario(name: str) -> list[str]:
    """The rules allow this scenario."""
    scenario = SCENARIOS[name]
    is_allowed = is_possible(scenario, lambda s: s.lied() == scenario.lies)
    return [] if is_allowed else [f"impossible: {name}"]


def check_scenarios(names: list[str]) -> list[str]:
    """Every scenario can happen, and every action occurs in one."""
    used = {word.split(".")[1] for it in SCENARIOS.values() for word in it.script.split()}
    failures = [f"in no scenario: {action}" for action in ACTIONS if action not in used]
    print(f"{len(names or SCENARIOS)} scenarios")
    return failures + [failure for name in names or SCENARIOS for failure in check_scenario(name)]


def check_mutation(rule: str) -> list[str]:
    """The mutation's run breaks its guarantee without the rule, and only without it."""
    mutation = MUTATIONS[rule]

    def is_broken(s: State) -> Formula:
        return Not(formula(s, mutation.breaks))

    if not is_possible(mutation, is_broken, mutation=rule):
        return [f"{mutation.breaks.__name__} does not break without {rule}"]
    if is_possible(mutation, is_broken):
        return [f"{mutation.breaks.__name__} breaks even with {rule}"]
    return []


def check_mutations(rules: list[str]) -> list[str]:
    """Every named rule has a mutation that shows why it is needed."""
    source = "".join(path.read_text() for path in sorted(Path(__file__).parent.glob("*.py")))
    named = re.findall(r's\.(?:rule|without)\(\s*"([a-z-]+)"', source)
    failures = [f"no mutation for {rule}" for rule in named if rule not in MUTATIONS]
    print(f"{len(rules or MUTATIONS)} mutations")
    return failures + [failure for rule in rules or MUTATIONS for failure in check_mutation(rule)]


def check_failover(_: list[str]) -> list[str]:
    """The models of leases, the arbiter, lapses and absences hold, with scenarios and mutations."""
    models = [leases.MODEL, arbiter.MODEL, lapses.MODEL, absences.MODEL]
    print(f"{len(models)} failover models, {sum(len(it.mutations) for it in models)} mutations")
    return [failure for model in models for failure in model.failures()]


# Each part, and the names that can select among its checks.
PARTS: dict[str, tuple[Callable[[list[str]], list[str]], set[str]]] = {
    "proof": (check_proof, {"initial", *ACTIONS}),
    "scenarios": (check_scenarios, set(SCENARIOS)),
    "mutations": (check_mutations, set(MUTATIONS)),
    "failover": (check_failover, set()),
}


def main(arguments: list[str]) -> int:
    """Runs one part or all of them, and returns the exit code."""
    parts, names = arguments[:1] or list(PARTS), arguments[1:]
    if parts[0] not in PARTS or not set(names) <= PARTS[parts[0]][1]:
        print(__doc__, file=sys.stderr)
        return 2
    failures = [failure for part in parts for failure in PARTS[part][0](names)]
    for failure in failures:
        print(failure)
    print("FAILED" if failures else "passed", f"after {time.process_time():.0f} s of CPU time")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
