//! Makes `cargo run` and `cargo test` build the dependencies with the same features.
//!
//! Cargo compiles a crate again, with everything that depends on it, if a test enables one more of its features.
//! This crate has no code. It is a default member of the workspace, so the features in its manifest apply to every
//! command that selects no package. `cargo install` and `-p quorate-cli` build the binary without them.
//!
//! `.ci/run dependencies` names any feature that is missing here.
