//! Gives a build of one crate the features of a build of the whole workspace. It has no code and
//! runs no tasks.
//!
//! Cargo chooses the features of dependencies by the selected packages, and builds a dependency again
//! for each set of features, with all that uses it. xtask selects this package beside those that it
//! needs, but none of its targets. So the demo, one crate's tests and all tests share one build of the
//! dependencies. `cargo xtask test` checks that this package lacks no feature.

fn main() {}
