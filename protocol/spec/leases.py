"""Leases: when a recovering host may excuse a silent one without an operator.

One host, the *holder*, makes *promises*. Each names the recovering host and an arbiter, and says:
the holder is busy with the VM only while it has a lease from one of the two. There are two
arbiters, so that one can replace the other. The holder numbers the versions of its list of
promises, and a grantor keeps the highest version that it has received.

Time is real-valued, and is that of the holder and its watchdog. Every other clock runs up to
2.5 % faster. The holder may stall between any two actions. Messages are late, repeated or lost.
"""

from collections.abc import Iterator
from typing import Any

from z3 import And, FreshBool, FreshInt, FreshReal, If, Implies, Not, Or, Q, Reals

from timed import Action, Model, Values

LEASE, WATCHDOG, HOLD = Reals("lease watchdog hold")
DRIFT = Q(41, 40)
# The recovering host is "t". A promise has the name of its arbiter.
ARBITERS = ["k", "l"]
GRANTORS = ["t", *ARBITERS]
PAIRS = [(g, p) for p in ARBITERS for g in ("t", p)]

REALS = [
    "now",
    "fires",  # When the watchdog resets the holder.
    *("until" + g for g in GRANTORS),  # The end of the holder's lease.
    *("clock" + g for g in GRANTORS),
    *("heard" + g for g in GRANTORS),  # The last grant, by the grantor's clock.
    *("stamp" + g for g in GRANTORS),  # When the latest granted request was sent.
    *("held" + k for k in ARBITERS),  # The end of the hold, by the arbiter's clock.
    *("trusted" + k for k in ARBITERS),  # Until when the recovering host may rely on that hold.
]
INTEGERS = [
    "version",
    *("listed" + p for p in ARBITERS),  # The last version that had the promise.
    *("acked" + g for g in GRANTORS),  # The highest version that the grantor has acknowledged.
]
BOOLEANS = [
    "busy",
    "feeding",  # The holder has checked its leases, and is about to feed the watchdog.
    *("offers" + p for p in ARBITERS),  # The current version has the promise.
    *("bound" + p for p in ARBITERS),  # The holder keeps the promise.
    *("has" + g + p for g, p in PAIRS),  # The grantor's list has the promise.
]


def larger(one: Any, other: Any) -> Any:
    """The maximum."""
    return If(one > other, one, other)


def has_lease(s: Values, p: str) -> Any:
    """One of the promise's two grantors has given a lease that still runs."""
    return Or(s["now"] < s["untilt"], s["now"] < s["until" + p])


def has_expired(s: Values, g: str, without: str | None) -> Any:
    """The grantor has granted nothing for a lease and two watchdog periods.

    The holder can stall for one period between checking its lease and feeding the watchdog.
    """
    periods = 1 if without == "waits-two-periods" else 2
    drift = 1 if without == "wait-allows-for-drift" else DRIFT
    return s["clock" + g] - s["heard" + g] > drift * (LEASE + periods * WATCHDOG)


def is_excused(s: Values, without: str | None) -> Any:
    """The recovering host may begin a poll without the holder."""
    has_own_word = Or(has_expired(s, "t", without), without == "both-wait")
    return Or(
        [
            And(
                Or(s["hast" + p], without == "both-have-promise"),
                has_own_word,
                s["now"] < s["trusted" + p],
            )
            for p in ARBITERS
        ]
    )


def safe(s: Values, without: str | None) -> Any:
    """The guarantee: such an excuse is true."""
    return Not(And(s["busy"], is_excused(s, without)))


def holder(s: Values, without: str | None) -> Iterator[Action]:
    """Time, the watchdog, and the VM."""
    step, gains = FreshReal(), {g: FreshReal() for g in GRANTORS}
    is_watched = Or(s["feeding"], And(s["busy"], Or([s["bound" + p] for p in ARBITERS])))
    keeps_all = And([Implies(s["bound" + p], has_lease(s, p)) for p in ARBITERS])
    is_armed = s["now"] <= s["fires"]
    yield Action(
        "time",
        And(
            step > 0,
            *(And(gains[g] >= 0, gains[g] <= DRIFT * step) for g in GRANTORS),
            Or(Not(is_watched), s["now"] + step <= s["fires"], without == "watchdog-resets"),
        ),
        {"now": s["now"] + step, **{"clock" + g: s["clock" + g] + gains[g] for g in GRANTORS}},
    )
    yield Action("arm", Not(is_watched), {"fires": s["now"] + WATCHDOG})
    is_free = Not(Or([s["bound" + p] for p in ARBITERS]))
    may_enter = And(is_armed, Or(keeps_all, without == "busy-needs-lease"))
    yield Action("enter", Or(is_free, may_enter), {"busy": True})
    yield Action("check", And(s["busy"], is_armed, keeps_all), {"feeding": True})
    yield Action("feed", s["feeding"], {"feeding": False, "fires": s["now"] + WATCHDOG})
    yield Action("stop", True, {"busy": False, "feeding": False})


def promises(s: Values, without: str | None) -> Iterator[Action]:
    """Switching leases on and off, and replacing the arbiter. Versions survive a power cut."""
    version = s["version"] + 1

    def next_version(changed: str, offers: bool) -> Values:
        lists = {p: offers if p == changed else s["offers" + p] for p in ARBITERS}
        listed = {"listed" + p: If(lists[p], version, s["listed" + p]) for p in ARBITERS}
        return {"version": version, "offers" + changed: offers, **listed}

    for p in ARBITERS:
        is_armed = Or(Not(s["busy"]), s["now"] <= s["fires"])
        yield Action(
            "promise_" + p,
            And(has_lease(s, p), is_armed),
            {**next_version(p, True), "bound" + p: True},
        )
        is_kept = And(s["bound" + p], without != "withdrawal-needs-answer")
        yield Action("withdraw_" + p, True, {**next_version(p, False), "bound" + p: is_kept})
        for g in GRANTORS:
            # The holder has the grantor's answer to a later version.
            is_answered = s["acked" + g] > s["listed" + p]
            is_own = g in ("t", p) or without == "own-grantor-answers"
            yield Action(f"release_{p}{g}", And(is_answered, is_own), {"bound" + p: False})


def grantors(s: Values, without: str | None) -> Iterator[Action]:
    """What the recovering host and the arbiters do alike."""
    for g in GRANTORS:
        sent, version = FreshReal(), FreshInt()
        lists = {p: FreshBool() for it, p in PAIRS if it == g}
        is_held = s["clock" + g] < s["held" + g] if g in ARBITERS else False
        yield Action(
            "grant_" + g,
            And(
                sent <= s["now"],
                And(version >= 0, version <= s["version"]),
                Or(version >= s["acked" + g], without == "versions-only-rise"),
                *(
                    Implies(has, And(version > 0, version <= s["listed" + p]))
                    for p, has in lists.items()
                ),
                Or(Not(is_held), without == "hold-refuses"),
            ),
            {
                "stamp" + g: larger(s["stamp" + g], sent),
                "heard" + g: s["clock" + g],
                "acked" + g: larger(s["acked" + g], version),
                **{"has" + g + p: has for p, has in lists.items()},
            },
        )
        start = s["now"] if without == "lease-counts-from-request" else sent
        yield Action("renewed_" + g, sent <= s["stamp" + g], {"until" + g: start + LEASE})
        restart = {"heard" + g: s["clock" + g] - (100 * LEASE if without == "restart-waits" else 0)}
        if g in ARBITERS:
            held = 0 if without == "restart-holds" else s["clock" + g] + DRIFT * HOLD
            restart["held" + g] = held
        yield Action("restart_" + g, True, restart)
        # The grantor loses its list. No older version is still on its way to it.
        lost = {"has" + g + p: False for p in lists}
        yield Action("forget_" + g, True, {**restart, **lost})


def arbiters(s: Values, without: str | None) -> Iterator[Action]:
    """An arbiter vouches for a holder that has expired, and refuses it for a while."""
    for k in ARBITERS:
        asked = FreshReal()
        length = HOLD if without == "hold-allows-for-drift" else DRIFT * HOLD
        start = s["now"] + 1 if without == "hold-counts-from-request" else asked
        yield Action(
            "vouch_" + k,
            And(
                asked <= s["now"],
                Or(s["has" + k + k], without == "arbiter-has-promise"),
                Or(has_expired(s, k, without), without == "arbiter-waits"),
            ),
            {"held" + k: s["clock" + k] + length, "trusted" + k: start + HOLD},
        )


def actions(s: Values, without: str | None) -> Iterator[Action]:
    """All actions, optionally without one named rule."""
    for part in (holder, promises, grantors, arbiters):
        yield from part(s, without)


def lemmas(s: Values) -> Iterator[Any]:
    """What makes the guarantee inductive."""
    now = s["now"]
    yield And(LEASE > 0, WATCHDOG > 0, HOLD > 0, s["fires"] <= now + WATCHDOG, s["version"] >= 0)
    yield Implies(s["feeding"], And(s["busy"], now <= s["fires"]))
    for g in GRANTORS:
        yield And(s["stamp" + g] <= now, s["until" + g] <= s["stamp" + g] + LEASE)
        yield s["clock" + g] - s["heard" + g] <= DRIFT * (now - s["stamp" + g])
        yield And(s["acked" + g] >= 0, s["acked" + g] <= s["version"])
    for g, p in PAIRS:
        yield Implies(s["has" + g + p], And(s["listed" + p] > 0, s["acked" + g] <= s["listed" + p]))
    for p in ARBITERS:
        end, listed = larger(s["stampt"], s["stamp" + p]) + LEASE, s["listed" + p]
        yield And(listed >= 0, listed <= s["version"])
        yield Implies(s["offers" + p], And(s["bound" + p], listed == s["version"]))
        yield Or(s["bound" + p], listed == 0, s["ackedt"] > listed, s["acked" + p] > listed)
        yield Implies(
            And(s["bound" + p], s["busy"]),
            And(now <= s["fires"], s["fires"] <= end + 2 * WATCHDOG),
        )
        yield Implies(And(s["bound" + p], s["feeding"]), s["fires"] <= end + WATCHDOG)
        yield Implies(
            now < s["trusted" + p],
            And(
                s["trusted" + p] <= now + HOLD,
                s["held" + p] - s["clock" + p] >= DRIFT * (s["trusted" + p] - now),
                now > s["stamp" + p] + LEASE + 2 * WATCHDOG,
                And(listed > 0, s["acked" + p] <= listed),
            ),
        )


ON = "grant_k renewed_k promise_k grant_k grant_t "
STALLS = ON + "renewed_k time arm enter check time feed time vouch_k"
RETURNS = "renewed_k arm enter"

MODEL = Model(
    reals=REALS,
    integers=INTEGERS,
    booleans=BOOLEANS,
    constants=And(LEASE > 0, WATCHDOG > 0, HOLD > 0),
    example=And(LEASE == 30, WATCHDOG == 10, HOLD == 10),
    actions=actions,
    safe=safe,
    lemmas=lemmas,
    # Each ends with the excuse of a holder that is not busy.
    goal=lambda s: is_excused(s, None),
    scenarios={
        "a lost site": ON + "arm enter stop time vouch_k",
        "off and on again": ON + "withdraw_k grant_t release_kt promise_k grant_t time vouch_k",
        "a replaced arbiter": ON
        + "grant_l renewed_l promise_l withdraw_k grant_t release_kt grant_l time vouch_l",
        "restarts": ON + "restart_t restart_k time vouch_k",
    },
    mutations={
        "watchdog-resets": ON + "arm enter time vouch_k",
        "busy-needs-lease": ON + "time vouch_k arm enter",
        "waits-two-periods": STALLS,
        "wait-allows-for-drift": STALLS,
        "lease-counts-from-request": ON + "time vouch_k " + RETURNS,
        "both-wait": ON + "time vouch_k grant_t renewed_t arm enter",
        "arbiter-waits": ON + "time grant_k " + RETURNS + " vouch_k",
        "restart-waits": ON + "time grant_k " + RETURNS + " restart_k vouch_k",
        "hold-refuses": ON + "time vouch_k grant_k " + RETURNS,
        "restart-holds": ON + "time vouch_k restart_k grant_k " + RETURNS,
        "hold-allows-for-drift": ON + "time vouch_k time grant_k " + RETURNS,
        "hold-counts-from-request": ON + "time vouch_k time grant_k " + RETURNS,
        "withdrawal-needs-answer": ON + "withdraw_k enter time vouch_k",
        "own-grantor-answers": ON + "withdraw_k grant_l release_kl enter time vouch_k",
        "both-have-promise": ON + "withdraw_k grant_t release_kt enter time vouch_k",
        "arbiter-has-promise": ON + "withdraw_k grant_k release_kk enter time vouch_k",
        "versions-only-rise": ON + "withdraw_k grant_k release_kk enter grant_k time vouch_k",
    },
)
