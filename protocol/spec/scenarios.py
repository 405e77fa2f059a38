"""Runs that the rules must allow. They show that the proof is not vacuous.

A script is a sequence of words HOST.ACTION, and the solver chooses all other arguments.
Host a is the first owner.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Scenario:
    """A script, and what holds around it."""

    script: str
    # The run begins with unconverted hosts. Otherwise a runs a new VM, of which nobody else knows.
    released: bool = False
    # Pairs of hosts, such as "ab bc", in which the first does not know the second initially.
    strangers: str = ""
    # The run excuses a busy host.
    lies: bool = False


def tell(x: str, y: str) -> str:
    """x sends its record to y."""
    return f" {x}.send {y}.merge "


def deliver(x: str, y: str) -> str:
    """y receives a seat from x."""
    return tell(x, y) + f" {y}.accept "


def protect(x: str, y: str) -> str:
    """x makes y a standby."""
    return f" {x}.enrol " + deliver(x, y)


def lend(x: str, y: str) -> str:
    """y borrows a seat from x."""
    return f" {x}.lend " + deliver(x, y)


def prepare(x: str, y: str) -> str:
    """A handover from x to y begins."""
    return f" {y}.reserve {x}.offer " + deliver(x, y)


def commit(x: str) -> str:
    """x pauses the guest and commits."""
    return f" {x}.stop {x}.commit "


def take(y: str) -> str:
    """y takes a commit and resumes the guest."""
    return f" {y}.take {y}.start "


def migrate(x: str, y: str) -> str:
    """A whole handover from x to y."""
    return prepare(x, y) + commit(x) + take(y)


def agree(hosts: str) -> str:
    """Each of these hosts agrees to a poll."""
    return "".join(f" {host}.agree " for host in hosts)


def recover(x: str, asked: str = "") -> str:
    """x takes the VM over and starts it. It excuses the known hosts that it does not ask."""
    return f" {x}.ask_members {agree(asked)} {x}.take_over {x}.start "


def boot(x: str, asked: str = "") -> str:
    """x regains the permit and starts the VM."""
    return f" {x}.ask_seats {agree(asked)} {x}.regain {x}.start "


def evict(x: str, asked: str = "") -> str:
    """x closes seats of hosts that are gone."""
    return f" {x}.ask_members {agree(asked)} {x}.evict {x}.give_up "


def off(hosts: str) -> str:
    """Each of these hosts loses power."""
    return "".join(f" {host}.power_cut " for host in hosts)


PROTECTED = protect("a", "b")
RECOVERED = PROTECTED + off("a") + recover("b")
PREPARED = prepare("a", "b")

SCENARIOS = {
    "an unprotected VM boots alone": Scenario(off("a") + boot("a")),
    "a protected VM restarts during a partition": Scenario(PROTECTED + "a.stop a.start"),
    "a protected VM boots": Scenario(PROTECTED + off("a") + boot("a", "b")),
    "evacuate while the standby is silent": Scenario(
        protect("a", "c") + off("c") + migrate("a", "b")
    ),
    "evacuate, then boot alone": Scenario(
        migrate("a", "b") + "a.leave" + tell("a", "b") + off("ab") + boot("b")
    ),
    "recover, then fail back": Scenario(RECOVERED + migrate("b", "a")),
    "unfence after an unseen recovery": Scenario(RECOVERED + off("b") + recover("a")),
    "the source is declared dead": Scenario(PREPARED + off("a") + "b.give_up" + recover("b")),
    "remove the standby, then boot alone": Scenario(
        PROTECTED + "b.destroy" + evict("a") + off("a") + boot("a")
    ),
    # Operations that consist of the same actions
    "resolve a conflict": Scenario(
        PROTECTED
        + recover("b")
        + tell("b", "a")
        + "a.ask_members a.take_over a.drop_permit a.ask_seats"
        + tell("a", "b")
        + "b.stop b.drop_permit b.agree a.regain",
        lies=True,
    ),
    "a cold migration": Scenario("a.stop" + PREPARED + "a.commit" + take("b")),
    "a VM that did not boot returns": Scenario(
        PREPARED + commit("a") + "b.take" + prepare("b", "a") + "b.commit" + take("a")
    ),
    "post-copy or virsh migrate": Scenario(
        PREPARED + "a.drop_permit b.admit a.libvirt_moves b.adopt" + off("b") + boot("b", "a")
    ),
    "a reservation that was never granted yields to a poll": Scenario(
        PROTECTED + "b.reserve" + off("a") + "a.ask_seats b.give_up b.agree a.regain a.start"
    ),
    "repeat a handover after a power cut before the commit": Scenario(
        PREPARED + off("a") + "b.give_up" + boot("a", "b") + migrate("a", "b")
    ),
    "repeat a handover after a power cut before the take": Scenario(
        PREPARED + commit("a") + off("ab") + boot("a", "b") + migrate("a", "b")
    ),
    # Hosts that join unseen
    "an unprotected VM moves to a host that a silent member does not know": Scenario(
        off("c") + "a.meet" + migrate("a", "b"), strangers="ab cb"
    ),
    "a protected VM moves to a new host once the standby knows it": Scenario(
        PROTECTED + "a.meet b.meet" + migrate("a", "c"), strangers="ac bc"
    ),
    "recover under a borrowed seat, then boot": Scenario(
        PROTECTED
        + off("a")
        + lend("b", "c")
        + recover("c", "b")
        + tell("c", "a")
        + off("c")
        + boot("c", "ab")
    ),
    # Conversion
    "a confirmed owner converts and restarts the guest": Scenario(
        "a.convert a.stop a.start", released=True
    ),
    "a witness recovers from an unconverted owner": Scenario(
        off("a") + "b.convert" + recover("b"), released=True
    ),
    "the owner boots before and after the conversion": Scenario(
        off("a")
        + "a.old_ask b.old_agree a.regain a.start a.convert"
        + off("a")
        + "b.convert"
        + boot("a", "b"),
        released=True,
    ),
    "a converted standby borrows a seat": Scenario(
        off("a") + "b.convert c.convert" + lend("b", "c") + recover("c", "b"), released=True
    ),
}
