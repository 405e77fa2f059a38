//! No VM runs in two places, and no host says that one does.

use lifeboat_protocol::{
    VmId,
    codes::Code,
    output::{Notice, NoticeKind},
};

use super::{Check, World};

impl World {
    pub(crate) fn check_runs_twice(&mut self, vm: VmId) {
        let places = self.places(vm);
        let executes = |host: usize| self.hosts[host].hypervisor.guests[&vm].executes();
        let running = places.iter().filter(|(host, _)| executes(*host)).count();
        if running > 1 {
            let what = format!("{} is at {places:?}", self.vms[&vm].spec.name);
            self.checks.object(Check::RunsTwice, self.now, what);
        }
    }

    /// A real duplicate has ended the run already, so this alarm is false. It tells the operator to destroy a guest.
    pub(crate) fn check_duplicate_alarm(&mut self, host: usize, notice: &Notice) {
        if notice.kind == NoticeKind::Alarm && Code::of(&notice.text) == Some(Code::VmDuplicate) {
            let what = format!("false alarm on {}: {}", self.hosts[host].name, notice.text);
            self.checks.object(Check::RunsTwice, self.now, what);
        }
    }
}
