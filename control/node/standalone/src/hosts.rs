//! Links, and their entries in a container's `/etc/hosts`. Pure.

use std::net::Ipv4Addr;

use shoal_container_spec::{HostEntry, extra_hosts};
use shoal_model::docker;

use crate::error::{StandaloneError, invalid};

/// Checks the entries of a request.
pub(crate) fn check(host: &docker::HostConfig) -> Result<(), StandaloneError> {
    extra_hosts(host, &[Ipv4Addr::LOCALHOST.into()]).map(drop)?;
    host.links.iter().flatten().try_for_each(|link| self::link(link).map(drop))
}

/// Reads a link: `NAME:ALIAS`, or `/NAME:/CONTAINER/ALIAS` as `inspect` writes it. Returns name and
/// alias.
///
/// # Errors
/// If it has neither form.
pub fn link(text: &str) -> Result<(&str, &str), StandaloneError> {
    let parts: Vec<&str> = text.split(':').collect();
    let (name, alias) = match parts.as_slice() {
        [""] => return invalid("empty string specified for links"),
        [name] => (*name, *name),
        [name, alias] => (*name, alias.rsplit('/').next().unwrap_or(*alias)),
        _ => return invalid(format!("bad format for links: {text}")),
    };
    let name = name.strip_prefix('/').unwrap_or(name);
    if name.is_empty()
        || alias.is_empty()
        || alias.contains(|c: char| c.is_whitespace() || c == '#')
    {
        return invalid(format!("bad format for links: {text}"));
    }
    Ok((name, alias))
}

/// A link after the container `before` was renamed to `now`. `None` if it leads to another one.
pub(crate) fn renamed(text: &str, before: &str, now: &str) -> Option<String> {
    let (name, alias) = link(text).ok()?;
    (name == before).then(|| format!("{now}:{alias}"))
}

/// The entries of a running container after some of its links have changed: those with the aliases
/// `changed`, which have the entries `links` now. The entries `fixed`, the user's own, stay.
pub(crate) fn relinked(
    before: &[HostEntry],
    fixed: &[HostEntry],
    changed: &[&str],
    links: Vec<HostEntry>,
) -> Vec<HostEntry> {
    let is_kept = |entry: &&HostEntry| {
        fixed.contains(entry) || !alias(entry).is_some_and(|alias| changed.contains(&alias))
    };
    before.iter().filter(is_kept).cloned().chain(links).collect()
}

/// The alias of a link, which is the first name of its entry.
fn alias(entry: &HostEntry) -> Option<&str> {
    entry.1.split(' ').next()
}

/// The content of a container's file after its entries have changed. Other lines stay: programs in
/// the container may have written them.
pub(crate) fn changed(file: &str, before: &[HostEntry], now: &[HostEntry]) -> String {
    let line = |(address, names): &HostEntry| format!("{address}\t{names}");
    let removed: Vec<String> =
        before.iter().filter(|entry| !now.contains(entry)).map(line).collect();
    let added = now.iter().filter(|entry| !before.contains(entry)).map(line);
    let kept = file.lines().map(str::to_owned).filter(|line| !removed.contains(line));
    kept.chain(added).map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(address: &str, names: &str) -> HostEntry {
        (address.parse().unwrap(), names.to_owned())
    }

    #[test]
    fn links_are_read_as_clients_and_inspect_write_them() {
        for (text, expected) in
            [("db", ("db", "db")), ("db:sql", ("db", "sql")), ("/db:/web/sql", ("db", "sql"))]
        {
            assert_eq!(link(text).unwrap(), expected);
        }
        for text in ["", "a:b:c", ":b", "a:", "a:b c"] {
            link(text).unwrap_err();
        }
    }

    #[test]
    fn a_link_follows_a_renamed_container_and_keeps_its_alias() {
        assert_eq!(renamed("db", "db", "store").unwrap(), "store:db");
        assert_eq!(renamed("/db:/app/sql", "db", "store").unwrap(), "store:sql");
        assert_eq!(renamed("cache:db", "db", "store"), None);
    }

    #[test]
    fn a_linked_container_is_known_by_its_present_address() {
        let own = entry("10.0.0.9", "app");
        let fixed = entry("192.0.2.1", "db");
        let before = [own.clone(), fixed.clone(), entry("10.0.0.2", "db 1a2b shop-db-1")];
        let link = entry("10.0.0.5", "db 3c4d shop-db-1");
        let now = relinked(&before, std::slice::from_ref(&fixed), &["db"], vec![link.clone()]);
        assert_eq!(now, [own, fixed, link]);
        let same = relinked(&now, &now[1..2], &["db"], now[2..].to_vec());
        assert_eq!(same, now, "nothing has changed");
        let without = relinked(&now, &now[1..2], &["db"], Vec::new());
        assert_eq!(without, now[..2], "the linked container has left the network");
        let file = "127.0.0.1\tlocalhost\n10.0.0.9\tapp\n10.0.0.2\tdb 1a2b shop-db-1\n::5 mine";
        let expected =
            "127.0.0.1\tlocalhost\n10.0.0.9\tapp\n::5 mine\n10.0.0.5\tdb 3c4d shop-db-1\n";
        assert_eq!(changed(file, &before, &now), expected);
    }
}
