//! Every request of the control socket as one type, and the access that each needs.

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    Request,
    answer::Refusal,
    checks::CheckRequest,
    estimates::EstimateRequest,
    failover::FailoverRequest,
    kept::KeptRequest,
    membership::MembershipRequest,
    operations::OperationRequest,
    owners::OwnerRequest,
    points::PointRequest,
    policy::PolicyRequest,
    present::PresentRequest,
    problem::Problem,
    replicas::ReplicaRequest,
    steering::{Choices, SteeringRequest},
    survival::SurvivalRequest,
    variants::has_op,
};

/// A request, by the part of the daemon that answers it.
#[derive(Debug)]
pub enum Command {
    Evacuations(Request, Choices),
    Checks(CheckRequest, Choices),
    Steering(SteeringRequest),
    Policy(PolicyRequest),
    Estimates(EstimateRequest),
    Survival(SurvivalRequest),
    Present(PresentRequest),
    Membership(MembershipRequest),
    Standby(StandbyRequest),
}

#[derive(Debug)]
pub enum StandbyRequest {
    Replicas(ReplicaRequest),
    Points(PointRequest),
    Owners(OwnerRequest),
    Operations(OperationRequest),
    Failover(FailoverRequest),
    Kept(KeptRequest),
}

/// Who may give a command, and whether it is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Anybody who can connect. It is not recorded.
    Query,
    /// libvirt's hook, which is no operator. It is recorded only if it is denied, since a definition may have secrets.
    Hook,
    /// The check before a question needs the access that its command does. It is recorded only if it is denied.
    Check { needs_key: bool },
    /// It is always recorded. `needs_key`: it needs an operator's key, where the host lists any.
    Change { needs_key: bool },
}

const CHANGE: Access = Access::Change { needs_key: false };
const BY_OPERATOR: Access = Access::Change { needs_key: true };

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum Policy {
    Policy(PolicyRequest),
}

impl Command {
    /// Converts a request of any release.
    pub fn from_json(mut json: Value) -> Result<Self, Refusal> {
        let op = &json["op"].as_str().unwrap_or_default().to_owned();
        let choices =
            Choices::taken_from(&mut json).map_err(|why| Refusal::NotNow(invalid(why)))?;
        // Which kind of refusal an invalid request gets decides the exit code of released commands.
        let (wrong, failed) = (Refusal::Wrong, Refusal::NotNow);
        Ok(match () {
            () if has_op::<CheckRequest>(op) => Self::Checks(decode(json, failed)?, choices),
            () if has_op::<SteeringRequest>(op) => Self::Steering(decode(json, failed)?),
            () if has_op::<EstimateRequest>(op) => Self::Estimates(decode(json, failed)?),
            () if has_op::<SurvivalRequest>(op) => Self::Survival(decode(json, failed)?),
            () if has_op::<PresentRequest>(op) => Self::Present(decode(json, failed)?),
            () if has_op::<MembershipRequest>(op) => Self::Membership(decode(json, wrong)?),
            () if has_op::<Policy>(op) => {
                let Policy::Policy(request) = decode(json, wrong)?;
                Self::Policy(request)
            }
            () if has_op::<ReplicaRequest>(op) => {
                Self::Standby(StandbyRequest::Replicas(decode(json, failed)?))
            }
            () if has_op::<PointRequest>(op) => {
                Self::Standby(StandbyRequest::Points(decode(json, failed)?))
            }
            () if has_op::<OwnerRequest>(op) => {
                Self::Standby(StandbyRequest::Owners(decode(json, failed)?))
            }
            () if has_op::<OperationRequest>(op) => {
                Self::Standby(StandbyRequest::Operations(decode(json, failed)?))
            }
            () if has_op::<KeptRequest>(op) => {
                Self::Standby(StandbyRequest::Kept(decode(json, failed)?))
            }
            () if has_op::<FailoverRequest>(op) => {
                Self::Standby(StandbyRequest::Failover(decode(json, failed)?))
            }
            () => {
                let has_fields = json.as_object().is_some_and(|it| it.len() > 1);
                match decode(json, failed)? {
                    // serde does not look at the fields of a variant that has none.
                    Request::Status | Request::Vms if has_fields => {
                        return Err(failed(invalid("it takes no field beside `op`")));
                    }
                    request => Self::Evacuations(request, choices),
                }
            }
        })
    }

    /// What is not named here as something else is a change.
    pub fn access(&self) -> Access {
        use SteeringRequest::*;
        match self {
            Self::Evacuations(
                Request::Status
                | Request::Vms
                | Request::Plan(_)
                | Request::Events { .. }
                | Request::Report { .. },
                _,
            )
            | Self::Checks(
                CheckRequest::FullPlan(_) | CheckRequest::Doctor(_) | CheckRequest::Escapes(_),
                _,
            )
            | Self::Steering(
                Restore { dry_run: true, .. }
                | RestoreAll { dry_run: true, .. }
                | RestoreAway { dry_run: true }
                | Whereabouts {}
                | WayBack { .. }
                | StaleDefinitions { .. }
                | Unconcluded { .. }
                | DisksAtRisk { .. }
                | FailedRestarts { .. }
                | HostsWithoutSurvives {},
            )
            | Self::Estimates(_)
            | Self::Present(_)
            | Self::Survival(_) => Access::Query,
            Self::Steering(CheckDeclareDead { .. }) => Access::Check { needs_key: false },
            Self::Policy(request) if request.change.is_empty() => Access::Query,
            Self::Membership(request) => membership_access(request),
            Self::Standby(request) => request.access(),
            _ => CHANGE,
        }
    }
}

fn membership_access(request: &MembershipRequest) -> Access {
    use MembershipRequest::*;
    match request {
        PlanRemoval { .. } | Unconfirmed | Settings | ChangeSettings { dry_run: true, .. } => {
            Access::Query
        }
        Invite { .. } | Remove { .. } | Approve | ChangeSettings { .. } => BY_OPERATOR,
    }
}

impl StandbyRequest {
    fn access(&self) -> Access {
        match self {
            Self::Replicas(ReplicaRequest::Recover(it) | ReplicaRequest::RecoverPoint(it)) => {
                match (it.source_is_off, it.for_question) {
                    (true, _) => BY_OPERATOR,
                    (false, true) => Access::Check { needs_key: true },
                    (false, false) => Access::Query,
                }
            }
            Self::Replicas(
                ReplicaRequest::Replicas { .. } | ReplicaRequest::RecoveryForecast(_),
            )
            | Self::Failover(_)
            | Self::Kept(KeptRequest::KeptDisks {})
            | Self::Points(PointRequest::Points { .. } | PointRequest::Services {})
            | Self::Owners(OwnerRequest::Owners {} | OwnerRequest::Names {})
            | Self::Operations(
                OperationRequest::Operations {}
                | OperationRequest::Operation { .. }
                | OperationRequest::LastScreen { .. },
            ) => Access::Query,
            Self::Owners(OwnerRequest::Permit { .. } | OwnerRequest::HostShutdown {}) => {
                Access::Hook
            }
            Self::Owners(OwnerRequest::CheckUnfence { .. }) => Access::Check { needs_key: false },
            Self::Owners(OwnerRequest::CheckResolve { .. }) => Access::Check { needs_key: true },
            Self::Owners(OwnerRequest::Resolve { .. })
            | Self::Kept(KeptRequest::RemoveKeptDisks { .. })
            | Self::Operations(OperationRequest::ResumeOperation { .. }) => BY_OPERATOR,
            _ => CHANGE,
        }
    }
}

fn decode<R: DeserializeOwned>(json: Value, refusal: fn(Problem) -> Refusal) -> Result<R, Refusal> {
    serde_json::from_value(json).map_err(|why| refusal(invalid(why)))
}

fn invalid(why: impl std::fmt::Display) -> Problem {
    Problem::other(format!("invalid request: {why}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::compat::is_unknown_op;

    #[test]
    fn each_request_needs_the_access_for_what_it_does() {
        let check = |json: Value, access| {
            assert_eq!(Command::from_json(json.clone()).unwrap().access(), access, "{json}");
        };
        check(json!({"op": "status"}), Access::Query);
        check(json!({"op": "plan", "from": [], "to": [], "restart": "never"}), Access::Query);
        check(json!({"op": "evacuate", "from": [], "to": [], "select": {}}), CHANGE);
        check(json!({"op": "restore", "dry_run": true}), Access::Query);
        check(json!({"op": "restore"}), CHANGE);
        check(json!({"op": "restore_away", "dry_run": false}), CHANGE);
        check(json!({"op": "present"}), Access::Query);
        check(json!({"op": "last_screen", "vm": ""}), Access::Query);
        check(json!({"op": "policy", "vms": ["db"]}), Access::Query);
        check(json!({"op": "policy", "vms": ["db"], "change": {"priority": 1}}), CHANGE);
        check(json!({"op": "plan-removal", "host": "a1", "force": false}), Access::Query);
        check(json!({"op": "change-settings", "values": {}}), BY_OPERATOR);
        check(json!({"op": "recover"}), Access::Query);
        check(json!({"op": "recover", "for_question": true}), Access::Check { needs_key: true });
        check(json!({"op": "recover_point", "source_is_off": true}), BY_OPERATOR);
        check(json!({"op": "kept_disks"}), Access::Query);
        check(json!({"op": "remove_kept_disks", "files": []}), BY_OPERATOR);
        check(json!({"op": "unfence", "vms": []}), CHANGE);
        check(json!({"op": "permit", "vm": "", "incoming": true, "definition": ""}), Access::Hook);
        check(json!({"op": "resume_operation", "id": "r"}), BY_OPERATOR);
    }

    #[test]
    fn an_invalid_request_is_told_apart_from_an_unknown_one() {
        let refusal = |json| match Command::from_json(json).unwrap_err() {
            Refusal::Wrong(why) => (true, is_unknown_op(&why)),
            Refusal::NotNow(why) => (false, is_unknown_op(&why)),
        };
        assert_eq!(refusal(json!({"op": "teleport"})), (false, true));
        assert_eq!(refusal(json!({"op": "invite"})), (true, false));
        for json in [
            json!(7),
            json!({"op": "status", "x": 1}),
            json!({"op": "vms", "x": 1}),
            json!({"op": "events", "follow": true, "x": 1}),
            json!({"op": "evacuate", "from": ["a"], "to": ["b"], "x": 1}),
            json!({"op": "export"}),
        ] {
            assert_eq!(refusal(json.clone()), (false, false), "{json}");
        }
    }
}
