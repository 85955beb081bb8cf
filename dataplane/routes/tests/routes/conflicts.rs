use crate::cluster::*;
use shoal_routes::*;

/// Two services with a port, each with these labels. `NAME` in them is the service's.
fn two(old: &str, new: &str) -> RouteTable {
    let one = |name: &str, labels: &str| {
        format!("[NAME]\n.services.NAME.loadbalancer.server.port=80\n{labels}\n")
            .replace("NAME", name)
    };
    let mut services = services(&(one("old", old) + &one("new", new)));
    services.reverse();
    compile(&settings(), &services, &[])
}

#[test]
fn equal_routers_and_pools_of_two_services_become_one() {
    let labels = ".routers.k.rule=Host(`k`)\n.services.k.loadbalancer.server.port=80";
    let table = table(&format!("[blue]\n{labels}\n[green]\n{labels}"));
    assert_outcomes(&table, &[("http://k/", "blue:80 + green:80")]);
    assert_eq!((table.routers.len(), table.problems.len()), (1, 0));
}

#[test]
fn the_older_service_keeps_a_host_even_against_a_longer_rule() {
    let table = two(".routers.NAME.rule=Host(`a`)", ".routers.NAME.rule=Host(`A`) || Host(`b`)");
    assert_outcomes(&table, &[("http://a/", "old:80"), ("http://b/", "new:80")]);
    assert_problems(&table, &[("new", "old is older, and also claims Host(`a`)")]);
    let table = two("shoal.http.host=a", "shoal.http.host=a");
    assert_outcomes(&table, &[("https://a/", "old:80")]);
    assert_problems(&table, &[("new", "shoal.http.host: old is older")]);
}

#[test]
fn other_paths_and_chosen_priorities_are_no_conflict() {
    let table = two(".routers.NAME.rule=Host(`a`)", ".routers.NAME.rule=Host(`a`) && Path(`/x`)");
    assert_outcomes(&table, &[("http://a/", "old:80"), ("http://a/x", "new:80")]);
    assert_problems(&table, &[]);
    let table =
        two(".routers.NAME.rule=Host(`a`)", ".routers.n.rule=Host(`a`)\n.routers.n.priority=99");
    assert_outcomes(&table, &[("http://a/", "new:80")]);
    assert_problems(&table, &[]);
}

#[test]
fn the_older_service_keeps_the_name_of_a_router() {
    let table = two(".routers.web.rule=Host(`a`)", ".routers.web.rule=Host(`a`, `b`)");
    assert_outcomes(&table, &[("http://a/", "old:80"), ("http://b/", "closed")]);
    assert_problems(
        &table,
        &[("new", "traefik.http.routers.web differs from the definition in old")],
    );
}

#[test]
fn a_service_never_gets_anothers_middleware_in_place_of_its_own() {
    let labels = |range| {
        format!(
            ".routers.NAME.rule=Host(`NAME`)
            .routers.NAME.middlewares=near
            .middlewares.near.ipallowlist.sourcerange={range}"
        )
    };
    let table = two(&labels("0.0.0.0/0"), &labels("10.0.0.0/8"));
    assert_outcomes(&table, &[("http://old/", "near > old:80"), ("http://new/", "closed")]);
    assert_problems(&table, &[("new", "the router new is closed"), ("new", "is left out")]);
    assert_problems(&two(&labels("10.0.0.0/8"), &labels("10.0.0.0/8")), &[]);
}
