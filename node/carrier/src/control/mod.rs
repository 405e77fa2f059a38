//! The daemon's way to give orders: JSON lines over a UNIX socket.
//!
//! A request is `{"id": 7, "op": "status", ...}`; its reply has the same id and one of `"ok": null`,
//! `"status": {...}` or `"error": "..."`. After `subscribe` lines with an `"event"` come in between. A line is
//! at most 1 MiB; what cannot be understood gets an error (with the id, if there was one), and the connection
//! goes on. Requests may be repeated and connections re-opened at any time: the carrier keeps its state.

mod client;
mod fuzz;
mod line;
mod message;
mod savings;
mod server;

pub use client::{Client, ClientError, Events};
pub(crate) use fuzz::{fuzz_line, fuzz_seeds};
pub(crate) use line::{Line, Lines};
pub use message::{
    AcceptMove, Channel, CloseReason, Compress, Event, GuestState, LimitedBy, LinkStatus,
    MoveState, MoveStatus, OpenMove, PeerStatus, SetMove, SetShare, Status,
};
pub(crate) use savings::Report;
pub use savings::{Savings, Usage};
pub(crate) use server::{listen, serve};
