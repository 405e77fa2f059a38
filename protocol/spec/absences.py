"""Absences: when a takeover may excuse a host that has switched itself off.

An empty host promises another host that it will not be busy until that host has acknowledged its
return. Daemons are numbered from one. A request reaches only the daemon that it was sent to.
"""

from collections.abc import Iterator
from typing import Any

from z3 import And, BoolVal, If, Implies, Not, Or

from timed import Action, Model, Values

# Zero stands for none.
INTEGERS = [
    "restarts",  # Of the absent host's daemon.
    "sent",  # The daemon whose promise is on its way.
    "promise",  # The daemon whose promise the taker has.
    "stored",  # The same in the taker's file, which lasts for one boot.
    "seen",  # The latest daemon that the taker has heard.
    "answered",  # The latest daemon whose return the taker has acknowledged.
]
BOOLEANS = [
    "busy",
    "bound",  # On the absent host's disk.
    "promised",  # Its present daemon has made the promise.
    "was_excused",
]


def absent_host(s: Values, without: str | None) -> Iterator[Action]:
    """The promise is durable before it is sent."""
    daemon = s["restarts"] + 1
    yield Action(
        "promise",
        Or(Not(s["busy"]), without == "promise-is-idle"),
        {"bound": True, "promised": True, "sent": daemon},
    )
    keeps = And(s["bound"], without != "promise-is-durable")
    yield Action("restart", True, {"restarts": daemon, "promised": False, "bound": keeps})
    yield Action(
        "release",
        And(
            Or(s["answered"] == daemon, without == "return-is-acknowledged"),
            Or(Not(s["promised"]), without == "later-daemon-returns"),
        ),
        {"bound": False},
    )
    yield Action("become_busy", Not(s["bound"]), {"busy": True})
    yield Action("become_idle", True, {"busy": False})


def taker(s: Values, without: str | None) -> Iterator[Action]:
    """An acknowledgement is sent once the file no longer has an earlier promise."""
    daemon = s["restarts"] + 1
    forgotten = {"sent": 0, "promise": 0, "stored": 0, "seen": 0}
    is_current = Or(s["sent"] >= s["seen"], without == "late-promise-is-void")
    yield Action("receive", And(s["sent"] > 0, is_current), {"promise": s["sent"]})
    yield Action("store", True, {"stored": s["promise"]})
    yield Action(
        "acknowledge",
        True,
        {
            "seen": daemon,
            "answered": daemon,
            "promise": If(s["promise"] < daemon, 0, s["promise"]),
            "stored": s["stored"] if without == "return-is-stored" else 0,
        },
    )
    yield Action("taker_restarts", True, {"sent": 0, "seen": 0, "promise": s["stored"]})
    yield Action("taker_boots", True, forgotten)
    # An operator confirms on the returned host that the taker is off.
    yield Action("declare_dead", Not(s["promised"]), {**forgotten, "bound": False})
    yield Action("excuse", s["promise"] > 0, {"was_excused": True})


def actions(s: Values, without: str | None) -> Iterator[Action]:
    """All actions, optionally without one named rule."""
    yield from absent_host(s, without)
    yield from taker(s, without)


def safe(s: Values, _: str | None) -> Any:
    """The guarantee: a host that may be excused is not busy."""
    return Implies(s["promise"] > 0, Not(s["busy"]))


def lemmas(s: Values) -> Iterator[Any]:
    """What makes it inductive."""
    daemon = s["restarts"] + 1
    for name in INTEGERS:
        yield And(s[name] >= 0, s[name] <= daemon)
    yield Implies(s["bound"], Not(s["busy"]))
    yield Implies(s["promised"], s["bound"])
    is_open = And(s["bound"], Or(s["promised"], s["answered"] < daemon))
    for name in ("sent", "promise", "stored"):
        is_void = s["sent"] < s["seen"] if name == "sent" else BoolVal(False)
        yield Implies(s[name] == daemon, s["promised"])
        yield Implies(And(s[name] > 0, Not(is_void)), is_open)


AWAY = "promise receive store restart "

MODEL = Model(
    reals=[],
    integers=INTEGERS,
    booleans=BOOLEANS,
    constants=True,
    example=True,
    actions=actions,
    safe=safe,
    lemmas=lemmas,
    goal=lambda s: And(s["was_excused"], s["busy"]),
    scenarios={
        "the host returns": AWAY + "excuse acknowledge release become_busy",
        "the taker restarts": AWAY + "taker_restarts excuse acknowledge release become_busy",
        "the taker is lost": AWAY + "excuse declare_dead become_busy",
    },
    mutations={
        "promise-is-idle": "become_busy promise receive",
        "promise-is-durable": AWAY + "become_busy",
        "return-is-acknowledged": AWAY + "release become_busy",
        "later-daemon-returns": "acknowledge promise receive release become_busy",
        "late-promise-is-void": "promise restart acknowledge release become_busy receive",
        "return-is-stored": AWAY + "acknowledge release become_busy taker_restarts",
    },
)
