//! Permission bits of secrets, configs and file systems in memory.

use super::{Remarks, unused::find, values::integer};
use serde_json::Value;

/// A text is octal, as in Compose. In a number, YAML has already read `0440` and `0o440` as octal.
pub(super) fn read(given: &Value) -> Result<i64, String> {
    let bits = match given.as_str().map(str::trim) {
        None => integer(given).ok(),
        Some(text) if text.starts_with('0') => octal(text.trim_start_matches("0o")),
        // Docker's client reads "256" as 0400. In octal it would let everybody read.
        Some(text) => {
            let readings = [octal(text), text.parse().ok().filter(|bits| *bits <= 0o1777)];
            readings.into_iter().flatten().find(is_usual).or(readings[0])
        }
    };
    let bits = bits.filter(|bits| (0..=0o7777).contains(bits));
    bits.ok_or_else(|| format!("{given} is not a mode such as 0440"))
}

/// Warns of numbers such as 440, which lack their 0.
pub(super) fn check(file: &mut Value, remarks: &mut Remarks) {
    for place in ["secrets.*", "configs.*", "volumes.*.tmpfs"] {
        for (path, entry) in find(file, &format!("services.*.{place}")) {
            if let Some(bits) = entry["mode"].as_i64().filter(|bits| !is_usual(bits))
                && octal(&bits.to_string()).is_some_and(|meant| is_usual(&meant))
            {
                remarks.warnings.push(format!(
                    "{path}mode: the decimal number {bits} is the mode 0{bits:o}; did you mean 0{bits}?"
                ));
            }
        }
    }
}

fn octal(text: &str) -> Option<i64> {
    i64::from_str_radix(text, 8).ok()
}

/// The owner reads, nobody may do more than the owner, and whoever writes also reads.
fn is_usual(bits: &i64) -> bool {
    let [owner, group, others] = [6, 3, 0].map(|shift| (bits >> shift) & 7);
    owner >= 4 && [group, others].iter().all(|class| class & !owner == 0 && class & 6 != 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usual_mode_is_read_from_its_octal_digits() {
        for bits in (0..=0o7777).filter(is_usual) {
            for text in [format!("{bits:o}"), format!("0{bits:o}"), format!("0o{bits:o}")] {
                assert_eq!(read(&text.into()), Ok(bits));
            }
        }
        assert_eq!(read(&"256".into()), Ok(0o400));
        for wrong in ["", "rw", "0448", "-1", "77777"] {
            assert!(read(&wrong.into()).is_err(), "{wrong}");
        }
    }
}
