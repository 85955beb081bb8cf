//! `--ulimit`.
use super::Parsed;
use shoal_model::docker;

/// `nofile=1024:2048`, or one number for both.
pub(crate) fn ulimit(text: &str) -> Parsed<docker::ResourcesUlimits> {
    let bad = || format!("invalid ulimit argument: {text}");
    let (name, limits) = text.split_once('=').ok_or_else(bad)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let number = |text: &str| text.parse::<i64>().map(Some).map_err(|_| bad());
    Ok(docker::ResourcesUlimits {
        name: Some(name.to_owned()),
        soft: number(soft)?,
        hard: number(hard)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_number_is_for_both_limits() {
        let limits =
            |text| ulimit(text).map(|u| (u.name.unwrap(), u.soft.unwrap(), u.hard.unwrap()));
        assert_eq!(limits("nofile=5:6"), Ok(("nofile".to_owned(), 5, 6)));
        assert_eq!(limits("core=-1"), Ok(("core".to_owned(), -1, -1)));
        assert!(limits("nofile").is_err() && limits("nofile=many").is_err());
    }
}
