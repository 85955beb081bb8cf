use super::*;
use crate::testing::World;
use shoal_model::{ErrorKind, RegistryAuth, Rotations, docker};

#[test]
fn a_network_is_removed_only_after_its_service() {
    let mut world = World::new();
    let spec = docker::NetworkCreateRequest { name: "front".to_owned(), ..Default::default() };
    world.apply(create_network(&world.state, "net-front".to_owned(), &spec).unwrap());
    world.service("web", 1, &["front"], |_| {});
    let error = remove_network(&world.state, "net-front", world.now).unwrap_err();
    assert!(error.message.contains("network net-front is in use by service"), "{error:?}");

    world.apply(remove_service(&world.state, &world.of("web").id).unwrap());
    world.apply(remove_network(&world.state, "net-front", world.now).unwrap());
    assert!(world.state.network_named("front").is_none());
}

#[test]
fn an_update_needs_the_current_version_and_cannot_rename_a_service() {
    let mut world = World::new();
    world.service("web", 1, &[], |_| {});
    let present = world.of("web");
    let stale = service_at(&world.state, &present.id, present.meta.version - 1);
    assert!(stale.unwrap_err().is_out_of_sequence());

    let spec = docker::ServiceSpec { name: Some("other".to_owned()), ..present.spec.clone() };
    let auth = RegistryAuth::Present;
    let renamed = updated_service(&world.state, present, Some(spec), auth, world.now, |_| None);
    assert_eq!(renamed.unwrap_err().kind, ErrorKind::Unimplemented);
}

#[test]
fn the_unlock_key_follows_autolock_and_changes_only_on_request() {
    let mut cluster = World::new().state.cluster.clone().unwrap();
    for (autolock, unlock_key, offered, expected) in [
        (true, false, "first", Some("first")),
        (true, false, "second", Some("first")),
        (true, true, "third", Some("third")),
        (false, true, "fourth", None),
    ] {
        cluster.spec.encryption_config.get_or_insert_default().auto_lock_managers = Some(autolock);
        let rotate = Rotations { unlock_key, ..Rotations::default() };
        rotate_credentials(&mut cluster, rotate, || panic!("a new token"), || offered.to_owned());
        assert_eq!(cluster.unlock_key.as_deref(), expected);
    }
}
