"""For each named rule, a run that breaks a guarantee without the rule, and cannot with it."""

from dataclasses import dataclass

from invariants import no_rollback, one_instance, sealed
from logic import Function
from scenarios import (
    PREPARED,
    PROTECTED,
    RECOVERED,
    Scenario,
    boot,
    commit,
    deliver,
    evict,
    lend,
    migrate,
    off,
    prepare,
    protect,
    recover,
    take,
    tell,
)


@dataclass(frozen=True)
class Mutation(Scenario):
    """A run, and the guarantee that it breaks."""

    breaks: Function = one_instance


# c runs the VM, and the record of a does not mention it.
MOVED_ON = RECOVERED + migrate("b", "c")
# b and c are standbys, and the record of b lacks the seat of c.
TWO_STANDBYS = PROTECTED + protect("a", "c")
# d runs the VM. c has borrowed a seat from b, and does not know d.
BORROWED = PROTECTED + lend("b", "c") + "a.meet b.meet" + migrate("a", "d")

MUTATIONS = {
    # Seats and the record
    "taker-has-seat": Mutation(off("a") + recover("b") + boot("a")),
    "record-travels-whole": Mutation(MOVED_ON + "b.leave" + tell("b", "a") + boot("a")),
    "reinstalled-is-new": Mutation(MOVED_ON + "b.destroy" + boot("a", "b")),
    # Polls
    "boot-asks-seats": Mutation(RECOVERED + boot("a")),
    "takeover-asks-members": Mutation(PROTECTED + migrate("a", "c") + off("a") + recover("b")),
    "news-objects": Mutation(MOVED_ON + boot("a", "b")),
    "permit-objects": Mutation(PROTECTED + "a.stop" + recover("b", "a") + "a.start"),
    "poller-objects": Mutation(
        PROTECTED + off("a") + "b.ask_members" + boot("a", "b") + "b.take_over b.start"
    ),
    "destination-objects": Mutation(PREPARED + commit("a") + boot("a", "b") + take("b")),
    "answer-names-poll": Mutation(
        PROTECTED + off("a") + boot("a", "b") + off("a") + recover("b") + boot("a", "b")
    ),
    "only-newest-boots": Mutation(
        RECOVERED + tell("b", "a") + off("b") + boot("a", "b"), breaks=no_rollback
    ),
    "takeover-is-journalled": Mutation(migrate("a", "b") + off("b") + recover("a"), breaks=sealed),
    # Handovers
    "reserve-before-offer": Mutation(
        protect("a", "c")
        + "a.offer"
        + deliver("a", "b")
        + "c.merge c.ask_members b.agree"
        + " b.reserve"
        + commit("a")
        + "a.agree c.take_over c.start"
        + take("b")
    ),
    "commit-drops-permit": Mutation(migrate("a", "b") + "a.start"),
    "commit-needs-reservation": Mutation(
        PREPARED + commit("a") + off("b") + recover("a") + take("b")
    ),
    "journal-before-resume": Mutation(
        migrate("a", "b") + off("b") + boot("a", "b"), breaks=no_rollback
    ),
    "virsh-drops-permit": Mutation(PREPARED + "b.admit a.libvirt_moves a.start"),
    "virsh-is-journalled": Mutation(
        PREPARED + "a.drop_permit a.libvirt_moves" + off("b") + boot("a", "b"), breaks=no_rollback
    ),
    # Hosts that join unseen. In the first run, c joins during a partition and receives the VM.
    # The standby b then recovers with only a excused.
    "seats-acknowledge": Mutation(
        PROTECTED + "a.meet" + migrate("a", "c") + off("a") + recover("b"), strangers="ac bc"
    ),
    "all-acknowledge-after-takeover": Mutation(
        TWO_STANDBYS + "a.destroy" + recover("b") + migrate("b", "d") + recover("c")
    ),
    "grant-needs-permit": Mutation(
        PROTECTED + protect("b", "c") + "a.meet b.meet" + migrate("a", "d") + recover("c")
    ),
    "no-grant-during-offer": Mutation(
        PREPARED
        + protect("a", "c")
        + commit("a")
        + take("b")
        + "a.meet"
        + migrate("b", "d")
        + recover("c")
    ),
    "accept-knows-roster": Mutation(
        PROTECTED
        + lend("b", "c")
        + "a.meet b.meet"
        + protect("a", "d")
        + off("a")
        + recover("c", "b")
        + recover("d")
    ),
    "all-acknowledge-borrower": Mutation(
        PROTECTED + off("a") + lend("b", "c") + recover("c", "b") + recover("a")
    ),
    "borrower-asks-lender": Mutation(BORROWED + recover("c")),
    "stranger-objects": Mutation(BORROWED + recover("c", "b")),
    "removed-strangers-object": Mutation(
        BORROWED + "c.ask_members" + migrate("d", "a") + "d.destroy b.agree c.take_over c.start"
    ),
    # Eviction
    "accept-from-granter": Mutation(
        PROTECTED
        + "a.enrol"
        + tell("a", "d")
        + "a.destroy"
        + recover("b")
        + evict("b", "c")
        + deliver("d", "c")
        + off("b")
        + recover("c")
        + boot("b")
    ),
    "evict-asks-all": Mutation(
        TWO_STANDBYS + "a.destroy" + recover("b") + evict("b") + off("b") + recover("c") + boot("b")
    ),
    "evict-needs-permit": Mutation(
        TWO_STANDBYS + tell("a", "b") + "c.destroy" + off("a") + evict("b", "a") + boot("b", "a"),
        breaks=no_rollback,
    ),
    "evict-is-a-generation": Mutation(
        PROTECTED
        + recover("b")
        + prepare("b", "c")
        + commit("b")
        + "c.take"
        + tell("c", "d")
        + "c.destroy"
        + tell("b", "a")
        + evict("a", "b")
        + tell("a", "b")
        + off("a")
        + boot("b", "a"),
        breaks=sealed,
    ),
    # Conversion
    "standby-needs-promise": Mutation(
        off("a") + "b.convert" + recover("b") + "a.convert" + boot("a"), released=True
    ),
    "permit-needs-confirmation": Mutation(
        off("a") + "b.convert" + recover("b") + "a.convert a.start", released=True
    ),
    "old-boot-asks-ordinary": Mutation(
        off("a") + "b.convert" + recover("b") + "a.old_ask a.regain a.start", released=True
    ),
    "converted-ignores-old-polls": Mutation(
        off("a") + "b.convert" + recover("b") + "a.old_ask b.old_agree a.regain a.start",
        released=True,
    ),
}
