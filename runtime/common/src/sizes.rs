//! Sizes as Docker reads and writes them. Pure.

/// Units of 1,000 bytes and its powers.
pub const DECIMAL_UNITS: [&str; 6] = ["B", "kB", "MB", "GB", "TB", "PB"];

/// Bytes of `10m`, `1.5 GB` or `20MiB`. Each unit is `unit` times the previous one, however it is
/// spelt. A size that does not fit is the largest number.
pub fn parse_size(text: &str, unit: f64) -> Option<u64> {
    let lower = text.to_ascii_lowercase();
    let digits = lower.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(lower.len());
    let (number, suffix) = lower.split_at(digits);
    let power = match suffix.trim_start().trim_end_matches("ib").trim_end_matches('b') {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        "p" => 5,
        _ => return None,
    };
    Some((number.parse::<f64>().ok()? * unit.powi(power)) as u64)
}

/// Bytes in the largest unit that there is at least one of.
pub fn scaled_size(bytes: i64, factor: f64, units: [&str; 6], digits: usize) -> String {
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= factor && unit + 1 < units.len() {
        value /= factor;
        unit += 1;
    }
    let whole = value.trunc().to_string().len();
    let text = format!("{value:.*}", digits.saturating_sub(whole));
    let text = match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.'),
        false => &text,
    };
    format!("{text}{}", units[unit])
}
