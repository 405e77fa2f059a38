"""Lapses: when a host may keep its permit although its leases have ended.

The arbiter gives each holder a *session*, a number that it sends with every grant. The session
ends before the arbiter vouches for that holder, and no session is used twice. So two grants with
the same session show that nobody has excused the holder in between.

This model has no time. `leases.py` proves what it assumes: the arbiter holds a host only after its
lease has ended, and that host has noticed the lapse before it is excused.
"""

from collections.abc import Iterator
from typing import Any

from z3 import And, FreshInt, If, Implies, Not, Or

from timed import Action, Model, Values

# A session of zero stands for none.
INTEGERS = [
    "issued",  # The highest session so far.
    "session",  # In the arbiter's memory.
    "stored",  # On its disk.
    "sent",  # In its latest grant.
    "known",  # In the last grant that the holder has received.
    "marked",  # What the holder knew when its lapse began.
]
BOOLEANS = [
    "held",
    "valid",  # The lease of the latest grant has not ended.
    "leased",  # The lease that the holder has received has not ended.
    "suspended",  # The holder has had a lapse, and still has its permit.
    "excused",  # A takeover has left the holder out since it got that permit.
    "resumed",
]


def arbiter(s: Values, without: str | None) -> Iterator[Action]:
    """A new session and the end of a session are durable before anybody hears of them."""
    new = 1 if without == "sessions-are-new" else s["issued"] + 1
    session = If(s["session"] == 0, new, s["session"])
    yield Action(
        "grant",
        Not(s["held"]),
        {
            "issued": s["issued"] + 1,
            "session": session,
            "stored": session,
            "sent": session,
            "valid": True,
        },
    )
    # The arbiter of an earlier release has no sessions.
    yield Action("grant_plain", Not(s["held"]), {"sent": 0, "valid": True})
    yield Action(
        "hold",
        Not(Or(s["valid"], s["leased"])),
        {
            "held": True,
            "session": s["session"] if without == "hold-ends-session" else 0,
            "stored": s["stored"] if without == "end-is-durable" else 0,
        },
    )
    yield Action("hold_ends", True, {"held": False})
    yield Action("restart", True, {"session": s["stored"]})
    yield Action("forget", True, {"session": 0, "stored": 0})


def holder(s: Values, without: str | None) -> Iterator[Action]:
    """Grants may be late. A holder that gives its permit up gets it back only by a poll."""
    old = FreshInt()
    yield Action("receive", True, {"known": s["sent"], "leased": s["valid"]})
    yield Action("receive_late", And(old >= 0, old <= s["issued"]), {"known": old, "leased": False})
    yield Action("leases_end", True, {"valid": False, "leased": False})
    is_kept = And(s["suspended"], without != "first-lapse-marks")
    yield Action(
        "lapse",
        Not(s["leased"]),
        {"suspended": True, "marked": If(is_kept, s["marked"], s["known"])},
    )
    yield Action(
        "resume",
        And(
            s["suspended"],
            Or(s["leased"], without == "arbiters-lease-runs"),
            Or(s["known"] == s["marked"], without == "session-is-the-same"),
            Or(s["marked"] != 0, without == "session-is-known"),
        ),
        {"suspended": False, "resumed": True},
    )
    yield Action("give_up", True, {"suspended": False, "excused": False})


def actions(s: Values, without: str | None) -> Iterator[Action]:
    """All actions, optionally without one named rule."""
    yield from arbiter(s, without)
    yield from holder(s, without)
    yield Action("excuse", And(s["held"], s["suspended"]), {"excused": True})


def safe(s: Values, _: str | None) -> Any:
    """The guarantee: a holder that was excused never uses that permit again."""
    return Implies(s["excused"], s["suspended"])


def lemmas(s: Values) -> Iterator[Any]:
    """What makes it inductive."""
    for name in INTEGERS:
        yield And(s[name] >= 0, s[name] <= s["issued"])
    yield s["session"] == s["stored"]
    yield Implies(s["held"], And(s["session"] == 0, Not(s["valid"]), Not(s["leased"])))
    yield Implies(
        And(s["excused"], s["marked"] != 0),
        And(
            s["session"] != s["marked"],
            Implies(s["valid"], s["sent"] != s["marked"]),
            Implies(s["leased"], s["known"] != s["marked"]),
        ),
    )


LAPSES = "grant receive leases_end lapse "
EXCUSED = LAPSES + "hold excuse hold_ends "

MODEL = Model(
    reals=[],
    integers=INTEGERS,
    booleans=BOOLEANS,
    constants=True,
    example=True,
    actions=actions,
    safe=safe,
    lemmas=lemmas,
    goal=lambda s: s["resumed"],
    scenarios={
        "the arbiter's link returns": LAPSES + "grant receive resume",
        "the arbiter has rebooted": LAPSES + "restart grant receive resume",
        "the link fails twice": LAPSES + "grant receive leases_end lapse grant receive resume",
    },
    mutations={
        "sessions-are-new": EXCUSED + "grant receive resume",
        "hold-ends-session": EXCUSED + "grant receive resume",
        "end-is-durable": EXCUSED + "restart grant receive resume",
        "first-lapse-marks": EXCUSED + "grant receive leases_end lapse grant receive resume",
        "arbiters-lease-runs": EXCUSED + "resume",
        "session-is-the-same": EXCUSED + "grant receive resume",
        "session-is-known": "grant_plain receive leases_end lapse hold excuse hold_ends "
        "grant_plain receive resume",
    },
)
