//! Against Debian's `docker-registry`: plain, with TLS, with passwords.

use crate::common::{Node, config, gzip, layer, steps};
use serde_json::json;
use shoal_images::testimage;
use shoal_registry::testregistry::{Options, TestRegistry, USER};
use shoal_registry::{Credentials, RegistryError};
use std::io::Read;

const IMAGE_LAYER_MEDIA_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";
const IMAGE_LAYER_GZIP_MEDIA_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
const OCI_IMAGE_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

const ZSTD: &str = "application/vnd.oci.image.layer.v1.tar+zstd";

fn credentials(server: &str, user: &str, password: &str) -> Credentials {
    let json = json!({ "username": user, "password": password, "serveraddress": server });
    Credentials::parse(json.to_string().as_bytes()).unwrap()
}

#[tokio::test]
async fn an_image_of_every_kind_of_layer_is_pulled_once_and_is_the_same_afterwards() {
    let registry = TestRegistry::start(Options::default()).unwrap();
    let tars = [layer("a", 10), layer("b", 3_000_000), layer("c", 20)];
    let layers = vec![
        (tars[0].clone(), IMAGE_LAYER_MEDIA_TYPE),
        (gzip(&tars[1]), IMAGE_LAYER_GZIP_MEDIA_TYPE),
        (zstd::encode_all(tars[2].as_slice(), 3).unwrap(), ZSTD),
    ];
    registry.push("team/web:1", config("amd64", &tars), layers).await.unwrap();
    let node = Node::new();
    let name = format!("{}/team/web:1", registry.name());
    let (pulled, lines) = node.pull(&name, Credentials::default()).await;
    let pulled = pulled.unwrap();
    assert!(pulled.newer);
    let lines = steps(&lines);
    for line in
        ["1: Pulling from team/web", "Pulling fs layer", "Download complete", "Pull complete"]
    {
        assert!(lines.contains(line), "{line}: {lines}");
    }
    assert!(lines.ends_with(&format!("Status: Downloaded newer image for {name}")), "{lines}");
    let image = node.images.resolve(&name).unwrap();
    assert_eq!(image.layers.len(), 3);
    assert_eq!(image.repo_digests, [format!("{}/team/web@{}", registry.name(), pulled.digest)]);
    for (diff_id, tar) in image.layers.iter().zip(&tars) {
        let mut back = Vec::new();
        node.images.export_layer(diff_id).unwrap().read_to_end(&mut back).unwrap();
        assert!(back == *tar);
    }
    let (again, lines) = node.pull(&name, Credentials::default()).await;
    assert!(!again.unwrap().newer && steps(&lines).contains("Status: Image is up to date for"));
    // By its digest, as services request it.
    let pinned = format!("{}/team/web:1@{}", registry.name(), pulled.digest);
    assert_eq!(node.pull(&pinned, Credentials::default()).await.0.unwrap().id, image.id);
    let seen = node.puller.registries().inspect(&name.parse_name(), &Credentials::default()).await;
    let seen = seen.unwrap();
    assert_eq!((seen.digest, seen.media_type.as_str()), (pulled.digest, OCI_IMAGE_MEDIA_TYPE));
    assert_eq!(seen.platforms[0].to_string(), "linux/amd64");
    for (name, words) in [("team/web:2", "manifest unknown"), ("none/none:1", "manifest unknown")] {
        let error = node.pull(&format!("{}/{name}", registry.name()), Credentials::default()).await;
        let text = error.0.unwrap_err().to_string();
        assert!(text.contains(words) && text.contains(name.split(':').next().unwrap()), "{text}");
        assert!(error.1.is_empty(), "no progress for an image that does not exist");
    }
}

#[tokio::test]
async fn passwords_and_tls_are_those_of_the_registry() {
    let key = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let tls = Some((key.cert.pem(), key.signing_key.serialize_pem()));
    for tls in [None, tls] {
        let registry = TestRegistry::start(Options { password: true, tls }).unwrap();
        let tar = layer("a", 10);
        let layers = vec![(tar.clone(), IMAGE_LAYER_MEDIA_TYPE)];
        registry.push("web:1", config("amd64", &[tar]), layers).await.unwrap();
        let node = Node::new();
        let name = format!("{}/web:1", registry.name());
        let right = credentials(&registry.name(), USER.0, USER.1);
        let wrong = credentials(&registry.name(), USER.0, "other");
        for refused in [Credentials::default(), wrong.clone()] {
            let error = node.pull(&name, refused).await.0.unwrap_err();
            assert!(matches!(error, RegistryError::Denied { .. }), "{error}");
        }
        node.pull(&name, right.clone()).await.0.unwrap();
        let registries = node.puller.registries();
        registries.login(&right).await.unwrap();
        let error = registries.login(&wrong).await.unwrap_err();
        assert!(matches!(error, RegistryError::Unauthorized { .. }), "{error}");
        let shown = format!("{error} {error:?} {right:?}").replace("password", "");
        assert!(!shown.contains(USER.1), "{shown}");
    }
}

#[tokio::test]
async fn a_pushed_image_is_the_same_when_it_is_pulled_and_no_layer_is_sent_twice() {
    let registry = TestRegistry::start(Options { password: true, tls: None }).unwrap();
    let user = credentials(&registry.name(), USER.0, USER.1);
    let (node, tars) = (Node::new(), [layer("a", 10), layer("b", 3_000_000)]);
    let name = |image: &str| format!("{}/{image}", registry.name());
    let archive = testimage::docker_archive(&name("team/web:1"), json!({}), &tars).unwrap();
    let id = node.images.load(archive.as_slice()).unwrap().swap_remove(0).id;
    node.images.tag(&id, &name("team/web:2")).unwrap();
    node.images.tag(&id, &name("other/web:1")).unwrap();

    let (refused, lines) = node.push(&name("team/web:1"), &Credentials::default()).await;
    let refused = refused.unwrap_err();
    assert!(matches!(refused, RegistryError::PushDenied { .. }), "{refused}");
    assert!(refused.to_string().contains("unauthorized: authentication required"), "{refused}");
    let begin = format!("The push refers to repository [{}]", name("team/web"));
    assert!(lines.starts_with(&begin), "{lines}");

    let mut events = node.images.events();
    let (pushed, lines) = node.push(&name("team/web:1"), &user).await;
    let pushed = pushed.unwrap().swap_remove(0);
    assert_eq!(lines.matches(": Pushed").count(), 2, "{lines}");
    let end = format!("1: digest: {} size: {}", pushed.digest, pushed.size);
    assert!(lines.ends_with(&end), "{lines}");
    let event = events.try_recv().unwrap();
    assert_eq!((event.action.as_str(), &event.id), ("push", &name("team/web:1")));
    let digests = node.images.resolve(&id).unwrap().repo_digests;
    assert_eq!(digests, [format!("{}@{}", name("team/web"), pushed.digest)]);

    let (all, lines) = node.push(&name("team/web"), &user).await;
    let all: Vec<(String, String)> =
        all.unwrap().into_iter().map(|one| (one.tag, one.digest)).collect();
    assert_eq!(all, ["1", "2"].map(|tag| (tag.to_owned(), pushed.digest.clone())));
    assert_eq!(lines.matches("Layer already exists").count(), 2, "{lines}");
    let (mounted, lines) = node.push(&name("other/web:1"), &user).await;
    assert_eq!(mounted.unwrap()[0].digest, pushed.digest);
    assert_eq!(lines.matches("Mounted from team/web").count(), 2, "{lines}");

    for image in ["team/web:1", "other/web:1"] {
        let other = Node::new();
        let pulled = other.pull(&name(image), user.clone()).await.0.unwrap();
        assert_eq!((&pulled.id, &pulled.digest), (&id, &pushed.digest));
        let (tagged, lines) = other.pull(&name("team/web:2"), user.clone()).await;
        assert!(tagged.unwrap().newer && !steps(&lines).contains("layer"), "{}", steps(&lines));
        // What was pulled is not sent again either.
        let (again, lines) = other.push(&name(image), &user).await;
        assert_eq!(again.unwrap()[0].digest, pushed.digest);
        assert_eq!(lines.matches("Layer already exists").count(), 2, "{lines}");
    }
    for (image, words) in [
        ("team/web:3", "tag does not exist"),
        ("none/web", "An image does not exist locally with the tag"),
    ] {
        let error = node.push(&name(image), &user).await.0.unwrap_err().to_string();
        assert!(error.starts_with(words) && error.ends_with(&name(image)), "{error}");
    }
}

use crate::common::Name as _;
