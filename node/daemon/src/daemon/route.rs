//! Hands each command of the control socket to the part of the daemon that answers it.

use super::{Daemon, answer::Handler, reply};
use crate::{
    api::{
        self,
        command::{Command, StandbyRequest},
        compat,
        owners::OwnerRequest,
    },
    control::Request,
    drivers::clock,
    problem::Problem,
};

impl Daemon {
    pub(super) fn answer(&mut self, mut request: Request, may_change: bool) {
        let client = self.checks.client();
        let admitted =
            self.commands.admit(&mut request, may_change, &self.node, &client, &mut self.events);
        let (responder, (command, caller)) = match admitted {
            Ok(admitted) => (request.responder, admitted),
            Err(refusal) => return reply::send(request.responder, Err(refusal)),
        };
        let reply = match command {
            Command::Evacuations(api::Request::Events { follow }, _) => {
                return self.events.stream(responder, follow);
            }
            Command::Evacuations(request, choices) => self.handler().answer(request, choices),
            Command::Checks(request, choices) => {
                self.handler().check(request, choices, responder.departure())
            }
            Command::Steering(request) => self.handler().steer(request),
            Command::Policy(request) => self.checks.answer_policy(&self.node, request),
            Command::Estimates(request) => self.estimates.answer(request, &self.node, &self.config),
            Command::Survival(request) => self.services.answer_survival(request),
            Command::Present(request) => self.services.answer_present(request),
            Command::Membership(request) => {
                self.membership.answer(request, caller, &self.node, &self.config)
            }
            Command::Standby(StandbyRequest::Owners(OwnerRequest::HostShutdown {})) => {
                self.answer_host_shutdown()
            }
            Command::Standby(request) => {
                self.standby.answer(&self.node, &self.membership, request, caller.operator)
            }
        };
        reply::send(responder, reply);
    }

    fn handler(&mut self) -> Handler<'_> {
        let stuck = self.node.stuck_view(clock::now()).into_iter();
        let stuck = Vec::from_iter(stuck.map(|(_, text)| compat::problem(&text).legible()));
        let unreadable = Vec::from_iter(self.unreadable.borrow().iter().map(Problem::from));
        Handler {
            node: &mut self.node,
            checks: &mut self.checks,
            config: &self.config,
            rejected_keys: self.membership.rejected_keys(&self.config),
            former: self.membership.former(),
            transport: &self.transport,
            journal: &self.journal,
            hypervisor: &self.hypervisor,
            carrier: &self.carrier,
            problems: [
                self.membership.problems(),
                &self.services.problems(),
                &self.standby.problems(),
                &unreadable,
                &stuck,
            ]
            .concat(),
        }
    }
}
