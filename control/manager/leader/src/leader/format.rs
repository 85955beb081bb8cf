//! Migrates the state to the newest data format, a day after all managers have come to read it. Until
//! then an upgrade can be taken back without a command.
use crate::error::refuse;
use shoal_decisions::wants_protection;
use shoal_model::{
    ControlCall, ControlError, DataFormat, ErrorKind, Node, Role, State, access::TokenCall,
    alerts::AlertCall, backups::BackupCall, docker, floating::AddressCall, network_plugin,
};
use shoal_store::{Store, StoreError};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Each leader counts it anew. A stored time would go on while the cluster is back on an earlier version.
const DELAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The managers are looked at so many times within the delay.
const LOOKS: u32 = 24 * 60;

pub(crate) async fn run(store: Store, stop: CancellationToken) {
    stop.run_until_cancelled(migrate_after(&store, DELAY)).await;
}

async fn migrate_after(store: &Store, delay: Duration) {
    let (mut since, mut start) = (Instant::now(), store.format_start());
    loop {
        sleep(delay / LOOKS).await;
        let was_set = std::mem::replace(&mut start, store.format_start()) != start;
        if was_set || !store.read(can_migrate) {
            since = Instant::now();
        } else if since.elapsed() >= delay {
            match store.set_format(DataFormat::NEWEST).await {
                Ok(()) => {
                    tracing::info!(format = %DataFormat::NEWEST, "the state has a new data format")
                }
                Err(error) => tracing::debug!(%error, "the new data format has to wait"),
            }
        }
    }
}

fn can_migrate(state: &State) -> bool {
    let mut managers = state.nodes.values().filter(|node| node.role == Role::Manager);
    state.format() < DataFormat::NEWEST && !managers.any(|node| lacks(node, DataFormat::NEWEST))
}

/// Whether a node has said that it cannot read a format.
fn lacks(node: &Node, format: DataFormat) -> bool {
    format > DataFormat::V6
        && node.description.as_ref().is_some_and(|own| own.data_format < u32::from(format))
}

/// Refuses to promote a node that could not read the state.
pub(crate) fn check_promotion(state: &State, node: &Node) -> Result<(), ControlError> {
    match node.role == Role::Worker && lacks(node, state.format()) {
        true => Err(too_early(node.hostname())),
        false => Ok(()),
    }
}

pub(crate) fn too_early(node: &str) -> ControlError {
    let text = format!(
        "node {node} has an earlier version, which cannot manage a cluster of data format 7: \
         upgrade it, or run `shoal swarm format 6`"
    );
    refuse(ErrorKind::FailedPrecondition, text)
}

/// Refuses a plugin's network in format 6, whose managers may take it for an overlay.
pub(crate) fn check_network(
    state: &State,
    spec: &docker::NetworkCreateRequest,
) -> Result<(), ControlError> {
    let Some(plugin) = network_plugin(spec).filter(|_| state.format() == DataFormat::V6) else {
        return Ok(());
    };
    let text = format!(
        "a network of the plugin {plugin:?} needs the data format 7: upgrade all managers first"
    );
    Err(refuse(ErrorKind::FailedPrecondition, text))
}

/// Refuses the return to format 6 while there is such a network.
pub(crate) fn check_return(state: &State) -> Result<(), ControlError> {
    let Some(network) = state.networks.values().find(|n| network_plugin(&n.spec).is_some()) else {
        return Ok(());
    };
    let name = network.name();
    let text = format!("the data format 6 has no networks of plugins: remove the network {name}");
    Err(refuse(ErrorKind::FailedPrecondition, text))
}

/// A new cluster has format 6 for its first day, too. So the first use of a feature that needs records
/// migrates at once.
pub(crate) async fn prepare_for(store: &Store, call: &ControlCall) -> Result<(), StoreError> {
    if store.read(|state| migrates_for(state, call)) {
        store.set_format(DataFormat::V7).await?;
    }
    Ok(())
}

/// Whether [`prepare_for`] migrates the state.
pub(crate) fn migrates_for(state: &State, call: &ControlCall) -> bool {
    let needs_records = match call {
        ControlCall::CreateService { spec, .. } | ControlCall::UpdateService { spec, .. } => {
            wants_protection(spec)
        }
        ControlCall::CreateNetwork { request } => network_plugin(request).is_some(),
        ControlCall::Alert(AlertCall::Add(..) | AlertCall::Mute(..))
        | ControlCall::Backup(BackupCall::Enable(_))
        | ControlCall::Token(TokenCall::Create(_))
        | ControlCall::Address(AddressCall::Create(_)) => true,
        _ => false,
    };
    needs_records && state.format() == DataFormat::V6
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{edit, testing};
    use shoal_model::{Change, NodeDescription, Object};
    use shoal_test_support::PATIENCE;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_plugins_network_needs_format_7() {
        let (_directory, store) = testing::new_store().await;
        let (name, driver) = ("lan".to_owned(), Some("weave".to_owned()));
        let spec = docker::NetworkCreateRequest { name, driver, ..Default::default() };
        let call = ControlCall::CreateNetwork { request: Box::new(spec.clone()) };
        let refusal = store.read(|state| check_network(state, &spec)).unwrap_err();
        assert!(refusal.message.contains("upgrade all managers"), "{refusal:?}");

        prepare_for(&store, &call).await.unwrap();
        store.read(|state| check_network(state, &spec)).unwrap();
        store.read(check_return).unwrap();
        let network = shoal_model::Network {
            id: "lan".to_owned(),
            meta: shoal_model::Meta::default(),
            spec,
            ingress: false,
            subnet: shoal_model::placeholder_subnet(1),
            subnet6: None,
        };
        store.propose(vec![Change::Put(Object::Network(Box::new(network)))]).await.unwrap();
        assert!(store.read(check_return).unwrap_err().message.contains("remove the network lan"));
    }

    #[tokio::test]
    async fn the_delay_begins_with_the_last_upgrade_and_again_with_a_return() {
        let ((_directory, store), delay) = (testing::new_store().await, Duration::from_millis(200));
        let worker = Node { description: Some(NodeDescription::default()), ..testing::node("n") };
        let manager = Node { role: Role::Manager, ..worker.clone() };
        store.propose(vec![Change::Put(Object::Node(Box::new(manager)))]).await.unwrap();
        let migrated = async |began: Instant| {
            while store.read(State::format) != DataFormat::V7 {
                sleep(delay / 20).await;
            }
            assert!(began.elapsed() >= delay / 2);
        };
        let course = async {
            sleep(delay * 2).await;
            store.read(|state| check_promotion(state, &worker)).unwrap();
            let upgrade = |node: &mut Node| node.description.as_mut().unwrap().data_format = 7;
            let began = Instant::now();
            edit::node(&store, "n", upgrade).await.unwrap();
            migrated(began).await;
            store.read(|state| check_promotion(state, &worker)).unwrap_err();
            let began = Instant::now();
            store.set_format(DataFormat::V6).await.unwrap();
            migrated(began).await;
        };
        tokio::select! {
            biased;
            () = migrate_after(&store, delay) => unreachable!(),
            ended = timeout(PATIENCE, course) => ended.unwrap(),
        }
    }
}
