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

mod blocker;
mod handover;
mod status;
mod transfer;

pub(crate) use self::{blocker::Blocker, handover::Handover, status::Status, transfer::Transfer};
