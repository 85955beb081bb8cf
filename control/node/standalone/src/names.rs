//! Names of containers: their grammar, and random ones for containers without a name. Pure but for
//! the random numbers.

use crate::error::{StandaloneError, invalid};

const ADJECTIVES: [&str; 64] = [
    "able", "agile", "amber", "ample", "apt", "bold", "brave", "bright", "brisk", "calm", "clear",
    "clever", "cosy", "crisp", "curious", "deft", "eager", "early", "easy", "exact", "fair",
    "famous", "fine", "fresh", "gentle", "glad", "golden", "grand", "green", "happy", "hardy",
    "honest", "humble", "jolly", "keen", "kind", "lively", "loyal", "lucid", "lucky", "merry",
    "mild", "modest", "neat", "noble", "patient", "placid", "polite", "prompt", "proud", "quick",
    "quiet", "ready", "serene", "silver", "smart", "snug", "steady", "sunny", "swift", "tidy",
    "vivid", "warm", "wise",
];

/// Surnames of scientists and engineers.
const SURNAMES: [&str; 64] = [
    "abel",
    "ampere",
    "archimedes",
    "avogadro",
    "banach",
    "bernoulli",
    "bohr",
    "boole",
    "cantor",
    "cauchy",
    "celsius",
    "copernicus",
    "coulomb",
    "curie",
    "darwin",
    "descartes",
    "dijkstra",
    "dirac",
    "erdos",
    "euclid",
    "euler",
    "faraday",
    "fermat",
    "fermi",
    "fourier",
    "franklin",
    "galilei",
    "galois",
    "gauss",
    "germain",
    "goedel",
    "hamilton",
    "hertz",
    "hilbert",
    "hopper",
    "huygens",
    "joule",
    "kelvin",
    "kepler",
    "lagrange",
    "laplace",
    "leibniz",
    "linnaeus",
    "lovelace",
    "maxwell",
    "meitner",
    "mendel",
    "newton",
    "noether",
    "ohm",
    "pascal",
    "pasteur",
    "planck",
    "poincare",
    "ptolemy",
    "riemann",
    "shannon",
    "tesla",
    "thales",
    "turing",
    "venn",
    "volta",
    "watt",
    "wiles",
];

/// How many random names are tried before the short id is used. All but the first have a digit at
/// the end (Docker's rule).
pub(crate) const ATTEMPTS: u32 = 6;

/// A random name: `calm_noether`, and `calm_noether7` from the second attempt on.
pub(crate) fn random(attempt: u32) -> String {
    let adjective = ADJECTIVES[rand::random_range(0..ADJECTIVES.len())];
    let surname = SURNAMES[rand::random_range(0..SURNAMES.len())];
    match attempt {
        0 => format!("{adjective}_{surname}"),
        _ => format!("{adjective}_{surname}{}", rand::random_range(0..10)),
    }
}

/// Checks a name that a client gave, and removes the leading slash.
pub(crate) fn check(name: &str) -> Result<&str, StandaloneError> {
    let plain = name.strip_prefix('/').unwrap_or(name);
    let inner = |b: u8| b.is_ascii_alphanumeric() || b"_.-".contains(&b);
    let first = plain.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric());
    if plain.len() < 2 || !first || !plain.bytes().all(inner) {
        return invalid(format!(
            "Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
        ));
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dockers_with_or_without_a_slash() {
        for (name, plain) in [("web", "web"), ("/web-1.a_b", "web-1.a_b"), ("0a", "0a")] {
            assert_eq!(check(name).unwrap(), plain);
        }
        for name in ["", "/", "a", "-web", "_web", "a b", "a/b", "//web", "wéb"] {
            let error = check(name).unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("Invalid container name ({name}), only")),
                "{error}"
            );
        }
    }

    #[test]
    fn random_names_are_valid_and_no_word_is_twice_in_a_list() {
        for attempt in 0..ATTEMPTS {
            let name = random(attempt);
            assert_eq!(check(&name).unwrap(), name);
            assert_eq!(name.ends_with(|c: char| c.is_ascii_digit()), attempt > 0, "{name}");
        }
        for list in [ADJECTIVES, SURNAMES] {
            assert!(list.windows(2).all(|pair| pair[0] < pair[1]), "sorted, and each once");
        }
    }
}
