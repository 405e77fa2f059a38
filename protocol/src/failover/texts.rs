//! The wording of what prevents a failover.

use core::fmt;

use super::{Evidence, Obstacle};

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Paused => f.write_str("failover is paused; run `lifeboat failover resume`"),
            Self::NoArbiter => {
                f.write_str("the cluster has no arbiter; add one with `lifeboat arbiter join`")
            }
            Self::ArbiterSilent => {
                f.write_str("the arbiter does not answer; start it, or repair the link to it")
            }
            Self::NoPromise(host) => write!(
                f,
                "{host} has not confirmed that it runs the VM only under a lease; for that it must run, have a \
                 watchdog, and reach the arbiter and the recovering host"
            ),
            Self::Alive(host) => {
                write!(f, "{host} is unreachable, but still renews its lease; start its daemon, or restore the link to it")
            }
            Self::Waiting(host) => write!(f, "the lease of {host} has not ended yet"),
            Self::NoEvidence(host) => {
                write!(f, "no fence agent has confirmed that {host} is off")
            }
            Self::DataTooOld(loss) => {
                write!(f, "up to {} s of data could be lost, which is over its limit", loss.as_secs() + 1)
            }
            Self::Missed => f.write_str(
                "the arbiter knows that another host has taken it over, so the data here may be outdated",
            ),
            Self::Removed(host) => {
                write!(f, "{host} was removed from the cluster, and may still have it")
            }
            Self::Reached(host) => {
                write!(f, "{host} is unreachable, but another host still reaches it; restore the link to it")
            }
            Self::NotPlanned => f.write_str("its recovery has not been planned yet"),
            Self::Refused(why) | Self::ArbiterRefuses(why) => f.write_str(why),
            Self::Elsewhere(host) => {
                write!(f, "{host} would recover it, and has not confirmed that it can")
            }
            Self::NotReady(host) => write!(
                f,
                "libvirt or state_dir does not work on {host}; see `lifeboat status` there"
            ),
            Self::NoLease(host) => write!(
                f,
                "{host} has no lease from the arbiter, and needs one to recover it; see `lifeboat status` there"
            ),
            Self::Unleased(host) => write!(
                f,
                "{host} needs a lease of its own to recover it, and reaches neither the arbiter nor the other host \
                 that grants one; restore its link to either"
            ),
            Self::NoAgent(host) => write!(
                f,
                "no host of its site has a fence agent that could confirm that {host} is off; check the [[fence]] \
                 entries with `lifeboat doctor`, and that the daemon on {host} runs"
            ),
        }
    }
}

impl Evidence {
    /// What it says of a host.
    pub fn text(self) -> &'static str {
        match self {
            Self::PoweredOff => "a fence agent has confirmed that it is off",
            Self::LeaseEnded => "its lease has ended",
        }
    }
}
