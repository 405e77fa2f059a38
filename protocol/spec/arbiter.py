"""The arbiter's policy, for two hosts at different sites that could each recover the VM.

`leases.py` shows that an excuse is true. This policy adds two guarantees: the arbiter never holds
both hosts for each other, and it vouches for no takeover by a host that has missed the other's.
The arbiter stores each host's *claim*: the epoch of the takeover that it has made or intends.
"""

from collections.abc import Iterator
from typing import Any

from z3 import And, FreshInt, Implies, Not, Or

from timed import Action, Model, Values

HOSTS = {"a": "b", "b": "a"}

INTEGERS = [
    *("epoch" + h for h in HOSTS),  # The highest that the host knows.
    *("taken" + h for h in HOSTS),  # That of its last takeover.
    *("claim" + h for h in HOSTS),  # Durable at the arbiter.
    *("vouched" + h for h in HOSTS),  # The epoch that the arbiter has allowed it to write.
]
BOOLEANS = ["missed", *("held" + h for h in HOSTS)]


def actions(s: Values, without: str | None) -> Iterator[Action]:
    """The steps of both hosts. `ask` stands for the request and the arbiter's answer."""
    for h, other in HOSTS.items():
        epoch, known = s["epoch" + h], FreshInt()
        claim = s["claim" + h] if without == "claim-before-start" else epoch + 1
        yield Action(
            "ask_" + h,
            And(
                Or(Not(s["held" + h]), without == "asker-is-not-held"),
                Or(s["claim" + other] <= epoch, without == "claim-refuses"),
            ),
            {"held" + other: True, "claim" + h: claim, "vouched" + h: epoch + 1},
        )
        yield Action(
            "take_over_" + h,
            s["vouched" + h] == epoch + 1,
            {
                "epoch" + h: epoch + 1,
                "taken" + h: epoch + 1,
                "missed": Or(s["missed"], s["taken" + other] > epoch),
            },
        )
        # The host forgets the arbiter's answer before it says that it intends nothing.
        vouched = s["vouched" + h] if without == "give-up-forgets" else 0
        yield Action("give_up_" + h, True, {"vouched" + h: vouched, "claim" + h: s["taken" + h]})
        yield Action("hold_ends_" + h, True, {"held" + h: False})
        yield Action(
            "merge_" + h, And(known >= epoch, known <= s["epoch" + other]), {"epoch" + h: known}
        )


def safe(s: Values, _: str | None) -> Any:
    """The two guarantees."""
    return Not(Or(And(s["helda"], s["heldb"]), s["missed"]))


def lemmas(s: Values) -> Iterator[Any]:
    """What makes them inductive."""
    for h, other in HOSTS.items():
        epoch, claim = s["epoch" + h], s["claim" + h]
        yield And(s["taken" + h] >= 0, s["taken" + h] <= epoch, s["taken" + h] <= claim)
        yield And(s["vouched" + h] <= claim, claim <= epoch + 1)
        yield Implies(s["vouched" + h] == epoch + 1, s["claim" + other] <= epoch)
    yield Or(s["epocha"] <= s["takena"], s["epocha"] <= s["takenb"])
    yield Or(s["epochb"] <= s["takena"], s["epochb"] <= s["takenb"])


ALTERNATES = "ask_b take_over_b hold_ends_a ask_a take_over_a"

MODEL = Model(
    reals=[],
    integers=INTEGERS,
    booleans=BOOLEANS,
    constants=True,
    example=True,
    actions=actions,
    safe=safe,
    lemmas=lemmas,
    goal=lambda s: s["takena"] > 0,
    scenarios={
        "each site is lost in turn": "ask_b take_over_b hold_ends_a merge_a ask_a take_over_a",
        "a takeover is given up": "ask_b give_up_b hold_ends_a ask_a take_over_a",
    },
    mutations={
        "asker-is-not-held": "ask_b give_up_b ask_a",
        "claim-refuses": ALTERNATES,
        "claim-before-start": ALTERNATES,
        "give-up-forgets": "ask_b give_up_b hold_ends_a ask_a take_over_a take_over_b",
    },
)
