//! Depends on every third-party crate of the workspace, and has no code.
//!
//! cargo selects the features of a dependency from the packages that it is asked to build, and compiles it again for
//! each selection. Every crate with tests has this one as a dev-dependency, so `cargo test --package` selects the same
//! features as `cargo test --workspace`, and both use one build.
