//! The labels for requests between services, and what a policy allows.
use shoal_routes::{Access, MaxRequests, RequestOptions, RetryOn, check_own_labels};

fn labels(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split(';').map(|label| label.split_once('=').unwrap())
}

#[test]
fn ports_are_read_however_they_are_written_and_need_no_host() {
    let text = "shoal.http.ports=\" 50051/GRPC, ,'8080/tcp'\r\n80/http 80,\";shoal.http.drain=1s";
    assert_eq!(RequestOptions::read(labels(text)).unwrap().ports, [80, 8080, 50051]);
    assert_eq!(check_own_labels(labels(text)), Ok(()));
}

#[test]
fn either_label_for_retries_has_a_default_for_the_other() {
    let read = |text| RequestOptions::read(labels(text)).unwrap();
    let counted = read("shoal.http.retries=3");
    assert_eq!((counted.retries, counted.retry_on.grpc), (3, vec![14]));
    let named = read("shoal.http.retry-on=5XX,DATA_LOSS,non_idempotent;shoal.http.timeout=1.5s");
    let (statuses, grpc) = (vec![(500, 599)], vec![15]);
    let expected = RetryOn { statuses, grpc, non_idempotent: true, ..RetryOn::default() };
    assert_eq!((named.retries, named.retry_on, named.timeout_ms), (1, expected, Some(1500)));
    assert_eq!(read("shoal.http.retries=0;shoal.http.timeout=0"), RequestOptions::default());
}

#[test]
fn the_limit_on_requests_is_adaptive_unless_a_label_fixes_it_or_turns_it_off() {
    let read = |text| RequestOptions::read(labels(text)).unwrap().max_requests;
    assert_eq!(read("shoal.http.ports=80"), MaxRequests::Adaptive);
    assert_eq!(read("shoal.http.max-requests=8"), MaxRequests::Fixed(8.try_into().unwrap()));
    assert_eq!(read("shoal.http.max-requests=Off"), MaxRequests::Off);
}

#[test]
fn a_label_that_is_wrong_or_cannot_work_is_refused_by_its_name() {
    let many: Vec<_> = (1..=33).map(|port| port.to_string()).collect();
    for (key, value, cause) in [
        ("ports", " , ", "empty"),
        ("ports", "80:8080", "not a port"),
        ("ports", "53/udp", "does not end with"),
        ("ports", &many.join(","), "more than 32"),
        ("retries", "6", "from 0 to 5"),
        ("retries", "1", "needs the label shoal.http.ports or a route"),
        ("retry-on", "200", "from 400 to 599"),
        ("retry-on", "non-idempotent", "no failure"),
        ("retry-on", "timeout", "needs the label shoal.http.timeout"),
        ("timeout", "soon", "not a duration"),
        ("max-requests", "0", "not off or a number from 1"),
        ("max-requests", "1000001", "not off or a number from 1"),
        ("max-requests", "off", "needs the label shoal.http.ports or a route"),
    ] {
        let label = format!("shoal.http.{key}");
        let error = check_own_labels([(&*label, value)].into_iter()).unwrap_err();
        assert!(error.starts_with(&format!("label {label}:")) && error.contains(cause), "{error}");
    }
    for way in ["shoal.http.ports=80", "shoal.http.host=a", "traefik.enable=true"] {
        assert_eq!(check_own_labels(labels(&format!("shoal.http.timeout=1s;{way}"))), Ok(()));
    }
}

#[test]
fn a_path_is_allowed_only_if_every_server_finds_it_within_a_prefix() {
    let prefixes = vec!["/public/".into(), "/café".into()];
    let access = Access { methods: vec!["GET".into()], prefixes, ..Access::default() }.normalized();
    for path in ["/public", "/public/", "/public//a%2Fb;c", "/p%75blic/./a", "/caf%c3%a9/a"] {
        assert!(access.allows("GET", path), "{path}");
        assert!(!access.allows("POST", path) && !access.allows("get", path), "{path}");
    }
    for path in [
        "/",
        "*",
        "/publicity",
        "/Public",
        "//public",
        "/public/../admin",
        "/admin/../public",
        "/public/%2e%2E/admin",
        "/public/../admin//../public",
        "/public/..;/admin",
        "/public/..%2fadmin",
        "/public/..\\admin",
        "/public%2Fa",
        "/public/%00",
    ] {
        assert!(!access.allows("GET", path), "{path}");
    }
    let all = Access { prefixes: vec!["/".into()], ..Access::default() }.normalized();
    assert!(all.allows("PUT", "/a") && Access::default().allows("OPTIONS", "*"));
}
