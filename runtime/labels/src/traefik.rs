//! Traefik's labels, whose names contain those of routers, middlewares and services.
use crate::{
    ALL, HTTP_ALLOW, HTTP_HOST, HTTP_USERS, Labels,
    spelling::{MAX_SLIPS, bare, slips},
    table::{TRAEFIK_GROUPS, TRAEFIK_OTHERS},
};
use std::collections::BTreeSet;

/// Routers of one service that a name is compared with.
const MAX_COMPARED: usize = 100;
/// Longer names of routers are not compared.
const MAX_NAME_BYTES: usize = 100;

/// What a name of Traefik's was meant to be.
pub(crate) struct Reading {
    /// The right name in lower case, if one is near.
    pub meant: Option<String>,
    pub guards: bool,
}

/// `None` if the name is not Traefik's.
pub(crate) fn read(name: &str) -> Option<Reading> {
    let name = bare(name);
    let (first, rest) = name.split_once('.')?;
    // A second instance of Traefik often has a prefix such as `traefik2`.
    let is_other = first.strip_prefix("traefik").is_some_and(|end| end.parse::<u8>().is_ok());
    slips(first, "traefik", MAX_SLIPS).filter(|_| !is_other)?;
    let plain = |meant: Option<String>| Reading { meant, guards: false };
    if first == "traefik" && TRAEFIK_OTHERS.iter().any(|start| rest.starts_with(start)) {
        return Some(plain(Some(name)));
    }
    let row = || nearest(&name, ALL.iter().map(|row| row.name)).map(str::to_owned);
    let reading = in_group(rest).or_else(|| in_group(&format!("http.{rest}")));
    let reading = reading.unwrap_or_else(|| plain(row()));
    (reading.meant.is_some() || first == "traefik").then_some(reading)
}

fn nearest(given: &str, known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    Some(known.filter_map(|one| Some((slips(given, one, MAX_SLIPS)?, one))).min()?.1)
}

fn in_group(rest: &str) -> Option<Reading> {
    let [protocol, kind, name, keys] = rest.splitn(4, '.').collect::<Vec<_>>()[..] else {
        return None;
    };
    let group = nearest(&format!("{protocol}.{kind}"), TRAEFIK_GROUPS.iter().map(|row| row.0))?;
    let (_, plain, guards) = TRAEFIK_GROUPS.iter().find(|row| row.0 == group)?;
    let (key, below) = keys.split_at(keys.find(['.', '[']).unwrap_or(keys.len()));
    let key = nearest(key, plain.split_whitespace().chain(guards.split_whitespace()))?;
    let guards = guards.split_whitespace().any(|guard| guard == key);
    Some(Reading { meant: Some(format!("traefik.{group}.{name}.{key}{below}")), guards })
}

/// Whether the proxy closes the routers that an unknown label of this name concerns, as Traefik does.
pub(crate) fn closes_by_itself(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with("traefik.http") || name.starts_with("traefik.tcp")
}

/// Labels that give middlewares to a router without a rule, while another route has none and stays
/// open. Each comes with the name that would guard that route, and whether that was surely meant.
pub(crate) fn stray_guards<'a>(
    labels: &Labels<'a>,
    protocol: &str,
) -> Vec<(&'a str, String, bool)> {
    let start = format!("traefik.{protocol}.routers.");
    let router = |name: &str, key: &str| {
        Some(name.to_ascii_lowercase().strip_prefix(&start)?.strip_suffix(key)?.to_owned())
    };
    let with = |key| BTreeSet::from_iter(labels.keys().filter_map(|name| router(name, key)));
    let (ruled, guarded) = (with(".rule"), with(".middlewares"));
    let open = ruled.difference(&guarded).filter(|name| name.len() <= MAX_NAME_BYTES);
    let open = Vec::from_iter(open.take(MAX_COMPARED));
    let has = |name: &str| labels.contains_key(name);
    let is_own_open = has(HTTP_HOST) && !has(HTTP_USERS) && !has(HTTP_ALLOW);
    let stray = labels.keys().filter_map(|label| {
        let name = router(label, ".middlewares").filter(|name| !ruled.contains(name))?;
        let near = open.iter().find(|other| slips(&name, other, MAX_SLIPS).is_some());
        match near.or(open.first()) {
            Some(other) => Some((*label, format!("{start}{other}.middlewares"), near.is_some())),
            None => is_own_open.then(|| (*label, HTTP_USERS.to_owned(), true)),
        }
    });
    stray.take(MAX_COMPARED).collect()
}
