//! The messages for operators. Components choose a variant and fill in its fields; the wording is here.
//!
//! A variant with a [code](crate::codes) in brackets is a problem, and its text ends with that code.

macro_rules! texts {
    ($name:ident<$life:lifetime>: $(
        $variant:ident $({ $($field:ident: $type:ty),+ })? $([$code:ident])? => $text:literal,
    )+) => {
        #[derive(Debug, Clone, Copy)]
        pub(crate) enum $name<$life> {
            $($variant $({ $($field: $type),+ })?,)+
        }

        impl $name<'_> {
            pub(crate) fn text(self) -> alloc::string::String {
                match self {
                    $(Self::$variant $({ $($field),+ })? => {
                        $(crate::codes::Code::$code.tag)?(alloc::format!($text))
                    })+
                }
            }
        }
    };
}

/// Texts without fields. They can be the fields of other texts.
macro_rules! phrases {
    ($(#[$doc:meta])+ $name:ident: $($variant:ident => $text:literal,)+) => {
        $(#[$doc])+
        #[derive(Debug, Clone, Copy)]
        pub(crate) enum $name {
            $($variant,)+
        }

        impl $name {
            pub(crate) const fn text(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }

        impl core::fmt::Display for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.write_str(self.text())
            }
        }

        impl From<$name> for alloc::string::String {
            fn from(phrase: $name) -> Self {
                phrase.text().into()
            }
        }
    };
}

mod blocker;
mod handover;
mod invalid;
pub(crate) mod list;
mod status;
mod transfer;

pub(crate) use self::{
    blocker::{Blocker, Refusal},
    handover::{Handover, HeldCopy, Virsh},
    invalid::{Invalid, Rejection, Rule},
    status::{Change, Fault, Status},
    transfer::{Cause, NextStep, StallPhase, Transfer},
};
