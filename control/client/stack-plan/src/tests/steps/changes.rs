//! What a deployment says about its changes.
use super::*;
use shoal_labels::VERSION_OF;
use shoal_model::{DependencyKind, stacks::Origin};

#[test]
fn another_image_is_named_whether_its_tag_its_digest_or_only_its_id_differs() {
    let cluster = running(WEB);
    let said = |file: &str, preview: Preview| {
        settled(&request(file), &cluster, &[("web", preview)]).messages.changes
    };
    let pinned = WEB.replace("web:1", &format!("web:1@sha256:{}", "a".repeat(64)));
    assert_eq!(
        said(&WEB.replace(":1", ":2"), changes(&["Image"])),
        ["shop_web: image web:1 -> web:2"]
    );
    assert_eq!(said(&pinned, changes(&["Image"])), ["shop_web: image web:1 -> web:1@aaaaaaaaaaaa"]);
    assert_eq!(said(WEB, images("old", "new")), ["shop_web: image web:1 (old) -> web:1 (new)"]);
    assert!(said(&WEB.replace("A=1", "A=2"), changes(&["Env"])).is_empty());
}

#[test]
fn a_return_to_a_former_version_is_a_warning() {
    let file =
        "{ services: { web: { image: web, configs: [a] } }, configs: { a: { content: x } } }";
    let mut cluster = running(file);
    for (created, name) in [(1, "shop_a"), (2, "shop_a.v2")] {
        cluster.files.push(StoredFile {
            kind: DependencyKind::Config,
            id: name.into(),
            version: 1,
            created: Some(Timestamp(created)),
            name: name.into(),
            labels: [(VERSION_OF.into(), "shop_a".into())].into(),
        });
    }
    let mut said = |running: &str, wanted: &str| {
        let mounted = web(&mut cluster).spec.container_mut().configs.as_mut().unwrap();
        mounted[0].config_name = Some(running.into());
        cluster.same_content = [(wanted.into(), ["a".into()].into())].into();
        settled(&request(file), &cluster, &[("web", changes(&["Configs"]))]).messages
    };
    let warnings = said("shop_a.v2", "shop_a").warnings.concat();
    assert!(
        warnings.contains("shop_a returns to a former value: shop_a.v2 -> shop_a."),
        "{warnings}"
    );
    let forward = said("shop_a", "shop_a.v2");
    assert!(forward.changes[0].ends_with("shop_a -> shop_a.v2"), "{forward:?}");
    assert!(!forward.warnings.concat().contains("former"), "{forward:?}");
    assert!(said("shop_a", "shop_a").changes.is_empty());
}

#[test]
fn a_change_from_another_place_names_where_the_last_revision_came_from() {
    let mut cluster = running(WEB);
    cluster.revisions[0].origin =
        Origin { machine: "laptop".into(), directory: "/shop".into(), ..Origin::default() };
    let said = |machine: &str, directory: &str, preview: Preview| {
        let request =
            Request { machine: machine.into(), directory: directory.into(), ..request(WEB) };
        settled(&request, &cluster, &[("web", preview)]).messages.changes.concat()
    };
    assert!(said("node1", "/shop", changes(&["Env"])).contains("another place: laptop:/shop."));
    assert!(
        said("laptop", "/old", changes(&["Env"]))
            .contains("comes from laptop:/old. If this is another project")
    );
    assert_eq!(said("laptop", "/shop", changes(&["Env"])), "");
    assert_eq!(said("node1", "/shop", Preview::default()), "");
}
