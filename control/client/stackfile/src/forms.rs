//! Values that are written alike in stack files and in flags.

mod capability;
mod shell;

pub use capability::capabilities;
pub use shell::words;

use crate::FormError;

/// Parses a number of bytes with an optional binary unit: `64m`, `1.5GB`.
pub fn parse_size(text: &str) -> Result<i64, FormError> {
    let bad = || FormError::Size(text.to_owned());
    let bytes = shoal_common::parse_size(text.trim(), 1024.0).ok_or_else(bad)?;
    Ok(bytes.try_into().unwrap_or(i64::MAX))
}

/// Parses a number of CPUs. The result is in 10⁻⁹ CPUs: `1.5`, `1/2`.
pub fn parse_cpus(text: &str) -> Result<i64, FormError> {
    let bad = || FormError::Cpus(text.to_owned());
    let (number_text, divisor) = text.split_once('/').unwrap_or((text, "1"));
    let number = |text: &str| text.parse::<f64>().map_err(|_| bad());
    let value = number(number_text)? / number(divisor)?;
    if !(0.0..1e6).contains(&value) {
        return Err(bad());
    }
    Ok((value * 1e9).round() as i64)
}

/// The lines `KEY=value` or `KEY` in the text of `file`, to the letter. `#` begins a comment.
pub fn lines_of(text: &str, file: &str) -> Result<Vec<String>, FormError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut lines = Vec::new();
    for line in text.lines().map(str::trim_start) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let name = line.split('=').next().unwrap_or_default();
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(FormError::VariableName { file: file.to_owned(), name: name.to_owned() });
        }
        lines.push(line.to_owned());
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_cpus_may_have_fractions() {
        assert_eq!((parse_size(" .5  KiB "), parse_size("0")), (Ok(512), Ok(0)));
        assert_eq!(parse_size("64m"), Ok(64 << 20));
        assert_eq!(parse_size("1.5GB"), Ok(3 << 29));
        assert!(parse_size("much").is_err() && parse_size("1x").is_err());
        assert_eq!((parse_cpus("1.5"), parse_cpus("1/2")), (Ok(1_500_000_000), Ok(500_000_000)));
        assert!(["", "x", "1/0", "-1", "1/2/3"].iter().all(|bad| parse_cpus(bad).is_err()));
    }
}
