//! Faulty registries, and the errors that a user sees.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::{self, Name as _, Node, layer, steps};
use crate::mock::{Mock, Received, Running, broken, refusal};
use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use futures_util::stream;
use serde_json::json;
use shoal_images::{Cancel, Intake, NewImage, host_architecture};
use shoal_registry::{Credentials, PullRequest, RegistryConfig, RegistryError};
use shoal_test_support::{timing, until};

/// Limit for a registry's answer whether a tag has moved.
const ANSWER: Duration = Duration::from_secs(1);

async fn healthy() -> Running {
    Mock::start(|_, _, _| None).await
}

fn request(name: &str) -> PullRequest {
    let image = name.parse_name();
    PullRequest { image, platform: None, credentials: Credentials::default() }
}

async fn error_of(node: &Node, name: &str) -> RegistryError {
    let error = node.pull(name, Credentials::default()).await.0.unwrap_err();
    assert_eq!((node.pulled_layers(), node.count("tmp")), (0, 0), "left behind by: {error}");
    assert!(node.images.list().unwrap().is_empty());
    error
}

#[tokio::test]
async fn a_layer_that_breaks_off_goes_on_where_it_was() {
    const PART: usize = 700_000;
    let served = std::sync::Arc::new(AtomicUsize::new(0));
    let counted = served.clone();
    let running = Mock::start(move |received, number, mock| {
        let (_, bytes) = mock.content.lock().unwrap().get(&received.path)?.clone();
        if bytes.len() < PART || number > 3 {
            return None;
        }
        let range = received.headers.get(header::RANGE).map(|r| r.to_str().unwrap().to_owned());
        let start = range.as_deref().map_or(0, |r| r[6..r.len() - 1].parse().unwrap());
        counted.fetch_add(PART, Ordering::Relaxed);
        Some(match range {
            None => broken(StatusCode::OK, None, &bytes, PART),
            Some(_) => {
                let range = format!("bytes {start}-{}/{}", bytes.len() - 1, bytes.len());
                broken(StatusCode::PARTIAL_CONTENT, Some(range), &bytes[start..], PART)
            }
        })
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    mock.image("web:1", "amd64", &[layer("a", 3_000_000)]);
    let (pulled, lines) =
        node.pull(&format!("{}/web:1", mock.address), Credentials::default()).await;
    pulled.unwrap();
    assert!(steps(&lines).contains("Retrying in 1 seconds"));
    assert_eq!(served.load(Ordering::Relaxed), 3 * PART, "nothing was sent twice");
}

#[tokio::test]
async fn an_outage_uses_no_attempts_once_a_pull_has_begun() {
    const PART: usize = 150_000;
    // It closes each connection without a response.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nowhere = format!("http://{}/", silent.local_addr().unwrap());
    let closing = tokio::spawn(async move { while silent.accept().await.is_ok() {} });
    let running = Mock::start(move |received, number, mock| {
        let (_, bytes) = mock.content.lock().unwrap().get(&received.path)?.clone();
        let outage = (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, nowhere.clone())]);
        match number {
            _ if bytes.len() < PART => None,
            _ if received.path.contains("/blocked/") => Some(outage.into_response()),
            1 => Some(broken_after_headers(&bytes, PART)),
            2 => Some(outage.into_response()),
            _ => {
                assert_eq!(received.headers[header::RANGE], format!("bytes={PART}-"));
                None
            }
        }
    })
    .await;
    let mock = &running.mock;
    let node = Node::with(RegistryConfig { download_attempts: 2, ..RegistryConfig::default() });
    let tar = [layer("a", 200_000)];
    mock.image("blocked:1", "amd64", &tar);
    mock.image("web:1", "amd64", &tar);
    error_of(&node, &format!("{}/blocked:1", mock.address)).await;
    let (pulled, lines) =
        node.pull(&format!("{}/web:1", mock.address), Credentials::default()).await;
    pulled.unwrap();
    let mut tally = shoal_registry::Tally::default();
    let amounts = Vec::from_iter(lines.into_iter().filter_map(|step| tally.add(step)));
    assert!(amounts[0].done == 0 && amounts[0].total > PART as u64);
    assert_eq!(amounts.last().unwrap().done, amounts[0].total);
    closing.abort();
}

/// The connection breaks only after a pause, so that the client has received the part.
fn broken_after_headers(bytes: &[u8], after: usize) -> Response {
    let part = stream::iter([Ok(bytes[..after].to_vec())]);
    let lost = stream::once(async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        Err(std::io::Error::other("connection lost"))
    });
    Body::from_stream(futures_util::StreamExt::chain(part, lost)).into_response()
}

#[tokio::test]
async fn a_registry_without_ranges_sends_all_again_and_one_that_always_breaks_off_is_given_up() {
    let running = Mock::start(|received, number, mock| {
        let (_, bytes) = mock.content.lock().unwrap().get(&received.path)?.clone();
        let whole = || ([(header::ACCEPT_RANGES, "none")], bytes.clone()).into_response();
        match bytes.len() {
            ..100_000 => None,
            _ if received.path.contains("/bad/") => {
                Some(broken(StatusCode::OK, None, &bytes, 50_000))
            }
            _ if number == 1 => Some(broken(StatusCode::OK, None, &bytes, 50_000)),
            _ => Some(whole()),
        }
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    let tar = [layer("a", 200_000)];
    mock.image("bad:1", "amd64", &tar);
    mock.image("web:1", "amd64", &tar);
    let error = error_of(&node, &format!("{}/bad:1", mock.address)).await.to_string();
    assert!(error.contains("cannot reach registry"), "{error}");
    node.pull(&format!("{}/web:1", mock.address), Credentials::default()).await.0.unwrap();
}

#[tokio::test]
async fn a_mirror_may_have_a_path() {
    let running = Mock::start(|received, _, mock| {
        let path = received.path.strip_prefix("/api/hub")?.to_owned();
        Some(mock.plain(&Received { path, headers: received.headers.clone() }, false))
    })
    .await;
    let mock = &running.mock;
    mock.image("library/web:1", &host_architecture(), &[layer("a", 5_000)]);
    let mirrors = vec![format!("http://{}/api/hub", mock.address).parse().unwrap()];
    let node = Node::with(RegistryConfig { mirrors, ..RegistryConfig::default() });
    node.pull("web:1", Credentials::default()).await.0.unwrap();
    assert_eq!(mock.count("GET /api/hub/v2/library/web/manifests/1"), 1);
}

#[tokio::test]
async fn an_image_from_an_early_registry_is_pulled() {
    let running = healthy().await;
    let (mock, node) = (&running.mock, Node::new());
    mock.image("old:1", &host_architecture(), &[layer("a", 5_000)]);
    let (kind, bytes) = mock.content.lock().unwrap()["/v2/old/manifests/1"].clone();
    let mut manifest: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
    manifest["config"]["mediaType"] = "application/octet-stream".into();
    mock.manifest("old", "1", &kind, &manifest);
    node.pull(&format!("{}/old:1", mock.address), Credentials::default()).await.0.unwrap();
}

#[tokio::test]
async fn content_that_is_not_what_its_digest_says_is_never_kept() {
    let running = healthy().await;
    let (mock, node) = (&running.mock, Node::new());
    for (repository, part) in [("layer", "gzip"), ("config", "config"), ("manifest", "manifest")] {
        let digest = mock.image(&format!("{repository}:1"), "amd64", &[layer("a", 5_000)]);
        let wanted = |path: &str, bytes: &[u8]| {
            path.starts_with(&format!("/v2/{repository}/"))
                && match part {
                    "gzip" => bytes.starts_with(&[0x1f, 0x8b]),
                    "config" => bytes.starts_with(b"{\"architecture"),
                    _ => path.contains("manifests/sha256"),
                }
        };
        {
            let mut content = mock.content.lock().unwrap();
            let mut all = content.iter_mut().map(|(path, (_, bytes))| (path, bytes));
            let (_, bytes) = all.find(|(path, bytes)| wanted(path, bytes)).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        }
        let error = error_of(&node, &format!("{}/{repository}@{digest}", mock.address)).await;
        assert!(matches!(error, RegistryError::Content { .. }), "{repository}: {error}");
        let words = ["digest", "cannot be unpacked"];
        assert!(words.iter().any(|word| error.to_string().contains(word)), "{error}");
    }
}

#[tokio::test]
async fn limits_and_failures_of_a_registry_are_reported_with_the_remedy() {
    let running = Mock::start(|received, number, _| {
        let busy = |seconds: &'static str| {
            let mut answer = refusal(
                StatusCode::TOO_MANY_REQUESTS,
                "TOOMANYREQUESTS",
                "You have reached your limit.",
            );
            answer.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static(seconds));
            answer
        };
        match received.path.split('/').nth(2)? {
            "limited" => Some(busy("3600")),
            "busy" if number == 1 => Some(busy("1")),
            "ill" if number < 3 => Some(StatusCode::BAD_GATEWAY.into_response()),
            "dead" => {
                Some((StatusCode::INTERNAL_SERVER_ERROR, "out of \x1b[1mdisk").into_response())
            }
            _ => None,
        }
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    let name = |repository: &str| format!("{}/{repository}:1", mock.address);
    for (repository, words) in [
        ("limited", &["toomanyrequests", "reached your limit", "3600 s", "log in"][..]),
        ("dead", &["responded with 500", "out of  [1mdisk", "try again later"]),
        ("none", &["manifest unknown", "check the image's name and tag"]),
    ] {
        let error = error_of(&node, &name(repository)).await.to_string();
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
    }
    for repository in ["busy", "ill"] {
        mock.image(&format!("{repository}:1"), "amd64", &[layer("a", 10)]);
        node.pull(&name(repository), Credentials::default()).await.0.unwrap();
    }
    let closed = error_of(&Node::new(), "127.0.0.1:1/web:1").await.to_string();
    assert!(closed.contains("cannot reach registry 127.0.0.1:1"), "{closed}");
}

#[tokio::test]
async fn tokens_come_from_the_server_that_the_registry_names() {
    let running = Mock::start(|received, _, mock| {
        let authorization = received.headers.get(header::AUTHORIZATION);
        let authorization = authorization.map(|value| value.to_str().unwrap().to_owned());
        if let Some(query) = received.path.strip_prefix("/token?") {
            assert!(query.contains("service=the+service"), "{query}");
            return Some(match authorization.as_deref() {
                // me:word
                Some("Basic bWU6d29yZA==") | None => {
                    let scope = if query.contains("scope=repository%3A") { "pull" } else { "none" };
                    let user = if authorization.is_some() { "me" } else { "anonymous" };
                    json!({ "token": format!("{user}-{scope}") }).to_string().into_response()
                }
                _ => refusal(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", "incorrect password"),
            });
        }
        let wanted = if received.path.contains("/private/") {
            "Bearer me-pull"
        } else {
            "Bearer anonymous-pull"
        };
        let login = received.path == "/v2/" && authorization.as_deref() == Some("Bearer me-none");
        if authorization.as_deref() == Some(wanted) || login {
            return None;
        }
        let mut answer =
            refusal(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", "authentication required");
        let challenge =
            format!("Bearer realm=\"http://{}/token\",service=\"the service\"", mock.address);
        answer.headers_mut().insert(header::WWW_AUTHENTICATE, challenge.parse().unwrap());
        Some(answer)
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    mock.content.lock().unwrap().insert("/v2/".into(), (String::new(), b"{}".to_vec()));
    mock.image("open:1", "amd64", &[layer("a", 10)]);
    mock.image("private:1", "amd64", &[layer("a", 10), layer("b", 10)]);
    let user = |password: &str| {
        let text = json!({ "username": "me", "password": password, "serveraddress": mock.address });
        Credentials::parse(text.to_string().as_bytes()).unwrap()
    };
    node.pull(&format!("{}/open:1", mock.address), Credentials::default()).await.0.unwrap();
    assert_eq!(mock.count("/token"), 1, "one token for all requests of a pull");
    let private = format!("{}/private:1", mock.address);
    for wrong in [Credentials::default(), user("other")] {
        let error = node.pull(&private, wrong).await.0.unwrap_err().to_string();
        assert!(
            error.contains("pull access denied for") && error.contains("docker login"),
            "{error}"
        );
    }
    node.pull(&private, user("word")).await.0.unwrap();
    node.puller.registries().login(&user("word")).await.unwrap();
    let error = node.puller.registries().login(&user("other")).await.unwrap_err();
    assert!(error.to_string().contains("unauthorized: incorrect password"), "{error}");
}

#[tokio::test]
async fn a_token_servers_answer_is_bounded_also_without_a_length() {
    let running = Mock::start(|received, _, mock| {
        if received.path.starts_with("/token") {
            let padding = "x".repeat(2 << 20);
            let answer = json!({ "padding": padding, "token": "t" }).to_string();
            let chunks = stream::iter([Ok::<_, std::io::Error>(Bytes::from(answer))]);
            return Some(Body::from_stream(chunks).into_response());
        }
        let mut answer = refusal(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", "");
        let challenge = format!("Bearer realm=\"http://{}/token\"", mock.address);
        answer.headers_mut().insert(header::WWW_AUTHENTICATE, challenge.parse().unwrap());
        Some(answer)
    })
    .await;
    let mock = &running.mock;
    mock.image("web:1", "amd64", &[layer("a", 10)]);
    let error = error_of(&Node::new(), &format!("{}/web:1", mock.address)).await.to_string();
    assert!(error.contains("its token server's response is too long"), "{error}");
}

#[tokio::test]
async fn an_index_gives_the_image_for_the_platform_or_says_what_there_is() {
    let running = healthy().await;
    let (mock, node) = (&running.mock, Node::new());
    let entry = |architecture: &str, variant: Option<&str>| {
        let tar = layer(&format!("{architecture}{variant:?}"), 10);
        let digest = mock.image("web:part", architecture, &[tar]);
        json!({ "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest, "size": 1,
            "platform": { "os": "linux", "architecture": architecture, "variant": variant } })
    };
    let manifests = [entry("s390x", None), entry("arm", Some("v6")), entry("arm", Some("v7"))];
    let kind = "application/vnd.oci.image.index.v1+json";
    let index = json!({ "schemaVersion": 2, "mediaType": kind, "manifests": manifests });
    let digest = mock.manifest("web", "1", kind, &index);
    let name = format!("{}/web:1", mock.address);
    let error = error_of(&node, &name).await.to_string();
    assert!(error.contains("no matching manifest for linux/"), "{error}");
    assert!(error.contains("linux/s390x, linux/arm/v6, linux/arm/v7"), "{error}");
    let request = PullRequest {
        image: name.parse_name(),
        platform: Some("linux/arm/v7".parse().unwrap()),
        credentials: Credentials::default(),
    };
    let pulled = node.ask(&request).await.0.unwrap();
    assert_eq!(pulled.digest, digest);
    let image = node.images.resolve(&name).unwrap();
    assert_eq!(image.layers, [common::digest(&layer("armSome(\"v7\")", 10))]);
}

#[tokio::test]
async fn what_many_want_is_fetched_once() {
    let running = Mock::start(|received, _, _| {
        // All requests arrive before the first is served.
        if received.path.contains("/blobs/") {
            std::thread::sleep(Duration::from_millis(50));
        }
        None
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    let (base, own) = (layer("base", 100_000), layer("own", 10));
    mock.image("web:1", "amd64", &[base.clone(), own]);
    mock.image("other:1", "amd64", std::slice::from_ref(&base));
    let (web, other) = (format!("{}/web:1", mock.address), format!("{}/other:1", mock.address));
    let names = [&web, &web, &web, &web, &other];
    let pulls = names.map(|name| node.pull(name, Credentials::default()));
    for (result, _) in join_all(pulls).await {
        result.unwrap();
    }
    assert_eq!(mock.count("/v2/web/manifests/"), 1);
    assert_eq!(mock.count(&format!("blobs/{}", common::digest(&common::gzip(&base)))), 1);
}

#[tokio::test]
async fn a_cancelled_pull_leaves_nothing() {
    let running = Mock::start(|received, _, mock| {
        let (_, bytes) = mock.content.lock().unwrap().get(&received.path)?.clone();
        (bytes.len() > 100_000).then(|| {
            let start = Bytes::copy_from_slice(&bytes[..50_000]);
            let never = stream::pending::<Result<_, std::io::Error>>();
            let body = futures_util::StreamExt::chain(stream::iter([Ok(start)]), never);
            Body::from_stream(body).into_response()
        })
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    mock.image("web:1", "amd64", &[layer("a", 10), layer("b", 200_000)]);
    let name = format!("{}/web:1", mock.address);
    let pull = node.pull(&name, Credentials::default());
    let is_stuck = || node.pulled_layers() == 1 && node.count("tmp") > 0;
    tokio::select! {
        _ = pull => panic!("the second layer never arrives"),
        () = until("the pull waits for the second layer", is_stuck) => {}
    }
    until("both layers are removed", || node.pulled_layers() == 0 && node.count("tmp") == 0).await;
}

#[tokio::test]
async fn a_moved_tag_is_pulled_even_if_its_layers_take_longer_than_the_answer_may() {
    let running = Mock::start(|received, _, mock| {
        let (_, bytes) = mock.content.lock().unwrap().get(&received.path)?.clone();
        (bytes.len() > 100_000).then(|| {
            let slow = async move {
                tokio::time::sleep(ANSWER * 3 / 2).await;
                Ok::<_, std::io::Error>(Bytes::from(bytes))
            };
            Body::from_stream(stream::once(slow)).into_response()
        })
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    let name = format!("{}/web:1", mock.address);
    mock.image("web:1", &host_architecture(), &[layer("a", 10)]);
    node.pull(&name, Credentials::default()).await.0.unwrap();
    let tar = layer("b", 200_000);
    mock.image("web:1", &host_architecture(), std::slice::from_ref(&tar));
    node.puller.update(&request(&name), ANSWER).await.unwrap();
    assert_eq!(node.images.resolve(&name).unwrap().layers, [common::digest(&tar)]);
}

#[tokio::test]
async fn a_registry_that_accepts_connections_and_never_answers_delays_no_update_for_long() {
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (node, name) = (Node::new(), format!("{}/web:1", unresponsive.local_addr().unwrap()));
    let pulled = NewImage {
        config_json: common::config(&host_architecture(), &[]),
        names: vec![name.parse_name()],
        manifest: None,
        pulled: true,
    };
    Intake::new(&*node.images, Cancel::default()).finish(vec![pulled]).unwrap();
    let request = request(&name);
    let update = node.puller.update(&request, ANSWER);
    let error = tokio::time::timeout(timing::limit(5 * ANSWER), update)
        .await
        .unwrap()
        .unwrap_err()
        .to_string();
    assert!(error.contains("did not respond within 1 s"), "{error}");
}

#[tokio::test]
async fn a_mirror_of_docker_hub_is_asked_first_and_gets_no_password() {
    let running = Mock::start(|received, _, _| {
        assert!(!received.headers.contains_key(header::AUTHORIZATION));
        None
    })
    .await;
    let mock = &running.mock;
    mock.image("library/web:1", "amd64", &[layer("a", 10)]);
    let mirrors = ["http://127.0.0.1:1".to_owned(), format!("http://{}", mock.address)];
    let mirrors = mirrors.iter().map(|mirror| mirror.parse().unwrap()).collect();
    let node = Node::with(RegistryConfig { mirrors, ..RegistryConfig::default() });
    let user = Credentials::parse(br#"{"username":"me","password":"word"}"#).unwrap();
    node.pull("web:1", user).await.0.unwrap();
    assert_eq!(node.images.resolve("web:1").unwrap().repo_tags, ["web:1"]);
    // This host cannot reach the registry itself.
    let error = node.pull("none:1", Credentials::default()).await.0.unwrap_err().to_string();
    assert!(error.contains("cannot reach registry docker.io"), "{error}");
}

#[tokio::test]
async fn without_a_tag_all_of_a_repository_are_pulled() {
    let running = Mock::start(|received, _, _| {
        let page = |tags: &[&str]| json!({ "name": "web", "tags": tags }).to_string();
        match received.path.as_str() {
            "/v2/web/tags/list" => {
                let next = "</v2/web/tags/list?last=2&n=2>; rel=\"next\"";
                Some(([(header::LINK, next)], page(&["1", "2"])).into_response())
            }
            "/v2/web/tags/list?last=2&n=2" => Some(page(&["edge"]).into_response()),
            _ => None,
        }
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    for (n, tag) in ["1", "2", "edge"].into_iter().enumerate() {
        mock.image(&format!("web:{tag}"), "amd64", &[layer("a", n + 1)]);
    }
    let mut image = format!("{}/web", mock.address).parse_name();
    image.tag = None;
    let request = PullRequest { image, platform: None, credentials: Credentials::default() };
    let (pulled, lines) = node.ask(&request).await;
    pulled.unwrap();
    let tags = node.images.list().unwrap().into_iter().flat_map(|image| image.repo_tags);
    let mut tags: Vec<_> =
        tags.filter_map(|t| t.split_once("/web:").map(|t| t.1.to_owned())).collect();
    tags.sort();
    assert_eq!(tags, ["1", "2", "edge"]);
    assert_eq!(steps(&lines).matches("Status: Downloaded newer image").count(), 3);
}

#[tokio::test]
async fn a_registry_is_searched_if_it_has_a_search() {
    let running = Mock::start(|received, _, _| {
        let results = json!({ "results": [
            { "name": "team/web", "description": null, "star_count": 7, "is_official": true } ] });
        let found = received.path == "/v1/search?q=team%2Fweb&n=25";
        found.then(|| results.to_string().into_response())
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    let search = async |term: &str| {
        let term = format!("{}/{term}", mock.address);
        node.puller.registries().search(&term, 25, &Credentials::default()).await
    };
    let found = search("team/web").await.unwrap().swap_remove(0);
    assert_eq!((found.name.as_str(), found.stars, found.official), ("team/web", 7, true));
    let error = search("other").await.unwrap_err();
    assert!(matches!(error, RegistryError::NoSearch { .. }), "{error}");
}

fn redirect(to: &str) -> Response {
    (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, to)]).into_response()
}

fn challenge(text: &str) -> Response {
    (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, text)]).into_response()
}

fn login() -> Credentials {
    Credentials::parse(br#"{"username":"me","password":"word"}"#).unwrap()
}

/// A registry with `web:1` that demands a password, and redirects its blobs to another host.
async fn with_storage(storage: &Mock) -> Running {
    let address = storage.address.clone();
    let running = Mock::start(move |received, _, _| {
        if !received.headers.contains_key(header::AUTHORIZATION) {
            return Some(challenge("Basic realm=\"registry\""));
        }
        let path = &received.path;
        path.contains("/blobs/").then(|| redirect(&format!("http://{address}/first{path}")))
    })
    .await;
    for mock in [&*running.mock, storage] {
        mock.image("web:1", &host_architecture(), &[layer("a", 10)]);
    }
    running
}

#[tokio::test]
async fn a_storage_host_that_redirects_to_itself_gets_no_credentials() {
    let storage = Mock::start(|received, _, _| match received.headers.get(header::AUTHORIZATION) {
        Some(_) => Some(refusal(StatusCode::FORBIDDEN, "DENIED", "it got the password")),
        None => received.path.strip_prefix("/first").map(redirect),
    })
    .await;
    let registry = with_storage(&storage.mock).await;
    Node::new().pull(&format!("{}/web:1", registry.mock.address), login()).await.0.unwrap();
    assert_eq!(storage.mock.count("GET /v2/web/blobs/"), 2);
}

#[tokio::test]
async fn the_challenge_of_a_storage_host_is_not_answered() {
    let storage = Mock::start(|_, _, mock| {
        Some(challenge(&format!("Bearer realm=\"http://{}/token\"", mock.address)))
    })
    .await;
    let registry = with_storage(&storage.mock).await;
    let pulled = Node::new().pull(&format!("{}/web:1", registry.mock.address), login()).await;
    let error = pulled.0.unwrap_err().to_string();
    assert!(error.contains(&format!("redirects to http://{}", storage.mock.address)), "{error}");
    assert_eq!(storage.mock.count("/token"), 0);
}

#[tokio::test]
async fn an_identity_token_follows_no_redirect_of_the_token_server_to_another_host() {
    let other = healthy().await;
    let elsewhere = format!("http://{}/token", other.mock.address);
    let registry = Mock::start(move |received, _, mock| match received.path.as_str() {
        "/token" => Some(redirect(&elsewhere)),
        _ => Some(challenge(&format!("Bearer realm=\"http://{}/token\"", mock.address))),
    })
    .await;
    let identity = Credentials::parse(br#"{"identitytoken":"secret"}"#).unwrap();
    let pulled = Node::new().pull(&format!("{}/web:1", registry.mock.address), identity).await;
    let error = pulled.0.unwrap_err().to_string();
    assert!(error.contains("which must not get them"), "{error}");
    assert_eq!(other.mock.count("/"), 0);
}

#[tokio::test]
async fn redirects_within_the_registry_keep_the_credentials_and_have_a_bound() {
    let running = Mock::start(|received, _, _| {
        let path = &received.path;
        if !received.headers.contains_key(header::AUTHORIZATION) {
            return Some(challenge("Basic realm=\"registry\""));
        }
        let moved = path.contains("/old/") || path.contains("/loop/");
        moved.then(|| redirect(&path.replace("/old/", "/web/")))
    })
    .await;
    let (mock, node) = (&running.mock, Node::new());
    mock.image("web:1", &host_architecture(), &[layer("a", 10)]);
    node.pull(&format!("{}/old:1", mock.address), login()).await.0.unwrap();
    let error = node.pull(&format!("{}/loop:1", mock.address), login()).await.0.unwrap_err();
    assert!(error.to_string().contains("more than 10 times"), "{error}");
}

#[tokio::test]
async fn a_manifest_that_an_index_names_by_no_sha256_digest_is_refused() {
    let running = healthy().await;
    let (mock, node) = (&running.mock, Node::new());
    let kind = "application/vnd.oci.image.index.v1+json";
    for name in [format!("sha512:{}", "a".repeat(128)), "tag".to_owned()] {
        mock.image(&format!("web:{name}"), &host_architecture(), &[layer("a", 10)]);
        let entry = json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": name, "size": 1,
            "platform": { "os": "linux", "architecture": host_architecture() },
        });
        let index = json!({ "schemaVersion": 2, "mediaType": kind, "manifests": [entry] });
        mock.manifest("web", "1", kind, &index);
        let pulled = node.pull(&format!("{}/web:1", mock.address), Credentials::default()).await;
        let error = pulled.0.unwrap_err().to_string();
        assert!(error.contains("not a sha256 digest"), "{error}");
    }
}
