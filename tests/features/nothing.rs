//! The only target of this package. See its `Cargo.toml`.

fn main() {}
