//! Hosts that belong to their first stacks.
use crate::cluster::*;
use shoal_routes::*;

const STACK: &str = "com.docker.stack.namespace";

/// The service `shop` has the host `a.test`, and `blog` has this rule with a high priority.
fn two(of_shop: &str, rule: &str) -> Vec<ServiceLabels<'static>> {
    services(&format!(
        "[shop]\n{STACK}=one\nshoal.http.host=a.test\n{of_shop}
        [blog]\n{STACK}=two\n.services.b.loadbalancer.server.port=80
        .routers.b.tls=true\n.routers.b.priority=999\n.routers.b.rule={rule}"
    ))
}

#[test]
fn no_rule_takes_an_exclusive_host_and_without_the_setting_that_is_noted() {
    for (rule, elsewhere) in [
        ("Host(`a.test`) && Path(`/x`)", "404"),
        ("Host(`A.test`) || Host(`b.test`)", "blog:80"),
        ("Host(`*.test`)", "blog:80"),
        ("HostRegexp(`.+`)", "blog:80"),
        ("PathPrefix(`/`)", "blog:80"),
    ] {
        let table = compile(&settings(), &two("", rule), &[]);
        assert_outcomes(&table, &[("https://a.test/x", "blog:80")]);
        let noted = Vec::from_iter(table.taken_hosts.iter().map(|one| (&*one.owner, &*one.label)));
        assert_eq!(noted, [("shop", "shoal.http.share-with=two")], "{rule}");
        let table = compile(&exclusive(), &two("", rule), &[]);
        assert_outcomes(&table, &[("https://a.test/x", "shop:80"), ("https://b.test/", elsewhere)]);
        for consent in
            ["shoal.http.share-with=x, two", "shoal.http.share-with=*", &format!("{STACK}=two")]
        {
            for settings in [settings(), exclusive()] {
                let table = compile(&settings, &two(consent, rule), &[]);
                assert_outcomes(&table, &[("https://a.test/x", "blog:80")]);
                assert!(table.taken_hosts.is_empty() && table.problems.is_empty(), "{table:#?}");
            }
        }
    }
}

#[test]
fn neither_a_pool_of_the_same_name_nor_a_router_for_tcp_gets_an_exclusive_host() {
    let pool = ".routers.k.rule=Host(`k`)\n.services.k.loadbalancer.server.port=80";
    for name in ["k", "*"] {
        let tcp = format!(
            "traefik.tcp.routers.t.rule=HostSNI(`{name}`)\ntraefik.tcp.routers.t.tls=true
            traefik.tcp.services.t.loadbalancer.server.port=80"
        );
        let all = services(&format!("[blue]\n{pool}\n[green]\n{pool}\n{tcp}"));
        assert_eq!(compile(&settings(), &all, &[]).tcp_routers.len(), 1);
        let table = compile(&exclusive(), &all, &[]);
        assert_outcomes(&table, &[("http://k/", "blue:80")]);
        assert_eq!(table.tcp_routers, []);
        assert_problems(&table, &[("green", "in another stack"), ("green", "routers.t")]);
    }
}

#[test]
fn an_older_service_cannot_add_the_host_of_a_younger_one() {
    let refusal = |of_young: &str, of_old: &str| {
        let all = services(&format!("[old]\n[young]\nshoal.http.host=a.test\n{of_young}"));
        let new = services(&format!("[old]\nshoal.http.host={of_old}")).remove(0);
        check_hosts(&exclusive(), &all, &new).err().map(|e| e.to_string()).unwrap_or_default()
    };
    assert_eq!(refusal("", "b.test"), "");
    for taking in ["a.test", "*.test", "a.test\nshoal.http.share-with=*"] {
        assert!(refusal("", taking).ends_with("young the label shoal.http.share-with=old"));
    }
    let consent = "shoal.http.share-with=old";
    assert!(refusal(consent, "a.test").ends_with("old the label shoal.http.share-with=young"));
    assert_eq!(refusal(consent, "a.test\nshoal.http.share-with=young"), "");
}

#[test]
fn a_host_is_lost_only_if_an_older_service_gets_all_its_requests() {
    let lost = |settings: &Settings, of_staging: &str| {
        let all = services(&format!(
            "[shop]\n{STACK}=one\nshoal.http.host=a.test\n[staging]\n{STACK}=two\n{of_staging}"
        ));
        let lost = compile(settings, &all, &[]).lost_hosts.into_iter();
        Vec::from_iter(lost.map(|lost| format!("{} {} {}", lost.origin, lost.host, lost.holder)))
    };
    for settings in [settings(), exclusive()] {
        assert_eq!(lost(&settings, "shoal.http.host=a.test,b.test"), ["staging a.test shop"]);
    }
    assert!(lost(&settings(), "shoal.http.host=a.test\nshoal.http.path=/beta").is_empty());
}
