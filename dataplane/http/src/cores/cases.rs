//! The cases of property tests.
use proptest::{prelude::ProptestConfig, test_runner::RngSeed};

/// `PROPTEST_RNG_SEED` and `PROPTEST_CASES` choose other cases.
pub(super) fn config(times_the_usual: u32) -> ProptestConfig {
    let mut config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config.cases *= times_the_usual;
    config
}
