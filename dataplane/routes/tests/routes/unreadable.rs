//! What cannot be read keeps closed what it would guard.
use crate::cluster::*;
use shoal_routes::*;

/// Two sites that are older than any guard.
const SITES: &str = "[site]
    .routers.site.rule=Host(`a.test`) || Host(`a-long-name.test`) || Host(`and-another.test`)
    .routers.site.tls=true
    .services.site.loadbalancer.server.port=80
    [other]
    shoal.http.host=b.test";
const ADMIN: &str = "Host(`a.test`) && PathPrefix(`/admin`)";

#[test]
fn a_wrong_router_with_a_guard_leaves_its_requests_to_no_other_service() {
    for keys in [
        "rule=Host(`a.test`) && PathPrefx(`/admin`)",
        "rule=Host('a.test') && PathPrefix('/admin')",
        "rule=Host(`a.test) && PathPrefix(`/admin`)",
        "rule=Host(a.test) && PathPrefix(/admin)",
        "rule=Hots(`a.test`) && PathPrefix(`/admin`)",
        "rule=Host:a.test;PathPrefix:/admin",
        "rule=HostRegexp(`^(a|c).test$`) && Path(/admin | priority=99",
        "rule=Host(``) && PathPrefix(`/admin`) | service=site",
        "rule= | service=site",
        &format!("rules={ADMIN}"),
        &format!("rule={ADMIN} | priority=99 | tsl=true"),
        &format!("rule={ADMIN} | priority=99 | tls=true | entrypoints=websecur"),
    ] {
        let keys: String = keys.split(" | ").map(|key| format!(".routers.admin.{key}\n")).collect();
        let table = table(&format!(
            "{SITES}\n[admin]\n{keys}
            .routers.admin.middlewares=door
            .middlewares.door.basicauth.users={USER}
            .services.admin.loadbalancer.server.port=80"
        ));
        let outcomes = ["a", "b"].map(|h| outcome(&table, &format!("https://{h}.test/admin")));
        assert_eq!(outcomes, ["closed", "other:80"], "{keys}");
    }
}

#[test]
fn a_config_that_cannot_be_read_closes_the_hosts_of_its_rules() {
    let good = format!(
        "# rule: Host(`b.test`)\nhttp:\n  routers:\n    admin:\n      rule: {ADMIN}\n      \
         tls: {{}}\n      priority: 99\n      service: site@swarm\n      middlewares: [door]\n  \
         middlewares:\n    door: {{ipAllowList: {{sourceRange: ['::1']}} }}\n"
    );
    let outcomes = |config: &[u8]| {
        let table = compile(&settings(), &services(SITES), &[("locks", Some(config))]);
        ["a", "b"].map(|host| outcome(&table, &format!("https://{host}.test/admin")))
    };
    assert_eq!(outcomes(good.as_bytes()), ["door@file > site:80", "other:80"]);
    for config in [
        good.replace("[door]", "[door"),
        good.replace("::1", "{{ env \"OFFICE\" }}"),
        good.replace("routers:", "router:"),
        good.replace("http:", "htp:"),
        good.replace("    admin:", "  - admin:"),
        good.replace("      middlewares: [", "    middlewares: ["),
        format!("[http.routers.admin\nrule = \"{ADMIN}\""),
    ] {
        assert_eq!(outcomes(config.as_bytes()), ["closed", "other:80"], "{config}");
    }
    let utf16 = Vec::from_iter(format!("\u{feff}{good}").encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(outcomes(&utf16), ["closed", "other:80"]);
    assert_eq!(outcomes(good.replace("a.test", "{{ .Host }}").as_bytes()), ["closed", "closed"]);
    assert_eq!(outcomes(b"tls: {options: {default: {clientAuth: "), ["closed", "closed"]);
}

#[test]
fn a_guarded_rule_may_become_wrong_only_if_its_hosts_stay_closed() {
    let labels = |rule| {
        [("traefik.http.routers.A.rule", rule), ("traefik.http.routers.a.middlewares", "door")]
    };
    let check = |old, new| check_changed_rules(labels(old).into_iter(), labels(new).into_iter());
    for new in ["", "nonsense", "Host(``) && Path(`/`)", "Host(`c.test`) &&"] {
        assert!(check(ADMIN, new).unwrap_err().contains("routers.a.rule"), "{new}");
        assert_eq!(check(new, new), Ok(()));
    }
    assert_eq!([check(ADMIN, "Host(`a.test`) &&"), check(ADMIN, "Host(`c`)")], [Ok(()), Ok(())]);
}
