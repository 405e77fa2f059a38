//! Joining, removing and reloading.
