//! Sizes as Docker reads them. Pure.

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
