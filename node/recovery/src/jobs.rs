//! What a driver does for the state machine, and how it reports the result.

use alloc::{
    collections::BTreeMap,
    string::{String, ToString},
    vec::Vec,
};
use core::fmt::Display;

use lifeboat_protocol::{VmId, codes::Code, ownership::Refusal};

use crate::{Fences, Guarded, Marks, RequestId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId(pub(crate) u64);

/// Jobs run at the same time, and end in any order. A job's value is [`Value::None`] unless it names another.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Job {
    /// Has the libvirt hook refuse exactly these VMs for the rest of this boot.
    PublishFences(Fences),
    /// Value: [`Marks`].
    ListMarks,
    /// Durably has the libvirt hook hold these VMs after a boot.
    StoreGuarded(BTreeMap<VmId, Guarded>),
    /// Removes a mark of [`Marks::wanted`].
    ForgetWanted(VmId),
    /// Removes a mark of [`Marks::released`].
    ForgetReleased(String),
    /// Value: the hypervisor's [`ListedVm`]s.
    ListVms,
    Start(VmId),
    /// Powers the guest off.
    Stop(VmId),
    /// Undefines the VM, and keeps its disks. Value: the file with its definition, if it was defined.
    Retire(VmId),
    /// Gives the VM's protection to its new owner. Value: whether nothing is left to give.
    PassOnProtection(VmId),
    /// Fails unless the VM has its disks. Then tells its guest, by a new generation ID, that it has gone back in time.
    PrepareRollback(VmId),
    /// Value: whether the disks in this request's definition have all that the VM has written on its `owner`.
    CompareDisks {
        request: RequestId,
        vm: VmId,
        owner: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ListedVm {
    pub id: VmId,
    pub name: String,
    pub priority: u8,
    pub is_shut_off: bool,
    /// Whether the hypervisor's driver has yet to clean up after a migration.
    pub is_migrating: bool,
}

/// The result of a job or a request.
pub type Outcome = Result<Value, Failure>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Failure {
    /// [`Code::CommandFailed`] if there is none more specific.
    pub code: Code,
    pub text: String,
    /// Whether the work may have been done all the same, or may still be. Otherwise it was refused.
    pub is_unknown: bool,
}

impl Failure {
    pub fn refused(text: impl Display) -> Self {
        Self { code: Code::CommandFailed, text: text.to_string(), is_unknown: false }
    }

    pub fn unknown(text: impl Display) -> Self {
        Self { is_unknown: true, ..Self::refused(text) }
    }
}

macro_rules! values {
    ($($variant:ident($type:ty),)+) => {
        #[derive(Debug, Clone, PartialEq, Eq, Hash)]
        pub enum Value {
            None,
            $($variant($type),)+
        }

        $(impl From<$type> for Value {
            fn from(value: $type) -> Self {
                Self::$variant(value)
            }
        }

        /// Panics for another kind, since each job and each request has one kind of value.
        impl From<Value> for $type {
            fn from(value: Value) -> Self {
                match value {
                    Value::$variant(it) => it,
                    other => panic!("{other:?} is not {}", stringify!($variant)),
                }
            }
        })+
    };
}

values! {
    Flag(bool),
    Text(Option<String>),
    Marks(Marks),
    Vms(Vec<ListedVm>),
    Permit(Result<(), Refusal>),
}

impl From<()> for Value {
    fn from((): ()) -> Self {
        Self::None
    }
}

impl From<Value> for () {
    fn from(_: Value) {}
}
