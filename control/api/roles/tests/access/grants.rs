//! The paths and volumes that an admin's deployment of `shop` gives to its deployer.
use crate::{apply, empty_state, merge, permit, put, service, spec};
use serde_json::{Value, json};
use shoal_model::{
    ControlCall, RegistryAuth, State,
    data::DataId,
    stacks::{GRANTS, MountRecord, RevisionContent, RevisionService},
};
use shoal_roles::{Scope, grants};
use std::path::Path;

fn bind(path: &str) -> Value {
    json!({ "Type": "bind", "Source": path, "Target": "/a" })
}

fn volume(name: &str) -> Value {
    json!({ "Type": "volume", "Source": name, "Target": "/a" })
}

fn bound_volume(name: &str, path: &str) -> Value {
    let driver = json!({ "Options": { "o": "bind", "type": "none", "device": path } });
    with(volume(name), json!({ "VolumeOptions": { "DriverConfig": driver } }))
}

fn read_only(mount: Value) -> Value {
    with(mount, json!({ "ReadOnly": true }))
}

fn with(mut value: Value, more: Value) -> Value {
    merge(&mut value, &more);
    value
}

fn mounting(mounts: &[Value]) -> Value {
    json!({ "TaskTemplate": { "ContainerSpec": { "Mounts": mounts } } })
}

fn content(more: &Value) -> RevisionContent {
    let service = RevisionService { spec: spec("shop", "db", more), ..Default::default() };
    RevisionContent { services: vec![service], ..Default::default() }
}

fn give(state: &mut State, stack: &str, mounts: &[Value]) {
    let given = grants(state, stack, &content(&mounting(mounts)), &[Path::new("/disk/shoal")]);
    let changes = GRANTS.put(state, stack, &given).unwrap();
    apply(state, changes);
}

fn given(mounts: &[Value]) -> State {
    let mut state = empty_state();
    give(&mut state, "shop", mounts);
    state
}

fn create(state: &State, more: &Value) -> Result<(), String> {
    let spec = Box::new(spec("shop", "renamed", more));
    let call = ControlCall::CreateService { spec, auth: RegistryAuth::Present };
    Scope::new(state, &permit()).check_call(&call).map_err(|why| why.to_string())
}

fn mount(state: &State, mount: &Value) -> Result<(), String> {
    create(state, &mounting(std::slice::from_ref(mount)))
}

#[test]
fn a_deployer_mounts_exactly_what_an_admin_deployed() {
    let mounts = [
        bind("/srv/shop/data"),
        read_only(bind("/home/ann/shop/certs")),
        read_only(bind("/etc/localtime")),
        volume("compose_db"),
        bound_volume("shop_media", "/mnt/media"),
    ];
    let mut state = given(&mounts);
    give(&mut state, "blog", &[bind("/srv/blog")]);
    assert_eq!(create(&state, &mounting(&mounts)), Ok(()));
    assert_eq!(mount(&state, &read_only(bind("/srv/shop/data"))), Ok(()));
    for other in [
        bind("/srv/shop"),
        bind("/srv/blog"),
        bind("/srv/shop/data/link"),
        bind("/srv/shop/data/link/.."),
        bind("/home/ann/shop/certs"),
        with(bind("/srv/shop/data"), json!({ "BindOptions": { "Propagation": "rshared" } })),
        with(bind("/srv/shop/data"), json!({ "VolumeOptions": { "Subpath": "link" } })),
        with(mounts[1].clone(), json!({ "BindOptions": { "ReadOnlyNonRecursive": true } })),
        volume("compose_other"),
        bound_volume("compose_db", "/srv"),
        bound_volume("shop_media", "/"),
    ] {
        assert!(mount(&state, &other).is_err(), "{other}");
    }
    let wider = json!({ "Labels": { shoal_labels::BIND_PATHS: r#"["/srv"]"# } });
    assert!(create(&state, &with(mounting(&mounts), wider)).is_err());
}

#[test]
fn the_next_deployment_of_an_admin_withdraws_a_path_and_the_refusal_names_the_way_back() {
    let mut state = given(&[bind("/srv/data")]);
    give(&mut state, "shop", &[]);
    let refusal = mount(&state, &bind("/srv/data")).unwrap_err();
    assert!(refusal.contains("have an admin run `shoal stack deploy`"), "{refusal}");
}

#[test]
fn system_paths_never_pass() {
    let paths = "/ /var/run/docker.sock /srv/api.sock/ //run /etc/cron.d /var/lib /root /root/.ssh \
                 /home/ann /srv/../etc /disk /disk/shoal/swarm /srv/{{.Service.Name}}";
    for path in paths.split_whitespace() {
        for one in [bind(path), read_only(bind(path)), bound_volume("shop_data", path)] {
            assert!(mount(&given(std::slice::from_ref(&one)), &one).is_err(), "{one}");
        }
    }
    assert!(mount(&given(&[bind("/etc/localtime")]), &bind("/etc/localtime")).is_err());
}

#[test]
fn no_mounted_path_can_be_replaced_with_a_link() {
    let inner = [bind("/srv/app/conf")];
    let mut state = given(&[bind("/srv/app"), inner[0].clone()]);
    assert!(create(&state, &mounting(&inner)).unwrap_err().contains("link"));
    put(&mut state, service("blog", "web", &mounting(&inner)));
    assert!(mount(&state, &bind("/srv/app")).is_err());
    assert_eq!(mount(&state, &read_only(bind("/srv/app"))), Ok(()));
}

#[test]
fn a_deployers_revision_has_only_the_deployers_rights() {
    let state = given(&[bind("/srv/data")]);
    let permit = permit();
    let scope = Scope::new(&state, &permit);
    let check = |more: &Value| scope.check_revision(&content(more), |_| false);
    let container = |fields| json!({ "TaskTemplate": { "ContainerSpec": fields } });
    let secret =
        |name| container(json!({ "Secrets": [{ "SecretName": name, "File": { "Name": "a" } }] }));
    let network = |name| json!({ "TaskTemplate": { "Networks": [{ "Target": name }] } });
    for own in [mounting(&[bind("/srv/data")]), secret("shop_key"), network("shop_default")] {
        assert_eq!(check(&own), Ok(()));
    }
    for forged in [
        mounting(&[bind("/srv/other")]),
        secret("blog_key"),
        network("host"),
        container(json!({ "CapabilityAdd": ["SYS_ADMIN"] })),
        json!({ "Name": "blog_web" }),
        json!({ "Labels": { shoal_labels::BACKUP_KEEP: "1" } }),
    ] {
        assert!(check(&forged).is_err(), "{forged}");
    }
    let may_record = |name| {
        scope.may_record(&MountRecord {
            service: "shop_db".into(),
            target: "/a".into(),
            source: "./data".into(),
            data: DataId::parse(name),
            nodes: Default::default(),
            is_writable: true,
        })
    };
    assert_eq!(
        ["/srv/data", "shop_db", "/srv", "blog_db"].map(may_record),
        [true, true, false, false]
    );
}
