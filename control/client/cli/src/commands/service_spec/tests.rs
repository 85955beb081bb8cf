//! Service specifications that flags result in.

use super::{
    Parsed,
    forms::{network, ports, preference},
    from_create,
    policies::generic_resources,
    update,
};
use crate::args::{ServiceCreate, ServiceUpdate};
use clap::Parser;
use shoal_model::docker;
use std::collections::BTreeMap;

#[derive(Parser)]
struct Create {
    #[command(flatten)]
    create: ServiceCreate,
}

#[derive(Parser)]
struct Update {
    #[command(flatten)]
    update: ServiceUpdate,
}

#[test]
fn health_flags_change_only_what_they_name() {
    let create = |flags: &[&str]| Create::try_parse_from([&["x"], flags, &["image"]].concat());
    let flags = ["--health-cmd", "wget -q localhost", "--health-interval", "2s"];
    let mut spec = from_create(&create(&flags).ok().unwrap().create).unwrap();
    let check = |spec: &docker::ServiceSpec| {
        let template = spec.task_template.as_ref().unwrap();
        template.container_spec.as_ref().unwrap().health_check.clone()
    };
    let words = |words: &[&str]| Some(words.iter().map(|w| (*w).to_owned()).collect());
    let first = check(&spec).unwrap();
    assert_eq!(first.test, words(&["CMD-SHELL", "wget -q localhost"]));
    assert_eq!((first.interval, first.retries), (Some(2_000_000_000), None));
    let mut change = |flags: &[&str]| {
        let flags = Update::try_parse_from([&["x"], flags, &["web"]].concat()).ok().unwrap();
        update(&mut spec, &flags.update, &BTreeMap::new()).unwrap();
        check(&spec).unwrap()
    };
    let second = change(&["--health-retries", "5"]);
    assert_eq!((&second.test, second.retries), (&first.test, Some(5)));
    assert_eq!(change(&["--no-healthcheck"]).test, words(&["NONE"]));
    let last = change(&["--health-timeout", "1s"]);
    assert_eq!((last.test, last.timeout), (None, Some(1_000_000_000)), "the image's again");
    assert!(create(&["--no-healthcheck", "--health-cmd", "true"]).is_err());
}

#[test]
fn networks_are_removed_by_name_and_ports_added_beside_those_that_exist() {
    let mut spec = docker::ServiceSpec::default();
    let ids = [("app", "id1"), ("back", "id2")];
    let ids: BTreeMap<String, String> =
        ids.map(|(name, id)| (name.to_owned(), id.to_owned())).into();
    let mut change = |flags: &[&str]| {
        let flags = Update::try_parse_from([&["x"], flags, &["web"]].concat()).ok().unwrap();
        update(&mut spec, &flags.update, &ids)?;
        let networks = spec.task_template.clone().unwrap().networks.unwrap().into_iter();
        let ports = spec.endpoint_spec.clone().unwrap_or_default().ports.unwrap_or_default();
        let ports = ports.into_iter().map(|port| port.published_port.unwrap());
        let networks = networks.map(|network| network.target.unwrap()).collect::<Vec<_>>();
        Parsed::Ok((networks.join(" "), ports.collect::<Vec<_>>()))
    };
    let outcome = |networks: &str, ports: &[i64]| Ok((networks.to_owned(), ports.to_vec()));
    let added = change(&["--network-add", "app", "--network-add", "back"]);
    assert_eq!(added, outcome("id1 id2", &[]));
    assert!(change(&["--network-add", "app"]).unwrap_err().ends_with("attached to network app"));
    assert_eq!(change(&["--network-rm", "app"]), outcome("id2", &[]));
    for port in ["8080:80", "8081:80", "8081:80", "8082:80/udp"] {
        change(&["--publish-add", port]).unwrap();
    }
    assert_eq!(change(&[]), outcome("id2", &[8080, 8081, 8082]));
    assert_eq!(change(&["--publish-rm", "80"]), outcome("id2", &[8082]));
}

#[test]
fn the_label_follows_the_addresses_of_ports_that_are_added_and_removed() {
    let flags = Create::try_parse_from(["x", "-p", "127.0.0.1:80-81:80-81", "image"]).ok().unwrap();
    let mut spec = from_create(&flags.create).unwrap();
    let mut change = |flags: &[&str]| {
        let flags = Update::try_parse_from([&["x"], flags, &["web"]].concat()).ok().unwrap();
        update(&mut spec, &flags.update, &BTreeMap::new())?;
        let label = shoal_model::PortAddresses::of(&spec).unwrap();
        Parsed::Ok(format!("{} {label}", shoal_model::all_requests(&spec).len()))
    };
    let second = change(&["--publish-add", "published=81,target=81,host_ip=::1"]);
    assert_eq!(second.unwrap(), "2 80-81/tcp=127.0.0.1,81/tcp=::1");
    assert_eq!(change(&["--publish-rm", "81"]).unwrap(), "1 80/tcp=127.0.0.1");
    assert!(change(&["--publish-add", "80:80"]).unwrap_err().contains("--publish-rm"));
    assert_eq!(change(&["--publish-rm", "80", "--publish-add", "80:80"]).unwrap(), "1 ");
}

#[test]
fn ports_are_read_in_both_forms() {
    let port = |text| ports(text).map(|mut all| all.remove(0).0);
    let short = port("8080:80/UDP").unwrap();
    assert_eq!((short.published_port, short.target_port), (Some(8080), Some(80)));
    assert_eq!(short.protocol, Some(docker::EndpointPortConfigProtocolEnum::UDP));
    assert_eq!(port("published=8080,target=80,protocol=udp").unwrap(), short);
    assert_eq!(port("80").unwrap().published_port, None);
    for bad in ["", "x", "80:", "1:2:3", "80/icmp", "target=80,color=red", "70000", "8080:0"] {
        assert!(port(bad).is_err(), "{bad}");
    }
    let several = |text| {
        let all = ports(text).unwrap().into_iter();
        all.map(|(p, _)| (p.published_port, p.target_port.unwrap())).collect::<Vec<_>>()
    };
    assert_eq!(several("8000-8001:80-81"), [(Some(8000), 80), (Some(8001), 81)]);
    assert_eq!(several("8000-8001:80"), [(Some(8000), 80), (Some(8001), 80)]);
    assert_eq!(several("80-81"), [(None, 80), (None, 81)]);
    assert!(ports("8000-8002:80-81").is_err() && ports("81-80").is_err());
}

#[test]
fn preferences_and_generic_resources_are_read_in_dockers_words() {
    let over = |text| preference(text).map(|p| p.spread.unwrap().spread_descriptor.unwrap());
    assert_eq!(over("spread=node.labels.zone").unwrap(), "node.labels.zone");
    assert_eq!(
        over("pack=x").unwrap_err(),
        "unsupported placement preference pack (only spread is supported)"
    );
    assert!(over("spread").is_err());
    let mut spec = docker::ServiceSpec::default();
    let mut kinds = |added: &[&str], removed: &[&str]| {
        let own = |all: &[&str]| all.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>();
        generic_resources(&mut spec, &own(added), &own(removed))?;
        let held = spec.task_template.clone().unwrap().resources.unwrap().reservations.unwrap();
        let one = |g: docker::GenericResourcesInner| {
            let discrete = g.discrete_resource_spec.unwrap();
            format!("{}={}", discrete.kind.unwrap(), discrete.value.unwrap())
        };
        Parsed::Ok(held.generic_resources.unwrap().into_iter().map(one).collect::<Vec<_>>())
    };
    assert_eq!(kinds(&["gpu=2,ssd=1"], &[]).unwrap(), ["gpu=2", "ssd=1"]);
    assert_eq!(kinds(&["gpu=3"], &["ssd"]).unwrap(), ["gpu=3"]);
    assert!(kinds(&["gpu=UUID"], &[]).unwrap_err().contains("Named Generic Resources"));
    assert!(kinds(&["gpu"], &[]).is_err());
}

#[test]
fn networks_carry_their_aliases() {
    let n = network("name=app,alias=a,alias=b").unwrap();
    assert_eq!(n.target.as_deref(), Some("app"));
    assert_eq!(n.aliases, Some(vec!["a".to_owned(), "b".to_owned()]));
    assert!(network("alias=a").is_err());
    assert!(network("name=a,speed=9").is_err());
}
