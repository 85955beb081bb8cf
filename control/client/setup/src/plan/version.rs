//! Versions, as the binary and the packages spell them.
use crate::Problem;
use std::{cmp::Ordering, fmt};

/// Digits of a commit time in seconds since 1970.
const TIME_DIGITS: usize = 10;

/// `0.5.0-dev+1a2b3c4d` in the binary, `0.5.0~dev.1700000000+1a2b3c4d` in a package, or the latter
/// with only dots in a release's file name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Version {
    text: String,
    pub(crate) release: [u64; 3],
    stage: Stage,
    time: Option<u64>,
    commit: Option<String>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Stage {
    Preview { name: String, number: Option<u64> },
    Released,
}

impl Version {
    pub(crate) fn parse(text: &str) -> Option<Version> {
        let mut halves = text.split('+');
        let mut words = halves.next()?.split(['.', '-', '~']).peekable();
        let mut release = [0_u64; 3];
        for number in &mut release {
            *number = words.next()?.parse().ok()?;
        }
        let mut stage = Stage::Released;
        if let Some(name) = words.next() {
            let number = words.next_if(|word| word.len() < TIME_DIGITS);
            let number = number.and_then(|word| word.parse().ok());
            stage = Stage::Preview { name: name.to_owned(), number };
        }
        let time = words.next().and_then(|word| word.parse().ok());
        let commit = halves.next().or_else(|| words.next()).map(str::to_owned);
        Some(Version { text: text.to_owned(), release, stage, time, commit })
    }

    /// Two builds of one preview compare as equal unless both have a time.
    pub(crate) fn compare(&self, other: &Version) -> Ordering {
        let times = self.time.zip(other.time);
        let by_time = times.map_or(Ordering::Equal, |(own, other)| own.cmp(&other));
        self.release.cmp(&other.release).then(self.stage.cmp(&other.stage)).then(by_time)
    }

    pub(crate) fn is_same_build(&self, other: &Version) -> bool {
        let commits = self.commit.as_ref().zip(other.commit.as_ref());
        self.compare(other).is_eq() && commits.is_none_or(|(own, other)| own == other)
    }

    /// Only successive releases can share a cluster.
    pub(crate) fn check_compatible(&self, others: &[Version]) -> Result<(), Problem> {
        for other in others {
            let [old_major, old_minor, _] = self.release.min(other.release);
            let [new_major, new_minor, _] = self.release.max(other.release);
            let is_successive = match new_major - old_major {
                0 => new_minor - old_minor <= 1,
                1 => new_minor == 0,
                _ => false,
            };
            if !is_successive {
                return Err(Problem::Incompatible {
                    own: self.to_string(),
                    other: other.to_string(),
                });
            }
        }
        Ok(())
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
