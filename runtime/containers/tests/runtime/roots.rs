//! Tests that an image's links and volumes cannot redirect the runtime's writes and mounts.
#![expect(clippy::unwrap_used, reason = "a test ends at the first surprise")]

use std::fs;
use std::path::Path;

use crate::common::{Home, run_to_end, script};
use serde_json::{Value, json};
use shoal_containers::{ContainerSpec, Mount};
use shoal_images::testimage::{busybox_layer, docker_archive, link_layer};

/// Loads busybox with one more link, and returns the image's name.
fn image_with_link(home: &Home, config: Value, path: &str, target: &str) -> String {
    let base = busybox_layer(Path::new("/bin/busybox"), &[]).unwrap();
    let layers = [base, link_layer(path, target).unwrap()];
    home.images.load(docker_archive("linked:1", config, &layers).unwrap().as_slice()).unwrap();
    "linked:1".to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_at_dev_does_not_lead_the_runtime_out_of_the_root() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let outside = home.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("ptmx"), "kept").unwrap();
    let target = outside.to_str().unwrap();
    for name in ["dev", "proc", "sys"] {
        // With this working directory, the link's target exists in the container too.
        let image = image_with_link(&home, json!({ "WorkingDir": target }), name, target);
        let spec = ContainerSpec { image, ..script(name, "test -c /dev/null -a -L /dev/fd") };
        assert_eq!(run_to_end(&runtime, spec).await.0, 0, "{name}");
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(outside.join("ptmx")).unwrap(), "kept");
        let changes = runtime.changes(name).await.unwrap();
        assert!(changes.iter().all(|change| outside.starts_with(&change.path)), "{changes:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_has_an_mtab_that_is_not_among_its_changes() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let spec =
        ContainerSpec { read_only: true, ..script("reads", "grep -c '^proc /proc ' /etc/mtab") };
    assert_eq!(run_to_end(&runtime, spec).await.1, "1\n");
    assert_eq!(runtime.changes("reads").await.unwrap(), []);
    assert_eq!(runtime.sizes("reads").await.unwrap().rw, 0);
    let commit = shoal_images::Commit {
        container: runtime.inspect("reads").unwrap().id,
        parent: crate::common::IMAGE.to_owned(),
        config: json!({}),
        ..Default::default()
    };
    let committed = home.images.resolve(&home.images.commit_container(&commit).unwrap()).unwrap();
    let layers = home.images.layer_directories(&committed);
    assert!(layers.iter().all(|layer| !layer.join("etc/mtab").is_symlink()));
    run_to_end(&runtime, script("writes", "ln -sf /other /etc/mtab")).await;
    let changes = runtime.changes("writes").await.unwrap();
    assert_eq!(changes.last().unwrap().path, Path::new("/etc/mtab"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_cannot_place_a_mount_in_proc_or_over_the_root() {
    let home = Home::new();
    let runtime = home.runtime().await;
    for [volume, link, target] in [
        ["/proc/sys/kernel", "unused", "/tmp"],
        ["/proc", "unused", "/tmp"],
        ["/data/kernel", "data", "/proc/sys"],
        ["/data", "data", "/"],
        ["/data", "etc/hostname", "/proc/version"],
    ] {
        let image = image_with_link(&home, json!({ "Volumes": { volume: {} } }), link, target);
        let id = runtime.create(ContainerSpec { image, ..script("bad", "true") }).await.unwrap().id;
        let error = runtime.start(&id).await.unwrap_err().to_string();
        assert!(error.contains("cannot be mounted because"), "{volume} {target}: {error}");
        runtime.remove(&id, true).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_that_appears_after_the_check_cannot_lead_a_mount_out_of_its_volume() {
    let home = Home::new();
    let shared = home.dir.path().join("shared");
    for directory in ["cache", "sys/fs"] {
        fs::create_dir_all(shared.join(directory)).unwrap();
    }
    // The shim starts after the check, so this wrapper stands for a container that wins the race.
    let swap = r#"rmdir "$0/cache" && ln -s /sys/fs "$0/cache" && exec "$@""#;
    let mut config = home.config();
    let wrapper = ["/bin/sh", "-c", swap, shared.to_str().unwrap()];
    config.shim_command.splice(..0, wrapper.map(Into::into));
    let runtime = home.runtime_with(config).await;
    let mounts = vec![Mount::bind(&shared, "/data", false), Mount::tmpfs("/data/cache")];
    let list = "grep -o '^tmpfs [a-z/]*sys/fs ' /proc/mounts";
    let output = run_to_end(&runtime, ContainerSpec { mounts, ..script("raced", list) }).await.1;
    assert_eq!(output, "tmpfs /data/sys/fs \n");
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_mounts_keep_their_own_flags_and_follow_existing_links() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let outer = home.dir.path().join("outer");
    let inner = home.dir.path().join("inner");
    fs::create_dir_all(outer.join("inner")).unwrap();
    fs::create_dir(&inner).unwrap();
    std::os::unix::fs::symlink("/elsewhere", outer.join("link")).unwrap();
    let mounts = vec![
        Mount::bind(&outer, "/app", true),
        Mount::bind(&inner, "/app/inner", false),
        Mount::bind(&inner, "/app/link", true),
        Mount::tmpfs("/app/inner/cache"),
    ];
    let checks = "touch /app/inner/new /app/inner/cache/new && test -e /elsewhere/new \
        && ! touch /app/new && ! touch /elsewhere/other";
    let spec = ContainerSpec { mounts, ..script("nested", checks) };
    assert_eq!(run_to_end(&runtime, spec).await.0, 0);
    assert!(!inner.join("cache/new").exists());
    runtime.remove("nested", true).await.unwrap();
    assert!(inner.join("new").exists());
}
