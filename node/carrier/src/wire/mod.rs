//! What carriers say to each other inside TLS: first a greeting, then frames.

mod frame;
mod greeting;

pub(crate) use frame::{
    Form, Frame, Header, Kind, MAX_BLOCK, MAX_CHANNEL_NAME, USUAL_BLOCK, checked_frame,
    control_frame, sequenced_frame, stamp, wire_length,
};
pub(crate) use greeting::{
    Answer, FIRST_VERSION, Features, Hello, LaneKey, MAX_STREAMS, Refusal, VERSION,
    read_confirmation, read_message, write_confirmation, write_message,
};
