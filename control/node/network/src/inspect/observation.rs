//! What this node has seen of a watched service, by names. Pure.
use shoal_lb::{Address, AnswerKey, AnsweredName, MAX_WATCHED_NAMES, Seen, SeenKey, SeenKind};
use shoal_policy::{Observation, Ports, SeenCaller};
use std::{collections::BTreeMap, time::Duration};

/// `answers` are those that the service has got, `callers` has the names of services by their hashes, and
/// `now` is the monotonic time, ns.
pub(crate) fn observation(
    seen: &Seen,
    answers: &BTreeMap<AnswerKey, AnsweredName>,
    callers: &BTreeMap<u64, &str>,
    now: u64,
) -> Observation {
    let texts = BTreeMap::from_iter(answers.iter().map(|(key, one)| (key.name, &one.name)));
    let mut names_of: BTreeMap<Address, Vec<&String>> = BTreeMap::new();
    answers.iter().for_each(|(key, one)| names_of.entry(key.address).or_default().push(&one.name));
    let recorded = names_of.remove(&Address::NONE).unwrap_or_default().len();
    // Others are left from an earlier watch.
    let asked = answers
        .iter()
        .filter(|(key, one)| key.address == Address::NONE && one.at >= seen.watch.since);
    let mut found = Observation {
        seconds: Some(Duration::from_nanos(now.saturating_sub(seen.watch.since)).as_secs()),
        names: asked.map(|(_, one)| (one.name.clone(), Ports::new())).collect(),
        overflowed: seen.watch.missed > 0 || recorded >= MAX_WATCHED_NAMES,
        ..Observation::default()
    };
    let port = |key: &SeenKey| u16::from_be_bytes(key.port);
    for key in &seen.recorded {
        if key.kind == SeenKind::Caller as u8 {
            let name = callers.get(&key.peer).map(|name| (*name).to_owned());
            found.callers.insert(SeenCaller { id: key.peer, name, port: port(key) });
        } else if key.kind != SeenKind::Name as u8 {
            found.addresses.entry(key.address.into()).or_default().insert(port(key));
        } else if let Some(name) = texts.get(&key.peer) {
            found.names.entry((*name).clone()).or_default().insert(port(key));
        } else {
            found.overflowed = true;
        }
    }
    // The programs take a connection for one to the name that was answered last. So a name that seems
    // unused may have been meant by the connections of another one with the same address.
    let used = found.names.clone();
    for names in names_of.values() {
        let shared =
            Ports::from_iter(names.iter().filter_map(|name| used.get(*name)).flatten().copied());
        for name in names.iter().filter(|name| used.get(**name).is_some_and(Ports::is_empty)) {
            found.names.entry((*name).clone()).or_default().extend(&shared);
        }
    }
    for key in &seen.open {
        let names = names_of.get(&key.address).filter(|_| key.kind == SeenKind::Address as u8);
        let mut ports = names.into_iter().flatten().filter_map(|name| found.names.get(*name));
        if !ports.any(|ports| ports.contains(&port(key))) {
            found.addresses.entry(key.address.into()).or_default().insert(port(key));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_lb::{Watch, id};

    fn address(host: u8) -> Address {
        if host == 0 { Address::NONE } else { Address::v4([192, 0, 2, host]) }
    }

    fn observed(seen: &Seen, answers: &[(&str, u8, u64)]) -> Observation {
        let answers = answers.iter().map(|(name, host, at)| {
            let key = AnswerKey { service: 1, address: address(*host), name: id(name) };
            (key, AnsweredName { name: (*name).into(), at: *at })
        });
        observation(seen, &answers.collect(), &[(7, "web")].into(), 3_000_000_010)
    }

    fn by_name(name: &str, port: u16) -> SeenKey {
        SeenKey::of_peer(1, SeenKind::Name, id(name), port.to_be_bytes())
    }

    fn by_address(kind: SeenKind, host: u8, port: u16) -> SeenKey {
        SeenKey::of_address(1, kind, address(host), port.to_be_bytes())
    }

    #[test]
    fn connections_are_joined_with_the_names_that_were_answered() {
        let caller = |id| SeenKey::of_peer(1, SeenKind::Caller, id, [0, 80]);
        let seen = Seen {
            watch: Watch { since: 10, ..Watch::default() },
            recorded: vec![
                by_name("a.x", 443),
                by_address(SeenKind::Local, 1, 22),
                caller(7),
                caller(8),
            ],
            open: vec![
                by_address(SeenKind::Address, 5, 443),
                by_address(SeenKind::Address, 6, 5_432),
            ],
        };
        let names = [("a.x", 0, 11), ("twin.x", 0, 11), ("srv.x", 0, 11), ("earlier.x", 0, 9)];
        let found = observed(&seen, &[&names[..], &[("a.x", 5, 11), ("twin.x", 5, 11)]].concat());
        let expected = serde_json::json!({
            "Seconds": 3,
            "Names": {"a.x": [443], "twin.x": [443], "srv.x": []},
            "Addresses": {"192.0.2.1": [22], "192.0.2.6": [5432]},
            "Callers": [{"Id": 7, "Name": "web", "Port": 80}, {"Id": 8, "Name": null, "Port": 80}],
            "Overflowed": false,
        });
        assert_eq!(serde_json::json!(found), expected);
    }

    #[test]
    fn what_found_no_room_is_not_passed_over_in_silence() {
        let missed = Seen { watch: Watch { missed: 1, ..Watch::default() }, ..Seen::default() };
        let nameless = Seen { recorded: vec![by_name("lost.x", 443)], ..Seen::default() };
        assert!(observed(&missed, &[]).overflowed && observed(&nameless, &[]).overflowed);
    }
}
