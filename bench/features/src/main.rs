//! Gives a partial build the features of the whole workspace.
//!
//! Cargo resolves features for the selected packages only, so each `cargo test -p` would compile its own copy of the dependencies.
//! This package's dev-dependencies enable every feature that a test needs. It has no library and no tests, so selecting it adds no work.

fn main() {}
