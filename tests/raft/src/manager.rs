//! A manager's process: the store and its server.

use crate::{
    history::Rule,
    shared::{Shared, manager_name},
    wire::{Answer, Calls, Failure, Order, PORT, Request, receive, send},
};
use futures_util::future::join_all;
use shoal_common::chain;
use shoal_model::{Change, Node, NodeState, Object};
use shoal_store::{RaftCall, Store, StoreConfig, StoreError, Transport};
use std::{
    collections::BTreeMap, future::pending, net::Ipv4Addr, rc::Rc, sync::Arc, time::Duration,
};
use tokio::{task::spawn_local, time::timeout};
use turmoil::net::{TcpListener, TcpStream};

/// Timeout for a change of the cluster.
const ORDER_TIMEOUT: Duration = Duration::from_secs(4);

/// Runs until the simulation ends the host.
pub(crate) async fn run(shared: Rc<Shared>, number: usize) -> turmoil::Result {
    shared.register_runtime(number);
    let store = match open(&shared, number).await {
        Ok(store) => store,
        Err(StoreError::Removed { .. }) => {
            shared.note(format!("m{number} finds that it was removed"));
            return pending().await;
        }
        Err(error) => {
            record_failure(
                &shared,
                number,
                Rule::Opened,
                format!("cannot be opened: {}", chain(&error)),
            );
            return pending().await;
        }
    };
    shared.stores.borrow_mut().insert(number, store.clone());
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    let mut failed = store.failed();
    loop {
        tokio::select! {
            biased;
            reason = failed.wait_for(Option::is_some) => {
                let reason = reason.ok().and_then(|reason| reason.clone()).unwrap_or_default();
                shared.stores.borrow_mut().remove(&number);
                record_failure(&shared, number, Rule::Failed, reason);
                return pending().await;
            }
            accepted = listener.accept() => {
                let (stream, _) = accepted?;
                spawn_local(serve(store.clone(), stream));
            }
        }
    }
}

/// Records that the store has failed. Only a fault of its disk allows that.
fn record_failure(shared: &Shared, number: usize, rule: Rule, reason: String) {
    if shared.disks[number].is_healthy() {
        shared.violate(rule, format!("m{number} has failed without a fault of its disk: {reason}"));
    } else {
        shared.note(format!("m{number} has failed: {reason}"));
    }
    shared.failed.borrow_mut().insert(number, reason);
}

/// Opens the existing store. Without one the first manager creates the cluster, and others wait to
/// be added.
async fn open(shared: &Shared, number: usize) -> Result<Store, StoreError> {
    let name = manager_name(number);
    let disk = &shared.disks[number];
    let (snapshot_interval, snapshot_keep) = shared.snapshots;
    let config = StoreConfig {
        snapshot_interval,
        snapshot_keep,
        ..StoreConfig::new(disk.dir(), name.as_str())
    };
    let far = shared.round_trip.map(|round_trip| (round_trip, shared.below(u64::MAX)));
    let calls: Arc<dyn Transport> = Arc::new(Calls::new(name.clone(), far));
    disk.opening();
    match Store::open(config.clone(), calls.clone()).await {
        Err(StoreError::Missing { .. }) => {}
        opened => return opened,
    }
    disk.opening();
    if number > 0 || shared.bootstrapped.get() {
        return Store::join(config, calls).await;
    }
    let store = Store::bootstrap(config, &addr(&name), calls).await?;
    shared.bootstrapped.set(true);
    Ok(store)
}

fn addr(name: &str) -> String {
    format!("{name}:{PORT}")
}

/// Answers the requests of one connection, one after another.
async fn serve(store: Store, mut stream: TcpStream) {
    while let Ok(request) = receive(&mut stream).await {
        let answer = answer(&store, request).await;
        if send(&mut stream, &answer).await.is_err() {
            return;
        }
    }
}

async fn answer(store: &Store, request: Request) -> Answer {
    match request {
        Request::Raft { from, call, request } => Answer::Raft(match RaftCall::named(&call) {
            Some(call) => store.handle(&from, call, &request).await.map_err(|e| e.to_string()),
            None => Err(format!("there is no call {call}")),
        }),
        Request::Make(ids) => {
            let made = ids.iter().map(|id| store.propose(vec![make(id)]));
            let made = join_all(made).await;
            Answer::Made(made.into_iter().map(|result| result.map_err(failure)).collect())
        }
        Request::Count => {
            Answer::Counted(store.barrier().await.map(|()| count(store)).map_err(failure))
        }
        Request::Order(order) => {
            Answer::Done(match timeout(ORDER_TIMEOUT, execute(store, order)).await {
                Ok(result) => result.map_err(failure),
                Err(_) => Err(Failure::Other("it takes too long".to_owned())),
            })
        }
    }
}

async fn execute(store: &Store, order: Order) -> Result<(), StoreError> {
    match order {
        Order::Add(name) => store.add_member(&name, &addr(&name)).await,
        Order::Remove(name) => store.remove_member(&name).await,
        Order::TransferLeadership => store.transfer_leadership().await.map(drop),
        Order::RotateKey => store.rotate_data_key().await,
    }
}

/// Number of objects by client: an id is the client's name, `-` and a number.
fn count(store: &Store) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    store.read(|state| {
        for id in state.nodes.keys() {
            if let Some((client, _)) = id.split_once('-') {
                *counts.entry(client.to_owned()).or_default() += 1;
            }
        }
    });
    counts
}

fn failure(error: StoreError) -> Failure {
    match error {
        StoreError::Refused(_) => Failure::Refused,
        StoreError::NotLeader { leader } => Failure::Leader(leader),
        other => Failure::Other(chain(&other)),
    }
}

/// A change that creates an object. The store refuses it if the object exists.
fn make(id: &str) -> Change {
    Change::Put(Object::Node(Box::new(Node::new(id.into(), NodeState::Ready))))
}
