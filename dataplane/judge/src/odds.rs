//! Whether a difference between two counts can be chance.

/// How many of some events were bad.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ratio {
    pub(crate) bad: u64,
    pub(crate) all: u64,
}

impl Ratio {
    /// Events that end in a period may have begun before it, so `bad` may exceed `all`.
    pub(crate) fn new(bad: u64, all: u64) -> Ratio {
        Ratio { bad, all: all.max(bad) }
    }

    pub(crate) fn share(self) -> f64 {
        self.bad as f64 / self.all.max(1) as f64
    }

    pub(crate) fn plus(self, other: Ratio) -> Ratio {
        Ratio { bad: self.bad.saturating_add(other.bad), all: self.all.saturating_add(other.all) }
    }

    pub(crate) fn minus(self, other: Ratio) -> Ratio {
        Ratio::new(self.bad.saturating_sub(other.bad), self.all.saturating_sub(other.all))
    }

    /// The probability that exactly these bad events are ours, if we are no different from the
    /// others (Fisher's exact test). The rest of the tail is small where the shares differ widely.
    pub(crate) fn chance_beside(self, others: Ratio) -> f64 {
        let both = self.plus(others);
        (ln_choose(self) + ln_choose(others) - ln_choose(both)).exp()
    }
}

fn ln_choose(ratio: Ratio) -> f64 {
    ln_factorial(ratio.all) - ln_factorial(ratio.bad) - ln_factorial(ratio.all - ratio.bad)
}

/// Stirling's series, which is within 0.3 % from 1 on.
fn ln_factorial(number: u64) -> f64 {
    if number < 2 {
        return 0.0;
    }
    let n = number as f64;
    n * n.ln() - n + (std::f64::consts::TAU * n).ln() / 2.0 + 1.0 / (12.0 * n)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chance_is_that_of_drawing_from_one_urn() {
        let cases = [
            (Ratio::new(3, 3), Ratio::new(0, 64), 1.0 / 47_905.0),
            (Ratio::new(4, 4), Ratio::new(2, 20), 15.0 / 10_626.0),
            (Ratio::new(1, 1), Ratio::new(0, 0), 1.0),
        ];
        for (own, others, exact) in cases {
            assert!((own.chance_beside(others) / exact - 1.0).abs() < 0.01, "{own:?}");
        }
    }
}
