use super::*;
use crate::Destinations;
use proptest::prelude::*;

fn seen(names: &[(&str, &[u16])], callers: &[(Option<&str>, u16)]) -> Observation {
    let caller = |(name, port): &(Option<&str>, u16)| SeenCaller {
        id: 1,
        name: name.map(Into::into),
        port: *port,
    };
    Observation {
        seconds: Some(60),
        names: names
            .iter()
            .map(|(n, ports)| ((*n).into(), ports.iter().copied().collect()))
            .collect(),
        callers: callers.iter().map(caller).collect(),
        ..Observation::default()
    }
}

fn subject() -> Subject {
    Subject { stack: Some("shop".into()), max_callers: Some(4), ..Subject::default() }
}

#[test]
fn what_all_nodes_have_seen_becomes_the_two_labels() {
    let mut first = seen(&[("a.example", &[443]), ("b.example", &[])], &[(Some("shop_web"), 80)]);
    first.addresses.insert("2001:db8::1".parse().unwrap(), [5_432].into());
    let second =
        seen(&[("a.example", &[80])], &[(Some("monitor"), 0), (Some("monitor"), 9), (None, 80)]);
    let resolvers = vec![[192, 0, 2, 53].into()];
    let subject = Subject { is_public: true, resolvers, ..subject() };
    let Suggestion { labels, notes, .. } =
        suggest(&subject, &[first, second, Observation::default()]);
    let expected = "a.example:80,a.example:443,b.example:lookup,192.0.2.53:53,[2001:db8::1]:5432";
    assert_eq!(labels[ALLOW_TO], expected);
    assert_eq!(labels[ALLOW_FROM], "monitor,web:80,outside");
    assert!(
        notes[0].ends_with("host: 2001:db8::1") && notes[2].contains("standalone"),
        "{notes:?}"
    );
}

#[test]
fn a_service_that_nobody_has_watched_gets_no_labels() {
    assert!(suggest(&subject(), &[Observation::default()]).labels.is_empty());
    let quiet = suggest(&Subject { max_callers: None, ..subject() }, &[seen(&[], &[])]);
    assert_eq!(quiet.labels, [(ALLOW_TO.to_owned(), String::new())].into());
}

#[test]
fn a_container_cannot_write_its_own_list_by_the_names_that_it_asks_for() {
    let names: [(&str, &[u16]); 4] =
        [("*.example", &[1]), ("a,0.0.0.0/0", &[1]), ("192.0.2.1", &[1]), ("a\n\u{1b}", &[])];
    let suggestion = suggest(&subject(), &[seen(&names, &[])]);
    assert_eq!(suggestion.labels[ALLOW_TO], "");
    assert!(!suggestion.notes[0].contains(char::is_control), "{:?}", suggestion.notes);
}

#[test]
fn callers_lose_their_ports_where_the_label_has_no_room() {
    let callers = Vec::from_iter((1..=5).map(|port| (Some("shop_web"), port)));
    assert_eq!(suggest(&subject(), &[seen(&[], &callers)]).labels[ALLOW_FROM], "web");
}

proptest! {
    #[test]
    fn the_suggested_list_allows_all_that_was_seen_and_no_other_name(
        names in prop::collection::btree_map(
            "[a-c]{1,2}\\.example", prop::collection::btree_set(0..40_u16, 0..20), 0..6),
        addresses in prop::collection::btree_map(
            any::<IpAddr>().prop_map(|address| address.to_canonical()),
            prop::collection::btree_set(0..40_u16, 1..4), 0..4),
    ) {
        let seen = [Observation { seconds: Some(1), names, addresses, ..Observation::default() }];
        let list: Destinations = suggest(&subject(), &seen).labels[ALLOW_TO].parse().unwrap();
        for (name, ports) in &seen[0].names {
            let open = list.ports_of(name).unwrap();
            prop_assert!(open == *ports || open.contains(&ALL_PORTS));
            prop_assert_eq!(list.ports_of(&format!("x.{name}")), None);
        }
        for (address, ports) in &seen[0].addresses {
            prop_assert!(ports.iter().all(|port| list.has_address(*address, *port)));
        }
    }
}
