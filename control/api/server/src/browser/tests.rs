use super::*;
use axum::body::Body;

fn request(headers: &[(&'static str, &str)]) -> Request {
    let mut request = Request::new(Body::empty());
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    request
}

#[test]
fn only_pages_of_this_host_are_no_strangers() {
    let foreign = |origin: Option<&'static str>| {
        let origin = origin.map(|origin| ("origin", origin));
        let headers: Vec<_> = [("host", "localhost:2375")].into_iter().chain(origin).collect();
        let request = request(&headers);
        is_foreign(request.headers(), host(request.headers()))
    };
    assert!(!foreign(None), "not a browser");
    assert!(!foreign(Some("http://localhost:2375")));
    for other in ["http://localhost:3000", "https://example.org", "null"] {
        assert!(foreign(Some(other)), "{other}");
    }
    let program = request(&[("host", ""), ("origin", "http://localhost")]);
    assert!(!is_foreign(program.headers(), host(program.headers())), "over the unix socket");
}

#[test]
fn hosts_that_clients_send_are_accepted_and_other_sites_names_are_not() {
    for host in [
        "docker",
        "api.moby.localhost",
        "docker.example.com",
        "unix.sock",
        "%2Fvar%2Frun%2Fdocker.sock",
        "v1.24",
        "localhost:8080",
        "127.0.0.1:2375",
        "[::1]:2375",
        "[::ffff:192.0.2.1]",
        "Alpha.example.net:2375",
        "alpha.example.net.",
    ] {
        assert_eq!(check(&request(&[("host", host)]), "alpha.example.net"), Ok(()), "{host}");
    }
    for host in ["rebound.example.org:8080", "127.0.0.1.example.org", "alpha.example.net.evil.test"]
    {
        let refusal = check(&request(&[("host", host)]), "alpha.example.net").unwrap_err();
        assert_eq!(refusal.status, StatusCode::FORBIDDEN);
        assert!(refusal.message.contains(host), "{refusal}");
    }
}

#[test]
fn a_name_that_the_browser_or_tls_has_verified_is_accepted() {
    let name = ("host", "shoal.example.org");
    assert!(check(&request(&[name, ("sec-fetch-site", "same-origin")]), "alpha").is_ok());
    let mut over_tls = request(&[name]);
    over_tls.extensions_mut().insert(VerifiedHost);
    assert!(check(&over_tls, "alpha").is_ok());
    for site in ["cross-site", "same-site"] {
        let mut request = request(&[name, ("sec-fetch-site", site)]);
        request.extensions_mut().insert(VerifiedHost);
        assert!(check(&request, "alpha").is_err(), "{site}");
    }
}

#[test]
fn with_http_2_the_origin_is_compared_with_the_uri() {
    let mut request = request(&[("origin", "https://192.0.2.1:2376")]);
    *request.uri_mut() = "https://192.0.2.1:2376/ui/".parse().unwrap();
    assert!(check(&request, "alpha").is_ok());
    *request.uri_mut() = "https://192.0.2.2:2376/ui/".parse().unwrap();
    assert!(check(&request, "alpha").is_err());
}
