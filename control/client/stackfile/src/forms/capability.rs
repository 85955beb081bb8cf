//! Capabilities that are added or dropped.
use std::collections::BTreeSet;

/// Capabilities as the API has them: `CAP_NET_ADMIN`, sorted. `ALL` includes all others.
pub fn capabilities(given: &[String]) -> Vec<String> {
    const ALL: &str = "ALL";
    let full = |name: &String| {
        let name = name.trim().to_uppercase();
        if name == ALL || name.starts_with("CAP_") { name } else { format!("CAP_{name}") }
    };
    let names: BTreeSet<String> = given.iter().map(full).collect();
    match names.contains(ALL) {
        true => vec![ALL.to_owned()],
        false => names.into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_and_sorted() {
        let of = |given: &[&str]| {
            capabilities(&given.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
        };
        let expected = ["CAP_NET_ADMIN", "CAP_SYS_ADMIN"];
        assert_eq!(of(&["sys_admin", "CAP_SYS_ADMIN", "net_admin"]), expected);
        assert_eq!(of(&["sys_admin", "all"]), ["ALL"]);
    }
}
