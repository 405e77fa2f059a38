//! Every result and every error of the control socket as one type each.

use std::{collections::BTreeMap, fmt::Display};

use serde_json::{Value, to_value};

use crate::{
    at_risk, checks, diagnosis, estimates, membership, operations, owners, peer_data::FullStatus,
    points, policy, problem::Problem, replicas, savings::FullReport, settings, steering, survival,
};

/// Why a request was not carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// The request itself is at fault.
    Wrong(Problem),
    NotNow(Problem),
}

impl Refusal {
    /// [`Self::Wrong`] without a code of its own.
    pub fn wrong(text: impl Display) -> Self {
        Self::Wrong(Problem::other(text))
    }

    /// [`Self::NotNow`] without a code of its own.
    pub fn not_now(text: impl Display) -> Self {
        Self::NotNow(Problem::other(text))
    }
}

macro_rules! answers {
    ($($variant:ident($type:ty),)+) => {
        pub enum Answer {
            Status(Box<FullStatus>),
            /// With the selections of the partial evacuations, by id.
            Report(Box<FullReport>, BTreeMap<String, String>),
            $($variant(Box<$type>),)+
        }

        impl Answer {
            /// As all releases send it.
            pub fn to_json(&self) -> serde_json::Result<Value> {
                Ok(match self {
                    Self::Status(it) => steering::mark_partial(to_value(it)?, &it.peers.selections),
                    Self::Report(it, partial) => steering::mark_partial(to_value(it)?, partial),
                    $(Self::$variant(it) => to_value(it)?,)+
                })
            }
        }

        $(impl From<$type> for Answer {
            fn from(answer: $type) -> Self {
                Self::$variant(Box::new(answer))
            }
        })+
    };
}

answers! {
    Vms(Vec<crate::VmInfo>),
    Names(Vec<String>),

    Plan(checks::CheckedPlan),
    Diagnosis(diagnosis::Diagnosis),
    LinkMeasurement(checks::LinkMeasurement),
    Escapes(survival::Escapes),
    Survival(survival::Survival),
    Described(crate::present::Described),
    Whereabouts(crate::steering::Whereabouts),
    EvacuationTimes(Vec<estimates::EvacuationTime>),
    Policies(policy::PolicyAnswer),

    Started(crate::Started),
    Cancelled(Vec<crate::Cancelled>),
    Adjusted(steering::Adjusted),
    Declaring(steering::Declaring),
    Declared(crate::Declared),
    Restore(steering::Restore),
    WayBack(steering::WayBack),
    Moved(Vec<crate::MovedInfo>),
    AtRisk(at_risk::AtRisk),
    FailedRestarts(Vec<steering::FailedRestart>),

    Invitation(membership::Invitation),
    Removal(membership::Removal),
    Settings(settings::Settings),

    Replicas(replicas::Replicas),
    Changed(replicas::Changed),
    Recoveries(replicas::Recoveries),
    Points(points::Points),
    Exported(points::Exported),
    Tests(points::Tests),
    Screen(Option<points::Screen>),
    LastScreen(Option<operations::LastScreen>),
    Services(Vec<points::ServiceInfo>),
    Operations(Vec<operations::OperationInfo>),
    Operation(operations::OperationReport),

    Owners(owners::Owners),
    Prepared(owners::Prepared),
    Failovers(crate::failover::Failovers),
    Kept(crate::kept::Kept),
    Removed(crate::kept::Removed),
    VmNames(Vec<owners::VmName>),
    Permit(owners::Permit),
    Unfencing(owners::Unfencing),
    Unfenced(owners::Unfenced),
    Resolving(owners::Resolving),
    Resolved(owners::Resolved),
}
