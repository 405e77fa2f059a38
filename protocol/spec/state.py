"""The state of one VM's ownership, on all hosts at once.

Each field is a function. `knows(h, e)`, for example, is true if host h has event e in its record.
"""

from collections.abc import Callable
from typing import NewType, TypeAlias

import z3

Host = NewType("Host", object)
Event = NewType("Event", object)  # A seat or a generation.
Message = NewType("Message", object)
Formula: TypeAlias = z3.BoolRef
Hosts: TypeAlias = Callable[[Host], Formula]
Events: TypeAlias = Callable[[Event], Formula]


class Constants:
    """What never changes. Every event exists from the start, and an action writes an unused one."""

    is_seat: Callable[[Event], Formula]  # Otherwise the event is a generation.
    at: Callable[[Event], Host]  # The host of a seat.
    under: Callable[[Event], Event]  # The author's seat, under which the event is written.
    sender: Callable[[Message], Host]

    # The initial state; see conversion.py.
    original: Callable[[Event], Formula]  # The event exists initially.
    root: Callable[[], Event]  # The first owner's seat.
    first: Callable[[], Event]  # The first owner's generation.
    view: Callable[[Host, Event], Formula]  # The host's conversion yields this event.
    claims: Callable[[Host], Formula]  # In its old record, it has a current claim with a copy.
    witness: Callable[[Host], Formula]  # It has current copies there, and all promise to ask it.
    is_lead: Callable[[Event], Formula]  # A chain of views leads from this seat to `root`.
    next_lead: Callable[[Event], Event]  # The next seat in that chain.


class Durable:
    """What the hosts keep in their journals."""

    # Each host's record.
    knows: Callable[[Host, Event], Formula]
    closed: Callable[[Host, Event], Formula]  # The host knows that this seat is closed.
    recovered: Callable[[Host], Formula]  # The record contains the generation of a takeover.

    # The contents of events.
    supersedes: Callable[[Event, Event], Formula]
    roster: Callable[[Event, Host], Formula]  # The seat's granter knew this host at the grant.

    # What only one host needs.
    accepted: Callable[[Event], Formula]  # The seat's host may use it.
    borrowed: Callable[[Event], Formula]  # The seat was lent. All other seats are ordinary.
    copy: Callable[[Host], Event]  # The generation on the host's disks, or `root` for none.
    knows_host: Callable[[Host, Host], Formula]  # As a member, or from a seat in the record.
    converted: Callable[[Host], Formula]  # The host has left the rules of release 0.2.0.


class Volatile:
    """What a power cut ends."""

    permit: Callable[[Host], Formula]
    runs: Callable[[Host], Formula]  # The guest runs on this host.
    seat: Callable[[Host], Event]  # The seat of its permit, guest, poll or reservation.

    expects: Callable[[Host], Formula]  # It has a reservation.
    admitted: Callable[[Host], Formula]  # It lets libvirt resume the incoming guest.
    offers: Callable[[Host], Formula]  # It is the source of a handover.
    offer: Callable[[Host], Event]  # The seat that it has offered.

    polls: Callable[[Host], Formula]
    plain: Callable[[Host], Formula]  # The poll is for a boot, not for a takeover.
    full: Callable[[Host], Formula]  # The poll excuses only hosts that are gone.
    asked_with: Callable[[Host, Event], Formula]  # Its record when the poll began.
    covered: Callable[[Host, Host], Formula]  # Asked, excused, or gone when the poll began.
    excused: Callable[[Host, Host], Formula]
    waits: Callable[[Host, Host], Formula]  # The poll still needs this host's answer.


class Network:
    """Messages. They can arrive late, repeatedly or never."""

    m_knows: Callable[[Message, Event], Formula]
    m_closed: Callable[[Message, Event], Formula]
    m_recovered: Callable[[Message], Formula]
    reserved: Callable[[Event], Formula]  # A destination has announced a reservation for this seat.
    committed: Callable[[Event], Formula]  # A source has committed the handover to this seat.
    sent: Callable[[Event, Event], Formula]  # That commit hands over this generation.
    said: Callable[[Host, Host], Formula]  # The second host has agreed to some poll of the first.


class History:
    """Facts about the whole run, which the guarantees refer to."""

    gone: Callable[[Host], Formula]  # The host was removed, or has lost its journal.
    written: Callable[[Event], Formula]
    lied: Callable[[], Formula]  # A busy host has been excused.
    last: Callable[[], Host]  # The host that last received or took the VM.
    heir: Callable[[Event, Event], Formula]  # The first generation received the second's data.


class Auxiliary:
    """Bookkeeping for the proof. No precondition or guarantee reads it."""

    before: Callable[[Host, Host], Formula]  # The first host began its latest poll earlier.
    party: Callable[[Host], Formula]  # The host has been given a seat that it could accept.
    basis: Callable[[Event, Event], Formula]  # The seat's granter knew this event at the grant.
    after_takeover: Callable[[Event], Formula]  # The granter's record contained a takeover.
    relies: Callable[[Host, Event], Formula]  # It wrote the event, or had it from a granter.


class Variables(Durable, Volatile, Network, History, Auxiliary):
    """Everything that an action can change."""
