//! `--add-host` of containers, `--host` of services.
use super::Parsed;

/// `name:ip` or `name=ip`. The address may be in brackets.
pub(crate) fn extra_host(text: &str) -> Parsed<(&str, &str)> {
    let (name, address) = text
        .split_once(['=', ':'])
        .filter(|(name, address)| !name.is_empty() && !address.is_empty())
        .ok_or_else(|| format!("bad format for add-host: {text:?}"))?;
    Ok((name, address.trim_start_matches('[').trim_end_matches(']')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_an_address() {
        assert_eq!(extra_host("db:10.0.0.1"), Ok(("db", "10.0.0.1")));
        assert_eq!(extra_host("six=[fd00::1]"), Ok(("six", "fd00::1")));
        assert_eq!(extra_host("six:::1"), Ok(("six", "::1")));
        assert!(["db", "db:", ":10.0.0.1"].iter().all(|bad| extra_host(bad).is_err()));
    }
}
