//! Control requests that change the member list.
