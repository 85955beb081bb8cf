//! `bundle create` and `deploy`, with and without a registry.
use crate::fixture::{ok, outcome};
use serde_json::{Value, json};
use shoal_api::{memory::MemorySwarm, testserver::TestServer};
use shoal_images::testimage::parts;
use shoal_registry::testregistry::{Options, TestRegistry};
use std::{fs, os::unix::fs::PermissionsExt};

const GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// A registry with `team/web:1`.
fn registry() -> TestRegistry {
    let registry = TestRegistry::start(Options::default()).unwrap();
    let mut layer = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mode(0o644);
    header.set_mtime(0);
    layer.append_data(&mut header, "hello", &[][..]).unwrap();
    let (config, layer) = parts(json!({ "Cmd": ["a"] }), &layer.into_inner().unwrap()).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(registry.push("team/web:1", config, vec![(layer, GZIP)])).unwrap();
    registry
}

#[test]
fn a_stack_is_deployed_from_a_bundle_with_the_image_that_was_meant() {
    let registry = registry();
    let [first, second] = [(); 2].map(|()| TestServer::start(MemorySwarm::three_nodes()).unwrap());
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let image = format!("{}/team/web:1", registry.name());
    let stack = format!(
        "services:\n  web:\n    image: {image}\n    ports: ['8080:80']\n    secrets: [key]\n\
         secrets:\n  key:\n    file: ./key\n"
    );
    fs::write(path("shop.yml"), stack).unwrap();
    fs::write(path("key"), "secret").unwrap();
    let image_of = |server: &TestServer| {
        let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
        ok(server, &["service", "inspect", "-f", format, "shop_web"]).trim().to_owned()
    };

    let (done, _, refusal) = outcome(&first, &["bundle", "create", "-c", "-"]);
    assert!(!done && refusal.contains("--output"), "{refusal}");
    fs::write(path("shop.dab"), "an earlier bundle that all may read").unwrap();
    ok(&first, &["bundle", "create", "-c", &path("shop.yml")]);
    assert_eq!(fs::metadata(path("shop.dab")).unwrap().permissions().mode() & 0o777, 0o600);
    let bundle = fs::read(path("shop.dab")).unwrap();
    let bundle: Value = serde_json::from_slice(&bundle).unwrap();
    let pinned = bundle["Services"]["web"]["Image"].as_str().unwrap();
    assert!(pinned.starts_with(&format!("{image}@sha256:")), "{pinned}");
    assert!(!bundle.to_string().contains("c2VjcmV0"), "contents of secrets are not in it");
    let (done, _, refusal) = outcome(&first, &["deploy", &path("shop.dab")]);
    assert!(!done && refusal.contains("--secret key=FILE"), "{refusal}");
    let secret = format!("--secret=key={}", path("key"));
    ok(&first, &["deploy", &path("shop.dab"), &secret]);
    assert_eq!(image_of(&first), pinned);
    ok(&first, &["service", "update", "-d", "--force", "shop_web"]);
    assert!(ok(&first, &["deploy", &path("shop.dab")]).contains("Stack shop is up to date"));
    let forced = ["service", "inspect", "-f", "{{.Spec.TaskTemplate.ForceUpdate}}", "shop_web"];
    assert_eq!(ok(&first, &forced), "1\n", "another number would replace all tasks");

    let with_images = path("images.dab");
    let create = ["bundle", "create", "--images", "-o", &with_images, "-c"];
    ok(&first, &[&create[..], &[&path("shop.yml")]].concat());
    drop(registry);
    let (done, _, refusal) = outcome(&second, &["deploy", &path("shop.dab"), "shop", &secret]);
    assert!(!done && refusal.contains("the registry does not have"), "{refusal}");
    ok(&second, &["deploy", &with_images, "shop", &secret]);
    assert_eq!(image_of(&second), image);
}
