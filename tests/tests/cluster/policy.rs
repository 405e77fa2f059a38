//! `lifeboat policy`.
