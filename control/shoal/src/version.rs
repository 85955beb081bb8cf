//! The program's version. It is that of this crate alone: the other crates are internal, and get it
//! from here. `build.rs` finds the commit.

/// The version with the commit, if that is known: `0.3.0+1a2b3c4d`, or `0.4.0-dev+5e6f7a8b` between
/// releases. It is shown to people and programs; nothing in Shoal decides by it.
pub(crate) const VERSION: &str = env!("SHOAL_VERSION");

/// The first digits of the commit; empty if it is unknown.
pub(crate) fn commit() -> &'static str {
    VERSION.split_once('+').map_or("", |(_, commit)| commit)
}
