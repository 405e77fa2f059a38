"""The ownership rules, as atomic actions of one host `h`.

`s.need` states a precondition, and `s.set` an effect. `s.rule` names a precondition, so that
mutations.py can show what happens without it. A host that is off or cut off takes no step.
"""

from z3 import And, Implies, Not, Or

from logic import State, Step, action, given
from state import Event, Events, Formula, Host, Hosts, Message

# Terms


def author(s: State, e: Event) -> Host:
    """The host that writes an event. For a seat, this is its granter or lender."""
    return s.at(s.under(e))


def holds(s: State, h: Host) -> Formula:
    """The host runs the VM, or may start it."""
    return Or(s.permit(h), s.runs(h))


def busy(s: State, h: Host) -> Formula:
    """The host holds the VM, or may be about to. An excuse asserts the opposite."""
    return Or(holds(s, h), s.polls(h), s.expects(h))


def is_open(s: State, h: Host, t: Event) -> Formula:
    """t is an open seat in the record of h."""
    return And(s.is_seat(t), s.knows(h, t), Not(s.closed(h, t)))


def seated(s: State, h: Host, t: Event) -> Formula:
    """t is an open seat of h itself, and h has accepted it."""
    return And(is_open(s, h, t), s.at(t) == h, s.accepted(t))


def answered(s: State, h: Host) -> Formula:
    """Every host that the poll of h asks has agreed."""
    return And(s.polls(h), s.all(lambda x: Not(s.waits(h, x))))


def acknowledged(s: State, newcomer: Host, by: Hosts) -> Formula:
    """Each of these hosts is gone, or durably knows the newcomer.

    Both facts are permanent, so an acknowledgement of any age proves them.
    """
    return s.all(lambda x: given(by(x), Not(s.gone(x)), then=s.knows_host(x, newcomer)))


# Parts of several actions


def acts(s: Step, h: Host) -> None:
    """Only a host that exists and has converted its records follows these rules."""
    s.need(Not(s.gone(h)), s.converted(h))


def write(s: Step, h: Host, new: Event) -> None:
    """Journals a new event under a seat of its author."""
    s.need(Not(s.written(new)), s.rule("taker-has-seat", seated(s, h, s.under(new))))
    s.set(new, written=True)
    s.set(h, new, knows=True, relies=True)


def write_generation(s: Step, h: Host, new: Event, superseded: Events) -> None:
    """Gives the host's copy a new generation, which may supersede any that the host knows."""
    s.need(Not(s.is_seat(new)), s.under(new) == s.seat(h))
    write(s, h, new)
    s.set(h, copy=new)
    s.set(new, supersedes=lambda e: And(s.knows(h, e), superseded(e)))


def write_seat(s: Step, h: Host, new: Event) -> None:
    """Journals a seat for a known host, under an ordinary seat. It lists the hosts that h knows."""
    s.need(s.is_seat(new), s.knows_host(h, s.at(new)), Not(s.borrowed(s.under(new))))
    write(s, h, new)
    s.set(new, roster=lambda x: s.knows_host(h, x))
    s.set(new, basis=lambda e: s.knows(h, e), after_takeover=s.recovered(h))
    s.set(s.at(new), party=True)


def grant(s: Step, h: Host, new: Event) -> None:
    """Journals an ordinary seat, once every host that could take the VM knows the seat's host.

    Those are the hosts of the open seats. After a takeover the record may lack a seat that an
    excused host granted, so all known hosts must acknowledge.
    """

    def has_open_seat(x: Host) -> Formula:
        return s.some(lambda t: And(is_open(s, h, t), s.at(t) == x))

    all_know_it = acknowledged(s, s.at(new), by=lambda x: s.knows_host(h, x))
    s.need(
        s.rule("grant-needs-permit", s.permit(h)),
        Not(s.polls(h)),
        s.rule("no-grant-during-offer", Not(s.offers(h))),
        s.rule("seats-acknowledge", acknowledged(s, s.at(new), by=has_open_seat)),
        s.rule("all-acknowledge-after-takeover", Implies(s.recovered(h), all_know_it)),
    )
    write_seat(s, h, new)


def begin_poll(s: Step, h: Host, t: Event, asked: Hosts) -> None:
    """Starts a poll under the seat t. Answers to earlier polls no longer count."""
    s.need(
        Not(s.polls(h)),
        Not(s.expects(h)),
        Not(s.offers(h)),
        s.rule("taker-has-seat", seated(s, h, t)),
    )
    s.set(h, polls=True, seat=t)
    s.set(h, asked_with=lambda e: s.knows(h, e), waits=lambda x: And(x != h, asked(x)))
    s.set(before=lambda x, y: And(x != h, Or(y == h, s.before(x, y))))


def end_attempts(s: Step, h: Host) -> None:
    """Ends the host's poll, reservation and offer."""
    s.set(h, polls=False, expects=False, admitted=False, offers=False)


# Membership and the record


@action
def meet(s: Step, h: Host, other: Host) -> None:
    """Durably learns of a member. Each host does so at its own time, or never."""
    s.need(Not(s.gone(h)))
    s.set(h, other, knows_host=True)


@action
def send(s: Step, h: Host, message: Message) -> None:
    """Sends the whole record."""
    acts(s, h)
    s.need(s.sender(message) == h)
    s.set(
        message,
        m_knows=lambda e: s.knows(h, e),
        m_closed=lambda t: s.closed(h, t),
        m_recovered=s.recovered(h),
    )


@action
def merge(s: Step, h: Host, m: Message) -> None:
    """Adds a record to the host's own. The sender may be unknown to it, or gone."""
    acts(s, h)
    only_own = s.without("record-travels-whole")

    def arrives(e: Event) -> Formula:
        return And(s.m_knows(m, e), s.at(e) == h if only_own else True)

    def has_seat(x: Host) -> Formula:
        return s.some(lambda t: And(arrives(t), s.is_seat(t), s.at(t) == x))

    s.set(
        h,
        knows=lambda e: Or(s.knows(h, e), arrives(e)),
        closed=lambda t: Or(s.closed(h, t), s.m_closed(m, t)),
        recovered=Or(s.recovered(h), s.m_recovered(m)),
        knows_host=lambda x: Or(s.knows_host(h, x), has_seat(x)),
    )


# Seats


@action
def enrol(s: Step, h: Host, new: Event) -> None:
    """Grants an ordinary seat to a standby."""
    acts(s, h)
    grant(s, h, new)


@action
def lend(s: Step, h: Host, new: Event) -> None:
    """Lends a seat for a takeover. This needs an ordinary seat, but no permit.

    The lender's record may be stale, so all hosts that it knows must acknowledge the borrower.
    """
    acts(s, h)
    all_know_it = acknowledged(s, s.at(new), by=lambda x: s.knows_host(h, x))
    s.need(s.at(new) != h, s.rule("all-acknowledge-borrower", all_know_it))
    write_seat(s, h, new)
    s.set(new, borrowed=True)


@action
def accept(s: Step, h: Host, t: Event) -> None:
    """Makes a granted or borrowed seat usable, on a message from the granter itself.

    A grant that arrives by gossip is not enough: its granter may have been evicted meanwhile.
    """
    acts(s, h)
    granter = author(s, t)
    knows_roster = s.all(lambda x: given(s.roster(t, x), Not(s.gone(x)), then=s.knows_host(h, x)))
    s.need(
        is_open(s, h, t),
        s.at(t) == h,
        Not(s.original(t)),
        s.rule("accept-from-granter", Not(s.gone(granter))),
        s.rule("accept-knows-roster", knows_roster),
    )
    s.set(t, accepted=True)
    s.set(h, relies=lambda e: Or(s.relies(h, e), And(s.knows(h, e), s.relies(granter, e))))


@action
def leave(s: Step, h: Host, t: Event) -> None:
    """Closes a seat of the host's own that it is not using."""
    acts(s, h)
    s.need(is_open(s, h, t), s.at(t) == h, Implies(busy(s, h), t != s.seat(h)))
    s.set(h, t, closed=True)


@action
def evict(s: Step, h: Host, evicted: Events, new: Event, superseded: Events) -> None:
    """Closes seats of hosts that are gone, after all other known hosts have agreed.

    The same journal write adds a generation. It keeps a former source from booting a copy that it
    handed to an evicted host.
    """
    acts(s, h)

    def may_close(t: Event) -> Formula:
        return And(s.knows(h, t), s.excused(h, s.at(t)), s.gone(s.at(t)))

    s.need(
        answered(s, h),
        s.rule("evict-needs-permit", s.permit(h)),
        s.rule("evict-asks-all", s.full(h)),
        s.all(lambda t: Implies(evicted(t), may_close(t))),
    )
    s.set(h, closed=lambda t: Or(s.closed(h, t), evicted(t)))
    if not s.without("evict-is-a-generation"):
        write_generation(s, h, new, superseded)


# Polls


@action
def ask_seats(s: Step, h: Host, t: Event, asked: Hosts) -> None:
    """Asks at least the hosts of all open seats, if the host's copy is the sole newest.

    This follows a boot. It writes nothing, so the libvirt hook can do it.
    """
    acts(s, h)
    copy = s.copy(h)
    is_newest = s.all(
        lambda g: given(s.knows(h, g), Not(s.is_seat(g)), g != copy, then=s.supersedes(copy, g))
    )
    s.need(
        Not(s.borrowed(t)),
        Not(s.is_seat(copy)),
        s.rule("only-newest-boots", is_newest),
        s.rule("boot-asks-seats", s.all(lambda u: Implies(is_open(s, h, u), asked(s.at(u))))),
    )
    begin_poll(s, h, t, asked)
    s.set(h, plain=True, full=False, excused=lambda x: False)


@action
def ask_members(s: Step, h: Host, t: Event, excused: Hosts) -> None:
    """Asks every known host that is not excused, for a takeover or an eviction.

    An excuse asserts that a known host is not busy now. A borrower must ask its lender.
    """
    acts(s, h)
    only_seats = s.without("takeover-asks-members")

    def known(x: Host) -> Formula:
        if only_seats:
            return s.some(lambda u: And(is_open(s, h, u), s.at(u) == x))
        return s.knows_host(h, x)

    asks_lender = And(known(author(s, t)), Not(excused(author(s, t))))
    s.need(
        s.all(lambda x: Implies(excused(x), known(x))),
        Implies(s.borrowed(t), Not(holds(s, h))),
        s.rule("borrower-asks-lender", Implies(s.borrowed(t), asks_lender)),
    )
    begin_poll(s, h, t, lambda x: And(known(x), Not(excused(x))))
    s.set(h, plain=False, covered=lambda x: Or(known(x), s.gone(x)), excused=excused)
    s.set(h, full=s.all(lambda x: Implies(excused(x), s.gone(x))))
    s.set(lied=Or(s.lied(), s.some(lambda x: And(excused(x), busy(s, x)))))


@action
def agree(s: Step, h: Host, asker: Host) -> None:
    """Agrees to a poll, if the host is not busy and knows no event that the asker lacks.

    An answer to `ask_members` counts only if the poll covers every host that this one knows.
    That includes a host that was removed after the poll began: it may have passed the VM on.
    """
    acts(s, h)
    no_news = s.all(lambda e: Implies(s.knows(h, e), s.asked_with(asker, e)))
    is_exempt = s.gone if s.without("removed-strangers-object") else lambda x: False
    no_stranger = s.all(
        lambda x: Implies(s.knows_host(h, x), Or(s.covered(asker, x), is_exempt(x)))
    )
    agrees = And(
        Not(s.runs(h)),
        s.rule("permit-objects", Not(s.permit(h))),
        s.rule("poller-objects", Not(s.polls(h))),
        s.rule("destination-objects", Not(s.expects(h))),
        s.rule("news-objects", no_news),
        s.rule("stranger-objects", Or(s.plain(asker), no_stranger)),
    )
    if s.without("answer-names-poll"):
        agrees = Or(agrees, s.said(asker, h))
    s.need(s.polls(asker), s.converted(asker), agrees)
    s.set(asker, h, waits=False, said=True)


@action
def regain(s: Step, h: Host) -> None:
    """Takes the permit after all seats have agreed. An unconverted owner counts as confirmed."""
    s.need(answered(s, h), s.plain(h))
    s.set(h, polls=False, permit=True)


@action
def take_over(s: Step, h: Host, new: Event, superseded: Events) -> None:
    """Journals a generation and takes the permit. A borrowed seat becomes ordinary."""
    acts(s, h)
    s.need(answered(s, h), Not(s.plain(h)))
    if not s.without("takeover-is-journalled"):
        write_generation(s, h, new, superseded)
    s.set(s.seat(h), borrowed=False)
    s.set(h, polls=False, permit=True, recovered=True)
    s.set(last=h)


# The handover. The destination's new seat identifies the attempt.


@action
def reserve(s: Step, h: Host, t: Event) -> None:
    """The destination picks an unused seat and becomes busy."""
    acts(s, h)
    s.need(
        Not(busy(s, h)),
        s.is_seat(t),
        s.at(t) == h,
        Not(s.reserved(t)),
        s.rule("reserve-before-offer", Not(s.written(t))),
    )
    s.set(h, expects=True, seat=t)
    s.set(t, reserved=True)


@action
def offer(s: Step, h: Host, new: Event) -> None:
    """The source grants the reserved seat."""
    acts(s, h)
    s.need(s.at(new) != h, s.rule("reserve-before-offer", s.reserved(new)))
    grant(s, h, new)
    s.set(h, offers=True, offer=new)


@action
def commit(s: Step, h: Host) -> None:
    """The source drops its permit, once its guest has stopped and the seat is accepted."""
    acts(s, h)
    t = s.offer(h)
    s.need(s.permit(h), s.offers(h), Not(s.runs(h)), s.accepted(t))
    s.set(h, permit=s.without("commit-drops-permit"), offers=False)
    s.set(t, committed=True)
    s.set(t, s.copy(h), sent=True)


@action
def take(s: Step, h: Host, new: Event, superseded: Events) -> None:
    """The destination journals a generation and takes the permit, if its reservation stands."""
    acts(s, h)
    s.need(s.rule("commit-needs-reservation", s.expects(h)), s.committed(s.seat(h)))
    if not s.without("journal-before-resume"):
        write_generation(s, h, new, superseded)
        s.set(new, heir=lambda g: s.sent(s.seat(h), g))
    s.set(h, expects=False, admitted=False, permit=True)
    s.set(last=h)


# A migration in which libvirt decides when the guest moves


@action
def admit(s: Step, h: Host, new: Event) -> None:
    """The destination journals a generation that supersedes nothing.

    Until `adopt`, neither copy is the sole newest, so neither boots by itself.
    """
    acts(s, h)
    s.need(s.expects(h), Not(s.borrowed(s.seat(h))))
    write_generation(s, h, new, lambda e: False)
    s.set(h, admitted=True)


@action
def libvirt_moves(s: Step, h: Host, to: Host) -> None:
    """The guest moves from a source without a permit to the destination that has admitted it."""
    s.need(
        s.runs(h),
        s.rule("virsh-drops-permit", Not(s.permit(h))),
        s.offers(h),
        s.expects(to),
        s.seat(to) == s.offer(h),
        s.rule("virsh-is-journalled", s.admitted(to)),
    )
    s.set(h, runs=False, offers=False)
    s.set(to, runs=True, expects=False, admitted=False)
    s.set(last=to)


@action
def adopt(s: Step, h: Host, new: Event, superseded: Events) -> None:
    """The host on which the guest runs journals a generation and takes the permit."""
    acts(s, h)
    s.need(s.runs(h), Not(s.offers(h)), Not(s.polls(h)))
    write_generation(s, h, new, superseded)
    s.set(h, permit=True)
    s.set(last=h)


# The start gate, timeouts and faults. These also happen on unconverted hosts.


@action
def start(s: Step, h: Host) -> None:
    """Starts or resumes the guest. This needs the permit."""
    s.need(s.permit(h))
    s.set(h, runs=True)


@action
def stop(s: Step, h: Host) -> None:
    """The guest stops, or pauses for a commit. Without the permit, that ends an offer."""
    s.set(h, runs=False, offers=And(s.offers(h), s.permit(h)))


@action
def drop_permit(s: Step, h: Host) -> None:
    """Gives the permit up. Without a running guest, that ends an offer."""
    s.set(h, permit=False, offers=And(s.offers(h), s.runs(h)))


@action
def give_up(s: Step, h: Host) -> None:
    """Abandons a poll, a reservation or an offer. A host may do so at any time."""
    end_attempts(s, h)


@action
def power_cut(s: Step, h: Host) -> None:
    """The host loses everything but its journal."""
    end_attempts(s, h)
    s.set(h, permit=False, runs=False)


@action
def destroy(s: Step, h: Host) -> None:
    """The host is removed, or loses its journal. It can return only as another host."""
    power_cut(s, h)
    if s.without("reinstalled-is-new"):
        s.set(h, knows=lambda e: False, closed=lambda t: False)
    else:
        s.set(h, gone=True)
