use crate::cluster::*;
use shoal_routes::*;

#[test]
fn one_label_gives_https_a_certificate_and_a_redirection() {
    let table = table("[shop]\nshoal.http.host=Shop.Test, www.shop.test");
    assert_outcomes(
        &table,
        &[
            ("https://shop.test/", "shop:80"),
            ("https://www.shop.test/", "shop:80"),
            ("http://shop.test/", "to-https@internal"),
            ("http://other.test/", "404"),
        ],
    );
    assert_eq!(certificates(&table), ["default: shop.test", "default: www.shop.test"]);
    assert_problems(&table, &[]);
}

#[test]
fn the_addresses_of_one_label_share_a_certificate() {
    let table = table("[shop]\nshoal.http.host=192.0.2.1,shop.test,2001:db8::1");
    assert_eq!(certificates(&table), ["default: 192.0.2.1 2001:db8::1", "default: shop.test"]);
}

#[test]
fn the_port_is_the_only_target_port_unless_a_label_names_one() {
    for (label, ports, expected) in [
        ("", vec![3000, 3000], "shop:3000"),
        ("", vec![3000, 9000], "shop:80"),
        ("shoal.http.port=81", vec![3000], "shop:81"),
    ] {
        let mut services = services(&format!("[shop]\nshoal.http.host=a\n{label}"));
        services[0].target_ports = ports;
        assert_outcomes(&compile(&settings(), &services, &[]), &[("https://a/", expected)]);
    }
}

#[test]
fn a_path_counts_by_whole_segments_and_outranks_any_list_of_hosts() {
    let table = table(&format!(
        "[front]
        shoal.http.host=a,a-long-name.example,another-long-name.example,and-one-more.example
        [admin]
        shoal.http.host=a
        shoal.http.path=/admin/
        shoal.http.users={USER}
        shoal.http.allow=10.0.0.0/8
        shoal.http.scheme=https
        shoal.http.resolver=zone"
    ));
    let guarded = "shoal.http.allow > shoal.http.users > admin:80";
    assert_outcomes(
        &table,
        &[
            ("https://a/admin", guarded),
            ("https://a/admin/x", guarded),
            ("https://a/admin;x", guarded),
            ("https://a/administration", "front:80"),
        ],
    );
    assert_eq!(table.pools["admin@shoal"].scheme, Scheme::Https);
    let mut own = table.routers.iter().filter(|router| router.origin == "admin");
    assert!(own.clone().count() > 0 && own.all(|router| router.has_raw_paths()));
    assert_problems(&table, &[]);
}

#[test]
fn a_stored_unknown_label_closes_the_route_only_if_it_may_be_a_guard() {
    for (label, closes) in [("shoal.http.Users", true), ("shoal.http.hosts", false)] {
        assert_eq!(check_own_labels([("shoal.http.host", "a"), (label, USER)].into_iter()), Ok(()));
        let table = table(&format!("[app]\nshoal.http.host=a\n{label}={USER}"));
        let router = table.routers.iter().find(|router| router.tls).unwrap();
        assert_eq!(router.closed.is_some(), closes, "{label}");
    }
}

#[test]
fn a_wrong_label_is_refused_by_its_name_and_closes_the_route() {
    for (key, value, cause) in [
        ("port", "0", "not a port"),
        ("path", "api", "does not start with /"),
        ("path", "/a`) || Host(`b", "not a plain prefix"),
        ("path", "/api/*", "not a plain prefix"),
        ("scheme", "ftp", "not http, https or h2c"),
        ("users", "", "empty"),
        ("users", "ines:plum", "htpasswd"),
        ("allow", " , ", "empty"),
        ("allow", "office", "not an address"),
        ("drain", "30x", "not a duration"),
    ] {
        let label = format!("shoal.http.{key}");
        let error = check_own_labels([("shoal.http.host", "a"), (&*label, value)].into_iter());
        let error = error.unwrap_err();
        assert!(error.contains(&label) && error.contains(cause), "{error}");
        let table = table(&format!("[app]\nshoal.http.host=a\n{label}={value}"));
        assert!(table.routers.iter().filter(|router| router.tls).all(|r| r.closed.is_some()));
        assert_problems(&table, &[("app", &label)]);
    }
    let check = |key, value| check_own_labels([(key, value), ("other", "")].into_iter());
    for host in ["", "https://a", "a:80", "a b", "a..b", "*", "a`"] {
        assert!(check("shoal.http.host", host).unwrap_err().contains("shoal.http.host"), "{host}");
    }
    assert!(
        check("shoal.http.port", "80").unwrap_err().contains("needs the label shoal.http.host")
    );
    assert_eq!(check("shoal.http.drain", "1m30s"), Ok(()));
}

#[test]
fn each_label_for_requests_reaches_a_route_without_the_others() {
    let options =
        |label: &str| table(&format!("[shop]\nshoal.http.host=shop.test\n{label}")).options;
    for label in ["max-requests=8", "max-requests=off", "timeout=1s", "retries=1"] {
        assert_eq!(options(&format!("shoal.http.{label}")).len(), 1, "{label}");
    }
    assert_eq!(options("shoal.http.ports=80").len(), 0);
}
