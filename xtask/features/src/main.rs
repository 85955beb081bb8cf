//! Gives a build of one crate the features of a build of the whole workspace. It has no code and
//! runs no tasks.
//!
//! Cargo chooses the features of dependencies by the selected packages, and builds a dependency again
//! for each set of features, with all that uses it. xtask selects this package beside those that it
//! needs, but none of its targets. So the demo, one crate's tests and all tests share one build of the
//! dependencies. `cargo xtask test` checks that this package lacks no feature.

// Otherwise the check for unused dependencies would name them.
use boringtun as _;
use hickory_resolver as _;
use object as _;
use proptest as _;
use shoal_api as _;
use shoal_cli as _;
use shoal_manager as _;
use shoal_raft_tests as _;
use shoal_tests as _;
use snow as _;
use tracing_subscriber as _;
use x25519_dalek as _;

fn main() {}
