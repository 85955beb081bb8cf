use super::*;
use crate::retention::{MAX_HISTORY_BYTES, MAX_REMOVED_STACKS};
use serde_json::json;
use shoal_model::{
    DataFormat, DependencyKind, Object, ObjectKind, Service,
    data::DataId,
    stacks::{History, MAX_REVISIONS, MountRecord, retained_images},
};
use std::{collections::BTreeSet, sync::Arc};

struct World {
    state: State,
    ledger: Ledger,
    now: Now,
    stack: String,
}

impl World {
    fn new() -> World {
        let now = Now { time: Timestamp(1), uptime: Duration::ZERO };
        let mut world =
            World { state: State::default(), ledger: Ledger::default(), now, stack: "shop".into() };
        world.apply(vec![world.state.migration(DataFormat::V7)]);
        world
    }

    fn apply(&mut self, changes: Vec<Change>) {
        self.state.apply(self.state.version + 1, self.now.time, changes).unwrap();
    }

    fn run_service(&mut self, version: usize) {
        let spec = release(version).content.services.remove(0).spec;
        let service = Service::new("web".to_owned(), spec, self.now.time);
        self.apply(vec![Change::Put(Object::Service(Arc::new(service)))]);
    }

    fn wait(&mut self, time: Duration) {
        self.now = Now { time: self.now.time.after(time), uptime: self.now.uptime + time };
        let changes = self.ledger.handle_timeout(&self.state, self.now).unwrap();
        self.apply(changes);
    }

    /// Makes the call twice, as after a lost response.
    fn call(&mut self, user: &str, action: LeaseAction) -> Result<StackCall, HistoryError> {
        let call = StackCall { stack: self.stack.clone(), lease: LeaseId(user.into()), action };
        let changes = self.ledger.handle_call(&self.state, &call, self.now)?;
        self.apply(changes);
        assert_eq!(self.ledger.handle_call(&self.state, &call, self.now), Ok(Vec::new()));
        Ok(call)
    }

    fn acquires(&mut self, user: &str) -> bool {
        let call = self.call(user, LeaseAction::Acquire(user.into())).unwrap();
        matches!(acquisition(&self.state, &call).unwrap(), Acquisition::Granted { .. })
    }

    fn begin(&mut self, user: &str, beginning: &Beginning) -> Result<(), HistoryError> {
        let packed = Draft::pack(&self.stack, beginning.clone())?;
        let grants = Some(vec![docker::Mount::default()]);
        self.call(user, LeaseAction::Begin { packed, permit: None, grants }).map(drop)
    }

    fn deploy(&mut self, beginning: &Beginning, outcome: Outcome) {
        assert!(self.acquires("ci"));
        self.begin("ci", beginning).unwrap();
        self.call("ci", LeaseAction::Finish(outcome)).unwrap();
        self.wait(Duration::from_secs(1));
    }

    fn history(&self) -> History {
        revisions::list(&self.state, &self.stack).unwrap()
    }

    fn outcomes(&self) -> Vec<Outcome> {
        self.history().revisions.iter().map(|revision| revision.outcome).collect()
    }
}

fn release(version: usize) -> Beginning {
    let spec = json!({
        "Name": "shop_web",
        "Labels": { shoal_roles::STACK_LABEL: "shop" },
        "TaskTemplate": { "ContainerSpec": { "Image": format!("shop_web:{version}") } },
    });
    let content = json!({
        "Services": [{ "Name": "web", "Spec": spec }],
        "Secrets": [format!("key.v{version}")],
    });
    Beginning { content: serde_json::from_value(content).unwrap(), ..Beginning::default() }
}

fn unchanged(version: usize) -> Beginning {
    Beginning { is_unchanged: true, ..release(version) }
}

#[test]
fn a_renewed_lease_keeps_others_out_until_it_is_released() {
    let mut world = World::new();
    assert!(world.acquires("first"));
    for _ in 0..5 {
        world.wait(LEASE_TIME / 2);
        assert!(!world.acquires("second"));
        world.call("first", LeaseAction::Renew).unwrap();
    }
    world.call("first", LeaseAction::Finish(Outcome::Failed)).unwrap();
    assert!(world.acquires("second"));
    assert_eq!(world.outcomes(), []);
}

#[test]
fn a_silent_client_loses_its_lease_to_the_next_and_stays_fenced() {
    let mut world = World::new();
    assert!(world.acquires("first"));
    world.begin("first", &release(1)).unwrap();
    world.wait(LEASE_TIME);
    world.deploy(&unchanged(1), Outcome::Succeeded);
    for action in [LeaseAction::Renew, LeaseAction::Finish(Outcome::Succeeded)] {
        assert_eq!(world.call("first", action).err(), Some(HistoryError::LeaseLost("shop".into())));
    }
    assert_eq!(world.outcomes(), [Outcome::Interrupted, Outcome::Succeeded]);
}

#[test]
fn a_stalled_client_continues_if_nobody_took_its_lease() {
    let mut world = World::new();
    assert!(world.acquires("first"));
    world.begin("first", &release(1)).unwrap();
    world.wait(LEASE_TIME);
    assert_eq!(world.outcomes(), [Outcome::Interrupted]);
    world.call("first", LeaseAction::Renew).unwrap();
    assert_eq!(world.outcomes(), [Outcome::InProgress]);
    world.wait(ABANDON_TIME);
    world.wait(LEASE_TIME);
    assert!(world.ledger.is_idle());
}

#[test]
fn a_new_leader_gives_a_lease_its_full_time_whatever_its_clock_says() {
    let mut world = World::new();
    assert!(world.acquires("first"));
    world.ledger = Ledger::default();
    world.wait(ABANDON_TIME);
    assert!(!world.acquires("second"));
    world.wait(LEASE_TIME);
    assert!(world.acquires("second"));
}

#[test]
fn a_running_stack_gets_its_first_revision_without_a_change() {
    let mut world = World::new();
    world.run_service(1);
    let service = world.state.services["web"].clone();
    let shown = revisions::get(&world.state, "shop", RevisionNumber(1)).unwrap().decode().unwrap();
    world.deploy(&unchanged(1), Outcome::Succeeded);
    assert_eq!(world.outcomes(), [Outcome::Adopted]);
    assert_eq!(
        revisions::get(&world.state, "shop", RevisionNumber(1)).unwrap().decode(),
        Ok(shown)
    );
    assert_eq!(world.state.services["web"], service);
}

#[test]
fn only_a_complete_deployment_grants_its_mounts() {
    let mut world = World::new();
    world.run_service(1);
    world.deploy(&unchanged(1), Outcome::Failed);
    assert_eq!(GRANTS.get(&world.state, "shop"), Ok(None));
    world.deploy(&unchanged(1), Outcome::Succeeded);
    assert_eq!(GRANTS.get(&world.state, "shop").unwrap().unwrap().len(), 1);
}

#[test]
fn expired_revisions_release_what_they_used_but_the_last_complete_one_stays() {
    let mut world = World::new();
    world.run_service(1);
    for version in 2..=MAX_REVISIONS {
        world.deploy(&release(version), Outcome::Failed);
    }
    let records = world.state.records.len();
    let is_kept = |world: &World| {
        let image = retained_images(&world.state).unwrap().contains("shop_web:2");
        [image, world.history().keeps(DependencyKind::Secret, "key.v2")]
    };
    assert_eq!(is_kept(&world), [true; 2]);
    world.deploy(&release(99), Outcome::Failed);
    assert_eq!(is_kept(&world), [false; 2]);
    assert_eq!(world.state.records.len(), records);
    assert_eq!(world.history().rollback_target().unwrap().number, RevisionNumber(1));

    world.apply(vec![Change::Delete(ObjectKind::Service, "web".into())]);
    assert_eq!(retained_images(&world.state), Ok(BTreeSet::new()));
    assert_eq!(world.outcomes().len(), MAX_REVISIONS);
}

#[test]
fn large_revisions_span_records_within_the_limits() {
    let mount = MountRecord {
        service: "shop_web".into(),
        target: "/data".repeat(200),
        source: "data".into(),
        data: DataId::parse("shop_data"),
        nodes: BTreeSet::new(),
        is_writable: true,
    };
    let mut large = release(1);
    large.content.mounts = vec![mount.clone(); 1_000];
    let mut world = World::new();
    for _ in 0..4 {
        world.deploy(&large, Outcome::Succeeded);
    }
    let stored = world.state.records.values().map(|record| record.content.bytes().len());
    assert!(stored.sum::<usize>() < MAX_HISTORY_BYTES);
    let uses = shoal_model::stacks::uses(&world.state, "shop", RevisionNumber(4)).unwrap();
    assert!(uses.mounts == large.content.mounts);

    large.content.mounts = vec![mount; 1_500];
    assert!(world.acquires("ci"));
    assert_eq!(world.begin("ci", &large), Err(HistoryError::TooLarge));
}

#[test]
fn the_oldest_removed_stacks_are_forgotten_and_running_ones_are_not() {
    let mut world = World::new();
    world.run_service(1);
    world.deploy(&release(2), Outcome::Succeeded);
    for number in 0..MAX_REMOVED_STACKS + 2 {
        world.stack = format!("preview{number}");
        world.deploy(&release(1), Outcome::Succeeded);
    }
    assert!(!world.state.records.keys().any(|id| id.contains("preview0")));
    assert!(
        ["shop", "preview1"].iter().all(|stack| HISTORIES.bytes(&world.state, stack).is_some())
    );
}
