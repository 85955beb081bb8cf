//! How much a test does. `cargo xtask test --long` asks for further seeds, rounds and sizes.

/// Returns `long` if `SHOAL_LONG` is 1, and `short` otherwise.
pub fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("SHOAL_LONG").is_some_and(|value| value == "1") { long } else { short }
}
