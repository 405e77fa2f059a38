"""The initial state, and the conversion of the records of release 0.2.0.

From the start, the model stores for each host the record that its conversion will write (`view`).
No action uses that record before `convert`. So old gossip before a conversion needs no action of
its own: it only decides which view the host ends up with.

A new VM is the special case with one seat and one generation, and with all hosts converted.
"""

from z3 import And, Implies, Not, Or

from actions import author, begin_poll, end_attempts
from logic import State, Step, action, given, signatures
from state import Event, Formula, Host, Hosts, Variables


def first_owner(s: State) -> Host:
    """The one owner in the initial state."""
    return s.at(s.root())


def is_ordinary(s: State, t: Event) -> Formula:
    """The conversion rule: a host may use its own seat if it has a claim or is a witness."""
    h = s.at(t)
    return And(s.is_seat(t), s.view(h, t), Or(s.claims(h), s.witness(h)))


def chain_continues(s: State, t: Event) -> Formula:
    """A lead is a converted seat. It is the owner's, or its host's view has the next lead."""
    u = s.next_lead(t)
    continues = Or(t == s.root(), And(s.is_lead(u), s.view(s.at(t), u)))
    return Implies(s.is_lead(t), And(s.original(t), s.is_seat(t), continues))


def assume_one_owner(s: Step) -> None:
    """One host has a claim that no view supersedes. No other host is confirmed or runs the VM."""
    owner, root, first = first_owner(s), s.root(), s.first()
    s.need(
        is_ordinary(s, root),
        s.view(owner, first),
        s.copy(owner) == first,
        Not(s.is_seat(first)),
        s.under(first) == root,
        s.all(lambda g: Not(s.supersedes(g, first))),
        s.all(lambda h: Implies(Or(s.permit(h), s.runs(h)), h == owner)),
    )


def assume_released_rules_held(s: Step) -> None:
    """What the conversion needs from the old records, however stale they are otherwise."""
    s.need(
        # The owner has seen every claim with a copy, and every standby that has a promise.
        s.all(lambda t: Implies(is_ordinary(s, t), s.view(first_owner(s), t))),
        # Each of those hosts lists the owner, or lists a host that does, and so on.
        s.all(lambda t: Implies(is_ordinary(s, t), s.is_lead(t))),
        s.all(lambda t: chain_continues(s, t)),
        # They know each other as members.
        s.all(
            lambda t, u: given(
                is_ordinary(s, t), is_ordinary(s, u), then=s.knows_host(s.at(t), s.at(u))
            )
        ),
    )


def define_views(s: Step) -> None:
    """Views and copies consist of original events. Converted seats count as the owner's grants."""

    def has_own_generation(h: Host) -> Formula:
        copy = s.copy(h)
        return And(Not(s.is_seat(copy)), s.view(h, copy), author(s, copy) == h)

    s.need(
        s.all(lambda h, e: Implies(s.view(h, e), s.original(e))),
        s.all(lambda g, e: Implies(s.supersedes(g, e), And(s.original(g), s.original(e)))),
        s.all(lambda t: given(s.original(t), s.is_seat(t), then=s.under(t) == s.root())),
        s.all(lambda h: Or(s.copy(h) == s.root(), has_own_generation(h))),
        s.all(lambda h: s.knows_host(h, h)),
        s.all(lambda h, t: given(s.view(h, t), s.is_seat(t), then=s.knows_host(h, s.at(t)))),
    )


def initial(s: Step) -> None:
    """Any quiescent state with one owner: no poll, handover or recovery is in progress."""
    define_views(s)
    assume_one_owner(s)
    assume_released_rules_held(s)

    arbitrary = {"supersedes", "knows_host", "converted", "permit", "runs"}
    for name, kinds in signatures(Variables).items():
        if kinds[-1] is Formula and name not in arbitrary:
            s.set(**{name: False})

    trusts_all = s.without("standby-needs-promise")

    def usable(t: Event) -> Formula:
        return And(s.is_seat(t), s.view(s.at(t), t)) if trusts_all else is_ordinary(s, t)

    def relies(h: Host, e: Event) -> Formula:
        return Or(And(usable(e), s.at(e) == h), And(e == s.first(), h == first_owner(s)))

    s.set(knows=s.view, written=s.original, accepted=usable, seat=s.root(), last=first_owner(s))
    s.set(relies=relies, party=lambda h: s.some(lambda t: And(usable(t), s.at(t) == h)))


@action
def convert(s: Step, h: Host) -> None:
    """Replaces the old record in one journal write, and abandons an old poll.

    On an unconverted host, `permit` means that the owner is confirmed in this boot. Only such an
    owner has the permit afterwards.
    """
    s.need(Not(s.gone(h)), Not(s.converted(h)))
    end_attempts(s, h)
    s.set(h, converted=True)
    if s.without("permit-needs-confirmation"):
        s.set(h, permit=s.claims(h))


@action
def old_ask(s: Step, h: Host, asked: Hosts) -> None:
    """The unconverted owner polls after a boot, by the released rules.

    This action is an assumption: the poll includes every host whose seat will be ordinary.
    """
    s.need(
        Not(s.gone(h)),
        Not(s.converted(h)),
        h == first_owner(s),
        s.rule(
            "old-boot-asks-ordinary", s.all(lambda t: Implies(is_ordinary(s, t), asked(s.at(t))))
        ),
    )
    begin_poll(s, h, s.root(), asked)
    s.set(h, plain=True, full=False, excused=lambda x: False, asked_with=s.original)


@action
def old_agree(s: Step, h: Host, asker: Host) -> None:
    """Answers an old poll. A converted host never does."""
    s.need(
        Not(s.gone(h)),
        s.rule("converted-ignores-old-polls", Not(s.converted(h))),
        s.polls(asker),
        Not(s.converted(asker)),
    )
    s.set(asker, h, waits=False)
