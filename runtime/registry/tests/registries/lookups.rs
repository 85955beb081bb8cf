//! Resolving a tag to its digest.

use crate::common::{Name as _, layer};
use crate::mock::{Mock, refusal};
use axum::http::StatusCode;
use shoal_registry::{Credentials, Registries, RegistryConfig};

#[tokio::test]
async fn a_manifest_is_fetched_only_when_its_tag_has_moved() {
    let registry = Mock::start(|_, _, _| None).await;
    let image = format!("{}/web:1", registry.mock.address).parse_name();
    let registries = Registries::new(RegistryConfig::default());
    for version in 1..=2 {
        let digest = registry.mock.image("web:1", "s390x", &[layer("file", version)]);
        for _ in 0..3 {
            let found = registries.inspect(&image, &Credentials::default()).await.unwrap();
            assert_eq!(found.digest, digest);
            assert_eq!(found.platforms[0].to_string(), "linux/s390x");
        }
        assert_eq!(registry.mock.count("GET /v2/web/manifests"), version);
    }
}

#[tokio::test]
async fn a_known_manifest_does_not_hide_a_failure() {
    for status in [StatusCode::TOO_MANY_REQUESTS, StatusCode::UNAUTHORIZED] {
        let registry =
            Mock::start(move |_, number, _| (number > 2).then(|| refusal(status, "DENIED", "no")))
                .await;
        registry.mock.image("web:1", "amd64", &[layer("file", 1)]);
        let image = format!("{}/web:1", registry.mock.address).parse_name();
        let registries = Registries::new(RegistryConfig::default());
        let inspect = async || registries.inspect(&image, &Credentials::default()).await;
        inspect().await.unwrap();
        let error = inspect().await.unwrap_err();
        assert_eq!(registries.recent_failure(&image), Some(error.to_string()));
        registry.mock.received.lock().unwrap().clear();
        inspect().await.unwrap();
        assert_eq!(registries.recent_failure(&image), None);
    }
}

#[tokio::test]
async fn a_registry_that_rejects_head_is_asked_with_get() {
    let rejected = || refusal(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", "no");
    let registry = Mock::start(move |_, _, mock| (mock.count("GET") == 0).then(rejected)).await;
    let digest = registry.mock.image("web:1", "amd64", &[layer("file", 1)]);
    let image = format!("{}/web:1", registry.mock.address).parse_name();
    let registries = Registries::new(RegistryConfig::default());
    assert_eq!(registries.inspect(&image, &Credentials::default()).await.unwrap().digest, digest);
}
