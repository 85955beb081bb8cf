use super::*;
use crate::ALL;

const RULE: &str = "traefik.http.routers.web.rule";
const MIDDLEWARES: &str = "traefik.http.routers.web.middlewares";

fn labels<'a>(names: &[&'a str]) -> Labels<'a> {
    names.iter().map(|name| name.split_once('=').unwrap_or((name, ""))).collect()
}

fn service(own: &[&str], of_tasks: &[&str]) -> Vec<Problem> {
    check_service(&labels(own), &labels(of_tasks))
}

fn refusal(problems: Vec<Problem>) -> String {
    admit(problems, &[]).unwrap_err().to_string()
}

#[test]
fn each_label_is_silent_in_its_places_and_only_a_guard_is_refused_in_others() {
    for row in ALL.iter().filter(|row| !row.places.is_empty()) {
        for place in [Place::Service, Place::Tasks, Place::Container, Place::Network] {
            let expected = match row.places.contains(&place) {
                true => Some(0),
                false => (!row.guards).then_some(1),
            };
            let warnings = admit(check(place, &labels(&[row.name])), &[]).ok();
            assert_eq!(warnings.map(|all| all.len()), expected, "{} on {place:?}", row.name);
        }
    }
}

#[test]
fn a_guard_with_any_letter_missing_doubled_or_swapped_is_refused() {
    for row in ALL.iter().filter(|row| row.guards) {
        for at in 0..row.name.len() - 1 {
            let [mut missing, mut doubled, mut swapped] = [(); 3].map(|()| Vec::from(row.name));
            doubled.insert(at, missing.remove(at));
            swapped.swap(at, at + 1);
            for name in [missing, doubled, swapped].map(|name| String::from_utf8(name).unwrap()) {
                let refused = admit(service(&[&name], &[]), &[]).err();
                let is_named = refused.is_some_and(|refused| refused.remedy.contains(row.name));
                assert!(is_named || name == row.name, "{name}");
            }
        }
    }
}

#[test]
fn other_ways_to_get_a_guard_nearly_right_are_refused_with_its_name() {
    for (name, meant) in [
        ("Shoal.HTTP.Users", "shoal.http.users"),
        ("shoal_http_users", "shoal.http.users"),
        ("\u{feff}\"shoal.http.users ", "shoal.http.users"),
        ("shoal.http.users: ines:hash", "shoal.http.users=VALUE"),
        ("shoal.http.basic-auth", "shoal.http.users"),
        ("shoal.http.allowlist", "shoal.http.allow"),
        ("shoal.allow-from", "shoal.policy.allow-from"),
        ("shoal.lb.allow-clients", "shoal.policy.allow-clients"),
        ("shoal.policy.deny", "shoal.policy.deny-clients"),
        ("shoal.policy.later", "shoal.policy.allow-from"),
        ("treafik.http.routers.web.middlewares", MIDDLEWARES),
        ("traefik.routers.web.middleware", MIDDLEWARES),
        ("traefik.http.routers.wbe.middlewares", MIDDLEWARES),
    ] {
        let text = refusal(service(&[RULE, name], &[]));
        assert!(text.contains(&format!("write {meant},")) && !text.contains("hash"), "{text}");
    }
}

#[test]
fn a_guard_on_the_containers_is_refused_unless_the_service_has_it_too() {
    for guard in ["shoal.http.users", MIDDLEWARES, "traefik.http.middlewares.a.basicAuth.users"] {
        assert!(refusal(service(&[RULE], &[guard])).contains("under deploy.labels"), "{guard}");
        assert_eq!(service(&[RULE, guard], &[guard]), []);
    }
    assert_eq!(service(&["shoal.gpus"], &["shoal.gpus"]), []);
}

#[test]
fn middlewares_that_miss_the_route_are_refused() {
    assert!(refusal(service(&["shoal.http.host", MIDDLEWARES], &[])).contains("shoal.http.users"));
    let tcp = ["traefik.tcp.routers.db.rule", "traefik.tcp.routers.bd.middlewares"];
    assert!(refusal(service(&tcp, &[])).contains("write traefik.tcp.routers.db.middlewares"));
    assert_eq!(service(&[MIDDLEWARES], &[]), [], "this router gets the default rule");
}

#[test]
fn other_mistakes_are_only_warned_of() {
    for (own, of_tasks, says) in [
        ("shoal.lb.algorythm", "a", "write shoal.lb.algorithm"),
        ("shoal.http.hots", "a", "write shoal.http.host"),
        ("Shoal.Scale.Max", "a", "write shoal.scale.max"),
        ("shoal.multicast-rate", "a", "write shoal.multicast.rate, and set it on a network"),
        ("shoal.author", "a", "is unknown"),
        ("shoal.gpus", "a", "--container-label"),
        ("shoal.rebalance=yes", "a", "one of true, once, false"),
        ("traefik.enabled", "a", "write traefik.enable"),
        ("traefik.frontend.rule", "a", "is unknown"),
        // The proxy closes this router.
        ("traefik.http.routers.web.midlewares", "a", MIDDLEWARES),
        ("a", "shoal.http.host", "under deploy.labels"),
        ("a", "shoal.scale.max", "under deploy.labels"),
        ("a", MIDDLEWARES, "under deploy.labels"),
        ("shoal.http.users=a", "shoal.http.users=b", "the service's value applies"),
    ] {
        let warnings = admit(service(&[own], &[of_tasks]), &[]).unwrap();
        assert!(matches!(&warnings[..], [one] if one.to_string().contains(says)), "{warnings:?}");
    }
}

#[test]
fn labels_of_other_programs_are_left_alone() {
    let names = [
        "shop.http.users",
        "shoal",
        "traffic.class",
        "traefik2.http.routers.web.middlewares",
        "traefik.constraint-label",
        "Traefik.HTTP.routers.web.tls.domains[0].main",
        "shoal.rebalance= \"True\"\r",
        "",
    ];
    assert_eq!(service(&names, &[]), []);
    assert_eq!(check(Place::Node, &labels(&["traefik.certificates", "traefik.enable"])), []);
}

#[test]
fn a_stored_mistake_does_not_block_an_update_but_a_guard_that_loses_its_effect_does() {
    let users = ["shoal.http.users"];
    let stored = service(&[], &users);
    assert_eq!(admit(service(&["a"], &users), &stored), Ok(stored.clone()));
    assert!(admit(service(&["shoal.http.alow"], &users), &stored).is_err());
    assert!(admit(stored, &service(&users, &users)).is_err());
}

#[test]
fn many_long_names_give_few_short_warnings_and_hide_no_guard() {
    let names = Vec::from_iter((0..100).map(|n| format!("shoal.a{n}\n{}", "é".repeat(5_000))));
    let mut names = Vec::from_iter(names.iter().map(String::as_str));
    let warnings = admit(service(&names, &[]), &[]).unwrap();
    assert_eq!(warnings.len(), MAX_WARNINGS);
    assert!(warnings.iter().all(|one| one.what.len() < 300 && !one.what.contains('\n')));
    names.push("shoal.polcy.allow-from");
    assert!(refusal(service(&names, &[])).contains("polcy"));
}
