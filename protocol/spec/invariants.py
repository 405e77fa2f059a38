"""The guarantees, and the lemmas that make them inductive.

Each function holds for all values of its parameters, in every reachable state.
"""

from z3 import And, Implies, Not, Or

from actions import author, busy, holds, seated
from conversion import chain_continues, first_owner, is_ordinary
from logic import Function, State, given, parameters
from state import Event, Events, Formula, Host, Message

INVARIANTS: dict[str, Function] = {}


def invariant(function: Function) -> Function:
    """Registers an invariant."""
    INVARIANTS[function.__name__] = function
    return function


def formula(s: State, function: Function) -> Formula:
    """An invariant for all values of its parameters."""
    kinds = list(parameters(function).values())
    return s.world.for_all(kinds, lambda *values: function(s, *values))


def honest(s: State) -> Formula:
    """Every excuse so far was true."""
    return Not(s.lied())


def alive(s: State, h: Host) -> Formula:
    """The host is not gone. It may be off."""
    return Not(s.gone(h))


# The guarantees


@invariant
def one_instance(s: State, x: Host, y: Host) -> Formula:
    """While all excuses are true, the VM runs on at most one host."""
    return given(honest(s), s.runs(x), s.runs(y), then=x == y)


@invariant
def no_rollback(s: State, h: Host) -> Formula:
    """While all excuses are true, only the host that last received or took the VM holds it.

    So no boot returns to an older copy, unless that host is gone.
    """
    return given(honest(s), holds(s, h), alive(s, s.last()), then=h == s.last())


@invariant
def sealed(s: State, x: Host, y: Host, g: Event) -> Formula:
    """A handed-over generation never runs again while a surviving host knows its successor.

    This holds even after a false excuse, so the old disks may be reused.
    """
    return given(s.heir(g, s.copy(x)), s.knows(y, g), alive(s, y), then=Not(holds(s, x)))


# Terms of the lemmas


def has(s: State, h: Host) -> Formula:
    """The host holds the VM, or can take it without a further step of any other host."""
    return Or(holds(s, h), And(s.expects(h), s.committed(s.seat(h))))


def promised(s: State, x: Host, y: Host) -> Formula:
    """x offers the seat that y has reserved."""
    return And(s.offers(x), s.expects(y), s.offer(x) == s.seat(y))


def boots(s: State, h: Host) -> Formula:
    """The host polls to regain the permit."""
    return And(s.polls(h), s.plain(h))


def newest(s: State, h: Host) -> Formula:
    """The host has a copy that nothing supersedes, and relies on its generation."""
    copy = s.copy(h)
    unsuperseded = s.all(lambda g: Not(s.supersedes(g, copy)))
    return And(Not(s.is_seat(copy)), s.relies(h, copy), unsuperseded)


def can_win(s: State, z: Host) -> Formula:
    """The poll of z can still succeed. Once this is false, it stays false for that poll."""
    lender = author(s, s.seat(z))
    no_news = s.all(lambda x, e: given(s.waits(z, x), s.knows(x, e), then=s.asked_with(z, e)))
    no_stranger = s.all(lambda x: Implies(s.knows_host(lender, x), s.covered(z, x)))
    lender_can_agree = given(
        s.borrowed(s.seat(z)), s.waits(z, lender), then=And(alive(s, lender), no_stranger)
    )
    return And(s.polls(z), no_news, lender_can_agree)


def matters(s: State, x: Host, e: Event) -> Formula:
    """A surviving host x relies on the event. Events that only spread by gossip do not matter."""
    return And(alive(s, x), s.relies(x, e))


def is_granted(s: State, t: Event) -> Formula:
    """t is an ordinary seat."""
    return And(s.is_seat(t), Not(s.borrowed(t)))


def is_live(s: State, t: Event) -> Formula:
    """t is a written seat of a surviving host, which has not closed it."""
    h = s.at(t)
    return And(s.written(t), s.is_seat(t), alive(s, h), Not(s.closed(h, t)))


def outdates(s: State, record: Events, c: Event) -> Formula:
    """The record has a generation that keeps c from being the sole newest."""
    return s.some(lambda e: And(record(e), Not(s.is_seat(e)), e != c, Not(s.supersedes(c, e))))


def oldest_exists(s: State, h: Host) -> Formula:
    """An axiom: a non-empty set of written events has an oldest.

    The set is that of the events that matter and that h lacks. The oldest is original, or is
    written under a seat outside the set, because a seat is older than what is written under it.
    """

    def is_missing(e: Event) -> Formula:
        return And(Not(s.knows(h, e)), s.some(lambda x: matters(s, x, e)))

    oldest = s.world.choice("oldest", Event)
    is_oldest = And(is_missing(oldest), Or(s.original(oldest), Not(is_missing(s.under(oldest)))))
    return Implies(s.some(is_missing), is_oldest)


def chains_end(s: State, h: Host) -> Formula:
    """An axiom: chains of leads are finite, so among the leads that h knows, one is the last."""

    def is_known(t: Event) -> Formula:
        return And(s.is_lead(t), s.knows(h, t))

    last = s.world.choice("last_lead", Event)
    is_last = And(is_known(last), Or(last == s.root(), Not(is_known(s.next_lead(last)))))
    return Implies(s.some(is_known), is_last)


def boot_poll_is_complete(before: State, after: State, h: Host) -> Formula:
    """A boot poll that has just begun can succeed only if its host knows all that matters.

    Otherwise it asks the author of the oldest event that it lacks. This follows from the axioms.
    """
    knows_all = before.all(lambda x, e: Implies(matters(before, x, e), before.knows(h, e)))
    return given(honest(before), can_win(after, h), then=knows_all)


# Lemmas: the initial state leaves these traces


@invariant
def root_is_ordinary(s: State) -> Formula:
    """The first owner has an ordinary seat."""
    return is_ordinary(s, s.root())


@invariant
def leads_form_chains(s: State, t: Event) -> Formula:
    """Each lead but the first owner's seat has a next one."""
    return chain_continues(s, t)


@invariant
def views_are_kept(s: State, h: Host, e: Event) -> Formula:
    """A record contains its host's view."""
    return Implies(s.view(h, e), And(s.knows(h, e), s.original(e)))


@invariant
def originals_are_written(s: State, e: Event) -> Formula:
    """An original event is written. It is usable as a seat only by the conversion rule."""
    return Implies(
        s.original(e), And(s.written(e), Not(s.borrowed(e)), s.accepted(e) == is_ordinary(s, e))
    )


@invariant
def owner_knows_originals(s: State, h: Host, e: Event) -> Formula:
    """The first owner knows every original event on which a host relies."""
    return given(
        s.relies(h, e), s.original(e), then=And(s.under(e) == s.root(), s.view(first_owner(s), e))
    )


@invariant
def unconverted_has_view(s: State, h: Host, e: Event) -> Formula:
    """An unconverted host has nothing but its view."""
    return Implies(
        Not(s.converted(h)), And(Implies(s.knows(h, e), s.view(h, e)), Not(s.closed(h, e)))
    )


@invariant
def unconverted_is_quiet(s: State, h: Host) -> Formula:
    """Of the unconverted hosts, only the first owner can be busy, and only with a guest or boot."""
    is_owner = And(h == first_owner(s), s.seat(h) == s.root())
    only_boots = And(Not(s.expects(h)), Not(s.offers(h)), Implies(s.polls(h), s.plain(h)))
    return given(Not(s.converted(h)), busy(s, h), then=And(is_owner, only_boots))


@invariant
def unconverted_owner_has_copy(s: State) -> Formula:
    """The first owner has a copy. It is the last to have the VM until a generation is written."""
    has_copy = Not(s.is_seat(s.copy(first_owner(s))))
    return And(has_copy, Implies(s.original(s.copy(s.last())), s.last() == first_owner(s)))


@invariant
def old_poll_has_originals(s: State, h: Host, e: Event) -> Formula:
    """An old poll treats exactly the original events as known."""
    return given(s.polls(h), Not(s.converted(h)), then=s.asked_with(h, e) == s.original(e))


@invariant
def seats_lead_to_owner(s: State, t: Event) -> Formula:
    """The host of an accepted seat knows a lead to the first owner."""
    lead = s.some(lambda u: And(s.knows(s.at(t), u), s.is_lead(u)))
    return Implies(s.accepted(t), lead)


@invariant
def grants_lead_to_owner(s: State, t: Event) -> Formula:
    """So did the granter of each seat."""
    lead = s.some(lambda u: And(s.basis(t, u), s.is_lead(u)))
    return given(s.written(t), s.is_seat(t), Not(s.original(t)), then=lead)


# Lemmas: records travel whole


@invariant
def record_is_written(s: State, h: Host, e: Event) -> Formula:
    """A record has only written events, each with the seat under which it was written."""
    has_seat = Or(s.original(e), s.knows(h, s.under(e)))
    return Implies(s.knows(h, e), And(s.written(e), has_seat))


@invariant
def message_is_record(s: State, m: Message, e: Event) -> Formula:
    """A message is an earlier record of its sender."""
    has_seat = Or(s.original(e), s.m_knows(m, s.under(e)))
    return And(
        Implies(s.m_knows(m, e), And(s.knows(s.sender(m), e), has_seat)),
        Implies(s.m_closed(m, e), s.closed(s.sender(m), e)),
    )


@invariant
def grant_brings_basis(s: State, h: Host, t: Event, e: Event) -> Formula:
    """A host that knows a seat knows all that its granter knew."""
    return Implies(
        s.knows(h, t),
        And(Implies(s.basis(t, e), s.knows(h, e)), Implies(s.after_takeover(t), s.recovered(h))),
    )


@invariant
def message_brings_basis(s: State, m: Message, t: Event, e: Event) -> Formula:
    """The same holds for a message."""
    return Implies(
        s.m_knows(m, t),
        And(
            Implies(s.basis(t, e), s.m_knows(m, e)),
            Implies(s.after_takeover(t), s.m_recovered(m)),
        ),
    )


@invariant
def unwritten_is_blank(s: State, t: Event, e: Event) -> Formula:
    """Only written events have contents."""
    return And(
        Implies(s.supersedes(t, e), And(s.written(t), s.written(e))),
        Implies(Or(s.basis(t, e), s.after_takeover(t), s.borrowed(t)), s.written(t)),
    )


@invariant
def authors_are_seated(s: State, e: Event) -> Formula:
    """An author relies on its event, and wrote it under an accepted, ordinary seat."""
    t = s.under(e)
    return given(
        s.written(e),
        Not(s.original(e)),
        then=And(s.relies(author(s, e), e), s.accepted(t), Not(s.borrowed(t))),
    )


@invariant
def accepted_is_relied_on(s: State, t: Event) -> Formula:
    """A host relies on the seats that it has accepted."""
    return Implies(s.accepted(t), And(s.is_seat(t), s.relies(s.at(t), t)))


@invariant
def reliance_is_knowledge(s: State, h: Host, e: Event) -> Formula:
    """Only a party relies on an event. It knows the event, and relies on the author's seat too."""
    on_seat = Or(s.original(e), s.relies(h, s.under(e)))
    return Implies(s.relies(h, e), And(s.knows(h, e), s.party(h), on_seat))


# Lemmas: closing a seat hides nothing


@invariant
def closed_by_host_or_eviction(s: State, h: Host, t: Event) -> Formula:
    """A seat is closed only by its own host, or after that host is gone."""
    reason = Or(s.closed(s.at(t), t), s.gone(s.at(t)))
    return Implies(s.closed(h, t), And(s.written(t), reason))


def closure_is_complete(s: State, knows: Events, closed: Events, x: Host, e: Event) -> Formula:
    """A record in which a seat is closed has all that matters and was written under that seat."""
    return given(honest(s), closed(s.under(e)), matters(s, x, e), then=knows(e))


@invariant
def record_closes_completely(s: State, h: Host, x: Host, e: Event) -> Formula:
    """A host that no longer asks a seat knows what was written under it."""
    return closure_is_complete(s, lambda e: s.knows(h, e), lambda t: s.closed(h, t), x, e)


@invariant
def message_closes_completely(s: State, m: Message, x: Host, e: Event) -> Formula:
    """The same holds for a message."""
    return closure_is_complete(s, lambda e: s.m_knows(m, e), lambda t: s.m_closed(m, t), x, e)


@invariant
def record_keeps_lead(s: State, h: Host, t: Event, x: Host, e: Event) -> Formula:
    """A host that no longer asks a lead knows the next one, or every original that matters."""
    return given(
        honest(s),
        s.closed(h, t),
        s.is_lead(t),
        t != s.root(),
        s.original(e),
        matters(s, x, e),
        then=Or(s.knows(h, s.next_lead(t)), s.knows(h, e)),
    )


@invariant
def message_keeps_lead(s: State, m: Message, t: Event, x: Host, e: Event) -> Formula:
    """The same holds for a message."""
    return given(
        honest(s),
        s.m_closed(m, t),
        s.is_lead(t),
        t != s.root(),
        s.original(e),
        matters(s, x, e),
        then=Or(s.m_knows(m, s.next_lead(t)), s.m_knows(m, e)),
    )


@invariant
def full_excuses_only_gone(s: State, h: Host, x: Host) -> Formula:
    """A poll for an eviction excuses only hosts that are gone."""
    return given(s.full(h), s.excused(h, x), then=s.gone(x))


@invariant
def evictor_knows_all(s: State, z: Host, x: Host, e: Event) -> Formula:
    """Such a poll succeeds only if it knows all that matters and is original or by those hosts."""
    return given(
        honest(s),
        can_win(s, z),
        s.full(z),
        Or(s.original(e), s.excused(z, author(s, e))),
        matters(s, x, e),
        then=s.knows(z, e),
    )


# Lemmas: the state of one host


@invariant
def gone_is_idle(s: State, h: Host) -> Formula:
    """A host that is gone is not busy."""
    return Implies(s.gone(h), Not(busy(s, h)))


@invariant
def busy_is_seated(s: State, h: Host) -> Formula:
    """A holder, a poller and an admitting destination use a seat. Only a takeover may borrow it."""
    t = s.seat(h)
    return And(
        Implies(Or(holds(s, h), s.polls(h), s.admitted(h)), seated(s, h, t)),
        Implies(Or(holds(s, h), boots(s, h), s.admitted(h)), Not(s.borrowed(t))),
    )


@invariant
def reservation_is_exclusive(s: State, h: Host) -> Formula:
    """A destination does nothing else, and its reserved seat is not closed."""
    t = s.seat(h)
    own_seat = And(s.is_seat(t), s.at(t) == h, Not(s.closed(h, t)))
    return And(
        Implies(s.expects(h), And(Not(holds(s, h)), Not(s.polls(h)), own_seat)),
        Implies(s.admitted(h), s.expects(h)),
    )


@invariant
def source_holds(s: State, h: Host) -> Formula:
    """A source holds the VM, does not poll, and has granted the seat to another host."""
    t = s.offer(h)
    granted = And(s.knows(h, t), is_granted(s, t), Not(s.original(t)), s.at(t) != h)
    return Implies(s.offers(h), And(holds(s, h), Not(s.polls(h)), granted))


@invariant
def committed_is_accepted(s: State, t: Event) -> Formula:
    """A commit goes to an accepted, ordinary seat."""
    return Implies(s.committed(t), And(s.accepted(t), Not(s.borrowed(t))))


@invariant
def poll_has_old_record(s: State, h: Host, e: Event) -> Formula:
    """A poll carries an earlier record of the asker."""
    return given(s.polls(h), s.converted(h), s.asked_with(h, e), then=s.knows(h, e))


@invariant
def copy_is_own(s: State, h: Host) -> Formula:
    """A copy has a generation by its own host. A host that holds or boots the VM has a copy."""
    copy = s.copy(h)
    return Implies(
        Or(copy != s.root(), holds(s, h), boots(s, h), s.admitted(h), h == s.last()),
        And(Not(s.is_seat(copy)), s.knows(h, copy), author(s, copy) == h),
    )


# Lemmas: hosts that could take the VM know each other


@invariant
def hosts_know_themselves(s: State, h: Host) -> Formula:
    """A host is in its own member list."""
    return s.knows_host(h, h)


@invariant
def grant_makes_party(s: State, t: Event) -> Formula:
    """The host of a granted or lent seat is a party."""
    return given(s.written(t), s.is_seat(t), Not(s.original(t)), then=s.party(s.at(t)))


@invariant
def holder_knows_seats(s: State, h: Host, x: Host, t: Event) -> Formula:
    """Until its record has a takeover, the host that has the VM knows every ordinary seat."""
    return given(
        honest(s),
        Or(has(s, h), And(can_win(s, h), s.plain(h))),
        Not(s.recovered(h)),
        is_granted(s, t),
        matters(s, x, t),
        then=s.knows(h, t),
    )


@invariant
def offer_carries_seats(s: State, h: Host, x: Host, t: Event) -> Formula:
    """An offer passes that knowledge on."""
    return given(
        honest(s),
        s.offers(h),
        Not(s.after_takeover(s.offer(h))),
        is_granted(s, t),
        matters(s, x, t),
        then=Or(t == s.offer(h), s.basis(s.offer(h), t)),
    )


@invariant
def seats_know_parties(s: State, t: Event, x: Host) -> Formula:
    """The host of an ordinary seat knows every party, or will before it accepts the seat."""
    can_be_accepted = And(Not(s.original(t)), alive(s, author(s, t)))
    return given(
        honest(s),
        is_live(s, t),
        Not(s.borrowed(t)),
        Or(s.accepted(t), can_be_accepted),
        s.party(x),
        alive(s, x),
        then=Or(s.knows_host(s.at(t), x), And(s.roster(t, x), Not(s.accepted(t)))),
    )


@invariant
def borrower_or_lender_knows(s: State, t: Event, x: Host) -> Formula:
    """Every party is known to a borrower or to its lender."""
    lender = author(s, t)
    return given(
        honest(s),
        is_live(s, t),
        s.borrowed(t),
        alive(s, lender),
        s.party(x),
        alive(s, x),
        then=Or(s.knows_host(s.at(t), x), s.knows_host(lender, x)),
    )


@invariant
def taker_knows_parties(s: State, z: Host, x: Host) -> Formula:
    """A takeover succeeds only if its host knows every party."""
    return given(
        honest(s), can_win(s, z), Not(s.plain(z)), s.party(x), alive(s, x), then=s.knows_host(z, x)
    )


# Lemmas: exclusion


@invariant
def one_has_it(s: State, x: Host, y: Host) -> Formula:
    """At most one host holds the VM or has a commit for it."""
    return given(honest(s), has(s, x), has(s, y), then=x == y)


@invariant
def polls_are_ordered(s: State, x: Host, y: Host) -> Formula:
    """Of two polls, one began first."""
    return given(s.polls(x), s.polls(y), x != y, then=Or(s.before(x, y), s.before(y, x)))


@invariant
def poll_awaits_rivals(s: State, z: Host, x: Host) -> Formula:
    """A poll that can succeed still awaits the host that has the VM, and each earlier poller."""
    is_rival = Or(has(s, x), And(s.polls(x), s.before(x, z)))
    return given(honest(s), can_win(s, z), x != z, is_rival, then=s.waits(z, x))


@invariant
def poll_awaits_destination(s: State, z: Host, x: Host, y: Host) -> Formula:
    """It also awaits the destination of an open offer."""
    return given(honest(s), can_win(s, z), promised(s, x, y), then=s.waits(z, y))


# Lemmas: generations


@invariant
def last_is_newest(s: State) -> Formula:
    """Nothing supersedes the copy of the host that last had the VM."""
    return given(honest(s), alive(s, s.last()), then=newest(s, s.last()))


@invariant
def only_last_boots(s: State, z: Host) -> Formula:
    """No other host's boot poll can succeed."""
    return given(honest(s), can_win(s, z), s.plain(z), alive(s, s.last()), then=z == s.last())


@invariant
def admission_blocks_boots(s: State, x: Host, y: Host, z: Host) -> Formula:
    """While libvirt may move the guest, the destination's copy is new and no boot can succeed."""
    no_boot = Not(And(can_win(s, z), s.plain(z)))
    is_new = And(newest(s, y), Not(s.original(s.copy(y))))
    return given(honest(s), promised(s, x, y), s.admitted(y), then=And(is_new, no_boot))


@invariant
def admitted_has_new_copy(s: State, h: Host) -> Formula:
    """An admitting destination has written a generation."""
    return Implies(s.admitted(h), Not(s.original(s.copy(h))))


@invariant
def sent_is_committed(s: State, t: Event, c: Event) -> Formula:
    """A commit hands a generation to another host's seat, which the source knows."""
    source = author(s, c)
    is_generation = And(s.written(c), Not(s.is_seat(c)))
    from_source = And(s.knows(source, t), s.converted(source), s.at(t) != source)
    return Implies(s.sent(t, c), And(s.committed(t), is_generation, from_source))


@invariant
def heir_was_sent(s: State, g: Event, c: Event) -> Formula:
    """An heir is a later generation, written under the seat of the commit."""
    is_later = And(s.written(g), Not(s.is_seat(g)), Not(s.original(g)), Not(s.supersedes(c, g)))
    return Implies(s.heir(g, c), And(is_later, s.sent(s.under(g), c)))


@invariant
def record_outdates_sent(s: State, h: Host, g: Event, c: Event) -> Formula:
    """A host that no longer asks the heir's seat knows that the sent generation is outdated."""
    return given(
        s.heir(g, c), s.closed(h, s.under(g)), then=outdates(s, lambda e: s.knows(h, e), c)
    )


@invariant
def message_outdates_sent(s: State, m: Message, g: Event, c: Event) -> Formula:
    """The same holds for a message."""
    return given(
        s.heir(g, c), s.m_closed(m, s.under(g)), then=outdates(s, lambda e: s.m_knows(m, e), c)
    )


@invariant
def commit_blocks_source(s: State, x: Host, y: Host) -> Formula:
    """While a commit can be taken, the sent copy cannot run without the destination's answer."""
    is_blocked = And(Not(holds(s, x)), Not(s.admitted(x)), Implies(boots(s, x), s.waits(x, y)))
    return given(s.expects(y), s.sent(s.seat(y), s.copy(x)), then=is_blocked)


@invariant
def heir_blocks_source(s: State, x: Host, g: Event) -> Formula:
    """Once the commit is taken, that answer never comes."""
    cannot_win = And(s.waits(x, author(s, g)), Not(s.asked_with(x, g)))
    is_blocked = And(Not(holds(s, x)), Not(s.admitted(x)), Implies(boots(s, x), cannot_win))
    return Implies(s.heir(g, s.copy(x)), is_blocked)
