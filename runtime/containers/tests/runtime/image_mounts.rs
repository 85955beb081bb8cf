//! Tests the files of other images in a container.

use std::path::Path;

use crate::common::{Home, run_to_end, script};
use serde_json::json;
use shoal_containers::{ImageMount, Mount};
use shoal_images::testimage::{busybox_layer, docker_archive};

fn pages(target: &str, subpath: Option<&str>) -> Mount {
    Mount::Image(ImageMount {
        image: "pages:1".to_owned(),
        target: target.into(),
        subpath: subpath.map(str::to_owned),
        ..ImageMount::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_mounted_read_only_and_stays_as_long_as_the_container() {
    let home = Home::new();
    let files: [(&str, &[u8], u32); 1] = [("srv/page", b"text", 0o644)];
    let layer = busybox_layer(Path::new("/bin/busybox"), &files).unwrap();
    let archive = docker_archive("pages:1", json!({ "Cmd": ["sh"] }), &[layer]).unwrap();
    home.images.load(archive.as_slice()).unwrap();
    let runtime = home.runtime().await;
    let mut reader = script("reader", "cat /all/srv/page /part/page; touch /part/new");
    reader.mounts = vec![pages("/all", None), pages("/part", Some("srv/"))];
    let (code, out, err) = run_to_end(&runtime, reader).await;
    assert_eq!((code, out.as_str()), (1, "texttext"));
    assert!(err.contains("Read-only file system"), "{err}");

    let shown = runtime.inspect("reader").unwrap();
    let mount = &shown.mounts[0];
    assert_eq!((mount.kind, &*mount.name, mount.read_write), ("image", "pages:1", false));
    let used = home.images.remove("pages:1", false).unwrap_err().to_string();
    assert!(used.contains(&shown.id[..12]), "{used}");
    runtime.remove("reader", false).await.unwrap();
    home.images.remove("pages:1", false).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_container_works_after_its_images_were_removed_by_force() {
    let home = Home::new();
    let files: [(&str, &[u8], u32); 1] = [("srv/page", b"text", 0o644)];
    let layer = busybox_layer(Path::new("/bin/busybox"), &files).unwrap();
    let archive = docker_archive("pages:1", json!({ "Cmd": ["sh"] }), &[layer]).unwrap();
    home.images.load(archive.as_slice()).unwrap();
    let runtime = home.runtime().await;
    let mut keeper = script("keeper", "cat /all/srv/page >>/kept");
    keeper.mounts = vec![pages("/all", None)];
    assert_eq!(run_to_end(&runtime, keeper).await.0, 0);
    for image in ["pages:1", crate::common::IMAGE] {
        home.images.remove(image, true).unwrap();
        assert!(home.images.resolve(image).is_err());
    }

    assert_eq!(runtime.stat_path("keeper", "/kept").await.unwrap().size, 4);
    assert!(!runtime.changes("keeper").await.unwrap().is_empty());
    runtime.start("keeper").await.unwrap();
    runtime.wait("keeper").await.unwrap();
    assert_eq!(runtime.stat_path("keeper", "/kept").await.unwrap().size, 8);
    let image_id = runtime.inspect("keeper").unwrap().image_id;
    runtime.remove("keeper", false).await.unwrap();
    assert!(home.images.resolve_held(&image_id).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_outside_of_its_image_is_refused() {
    let home = Home::new();
    let runtime = home.runtime().await;
    for subpath in ["/etc", "../etc", "a/../../b"] {
        let mut spec = script("out", "true");
        spec.mounts = vec![pages("/part", Some(subpath))];
        let error = runtime.create(spec).await.unwrap_err().to_string();
        assert!(error.contains("subpath must be a relative path"), "{subpath}: {error}");
    }
}
