//! Holds the addresses that the leader gives this node, and reports which others it could hold.
//!
//! The daemon runs [`Holder::run`], and so does the supervisor while no daemon runs. It has one more
//! tokio task for each run of a cloud's command, and for each address that it hands over.
mod address;
mod command;
mod handover;

use address::Address;
use futures_util::future::join_all;
use shoal_common::{
    Boxed, Durability, JsonFile, OnDamage, boxed, chain,
    repairs::{self, Repaired},
    replace_file, spawn, tick,
};
use shoal_feature_registration::{Contact, NodeContext, NodePart, Opened};
use shoal_links::Links;
use shoal_model::floating::{AddressOrders, AddressReport, Fitness};
use shoal_network::NodePlane;
use shoal_node_server::{KnownManagers, check_caller};
use shoal_processes::{RepairPace, deleted::is_missing};
use shoal_rpc::{
    Json,
    addresses_server::{Addresses, AddressesServer},
};
use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Mutex, watch},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, service::Routes};

const INTERVAL: Duration = Duration::from_secs(1);
/// A leader that has had a session with the node for this long without giving orders has none for it.
const UNWANTED: Duration = Duration::from_secs(20);

pub(crate) fn open(node: &NodeContext) -> Opened {
    Ok(Box::new(InDaemon {
        holder: Holder::new(Links::new()?, &node.exec_root, node.address_command.clone()),
        managers: Arc::clone(&node.managers),
        contact: Arc::clone(&node.contact),
    }))
}

struct InDaemon {
    holder: Arc<Holder>,
    managers: Arc<dyn KnownManagers>,
    contact: Arc<dyn Fn() -> Contact + Send + Sync>,
}

impl NodePart for InDaemon {
    fn run(&self) -> Boxed<'static, ()> {
        let contact = Arc::clone(&self.contact);
        Arc::clone(&self.holder).run(Box::new(move || (*contact)()))
    }

    fn add_service(&self, services: Routes) -> Routes {
        services.add_service(self.holder.service(Arc::clone(&self.managers)))
    }

    fn set_plane(&self, plane: Arc<NodePlane>) {
        self.holder.set_plane(plane);
    }

    fn prepare_restart(&self) -> Boxed<'_, ()> {
        self.holder.prepare_restart()
    }
}

/// The floating addresses of a node.
pub struct Holder {
    links: Links,
    /// The last orders, for the next process. A reboot ends them.
    file: PathBuf,
    command: Option<PathBuf>,
    /// When the leader has last given orders.
    heard: watch::Sender<Option<Instant>>,
    held: Mutex<Held>,
    plane: OnceLock<Arc<NodePlane>>,
}

#[derive(Default)]
struct Held {
    orders: AddressOrders,
    addresses: BTreeMap<IpAddr, Address>,
    report: AddressReport,
    /// Addresses that stay until their next holder answers.
    handovers: BTreeMap<IpAddr, AbortOnDropHandle<()>>,
}

impl Holder {
    /// Goes on with the orders in this run-time directory. `command` moves an address in a cloud.
    pub fn new(links: Links, exec_root: &Path, command: Option<PathBuf>) -> Arc<Holder> {
        let file = exec_root.join("addresses.json");
        let orders = saved_orders(&file);
        let held = Held { orders, ..Held::default() }.into();
        let heard = watch::Sender::default();
        Arc::new(Holder { links, file, command, heard, held, plane: OnceLock::new() })
    }

    /// From now on, an address is taken only when published ports answer at it.
    pub fn set_plane(&self, plane: Arc<NodePlane>) {
        self.plane.get_or_init(|| plane);
    }

    /// Makes the addresses outlast a restart. Call it after [`Self::run`] was cancelled.
    #[boxed]
    pub async fn prepare_restart(&self) {
        for one in &self.held.lock().await.orders.hold {
            handover::to_next_process(&self.links, one).await;
        }
    }

    /// The service for the node's server.
    pub fn service(self: &Arc<Self>, managers: Arc<dyn KnownManagers>) -> AddressesServer<Orders> {
        AddressesServer::new(Orders(Arc::clone(self), managers))
    }

    /// Renews and defends the addresses. Never returns.
    #[boxed]
    pub async fn run(self: Arc<Self>, contact: Box<dyn Fn() -> Contact + Send + Sync>) {
        let mut in_session_since = Instant::now();
        let mut heard = self.heard.subscribe();
        let mut pace = RepairPace::default();
        loop {
            let (mut held, contact) = (self.held.lock().await, contact());
            if contact != Contact::Session {
                in_session_since = Instant::now();
            }
            if contact == Contact::Left || in_session_since.elapsed().min(self.age()) > UNWANTED {
                self.adopt(&mut held, AddressOrders::default()).await;
            }
            self.tend(&mut held).await;
            let is_idle = held.orders == AddressOrders::default();
            if !is_idle
                && is_missing(&self.file)
                && pace.admits(Instant::now())
                && self.save(&held.orders)
            {
                repairs::record(Repaired::File, &self.file.to_string_lossy(), "it was missing");
            }
            // Orders arrive under the same lock, so none are missed.
            heard.mark_unchanged();
            drop(held);
            if is_idle {
                // This cannot fail, since `self` has the sender.
                let _ = heard.changed().await;
                in_session_since = Instant::now();
                tick(INTERVAL).await;
            } else {
                sleep(INTERVAL).await;
            }
        }
    }

    fn age(&self) -> Duration {
        self.heard.borrow().map_or(Duration::MAX, |time| time.elapsed())
    }

    /// Returns whether the file was written.
    fn save(&self, orders: &AddressOrders) -> bool {
        let json = serde_json::to_vec(orders).unwrap_or_default();
        let written = replace_file(&self.file, &json, Durability::ProcessEnd);
        if let Err(error) = &written {
            tracing::warn!(%error, "floating addresses will not be kept after this daemon exits");
        }
        written.is_ok()
    }

    /// Returns whether the orders are new.
    async fn adopt(&self, held: &mut Held, orders: AddressOrders) -> bool {
        if held.orders == orders {
            return false;
        }
        self.save(&orders);
        let is_ours = |address: IpAddr| orders.hold.iter().any(|one| one.address == address);
        held.handovers.retain(|address, task| !task.is_finished() && !is_ours(*address));
        for former in held.orders.hold.iter().filter(|former| !is_ours(former.address)) {
            let next = orders.consider.iter().find(|one| one.address == former.address);
            if next.is_some_and(|one| one.holder.is_some()) {
                let task = spawn(handover::to_next_holder(former.clone()));
                held.handovers.insert(former.address, AbortOnDropHandle::new(task));
            } else if let Err(error) = self.links.drop_floating(former.address).await {
                tracing::warn!(
                    error = chain(&error),
                    "a floating address will remain until its lifetime expires"
                );
            }
        }
        held.orders = orders;
        true
    }

    async fn tend(&self, Held { orders, addresses, report, .. }: &mut Held) {
        let all = orders
            .hold
            .iter()
            .map(|one| (one, true))
            .chain(orders.consider.iter().map(|one| (one, false)));
        let all = BTreeMap::from_iter(all.map(|order| (order.0.address, order)));
        *addresses = all.keys().map(|ip| (*ip, addresses.remove(ip).unwrap_or_default())).collect();
        let mut tended = Vec::new();
        for (address, (one, is_ours)) in addresses.values_mut().zip(all.values()) {
            tended.push(address.tend(self, one, *is_ours));
        }
        let fitness = join_all(tended).await;
        let last = std::mem::replace(report, all.into_keys().zip(fitness).collect());
        for (address, fitness) in report.iter().filter(|(ip, now)| last.get(ip) != Some(now)) {
            if let Fitness::Unfit(why) = fitness {
                tracing::info!(%address, why, "this node cannot hold a floating address");
            }
        }
    }
}

fn saved_orders(file: &Path) -> AddressOrders {
    JsonFile::new(file, OnDamage::Ignore)
        .read()
        .unwrap_or_else(|error| {
            error.logged("floating addresses are waiting for the leader's assignment")
        })
        .unwrap_or_default()
}

/// Answers the calls of [`Holder::service`].
pub struct Orders(Arc<Holder>, Arc<dyn KnownManagers>);

#[boxed]
impl Addresses for Orders {
    async fn direct(&self, request: Request<Json>) -> Result<Response<Json>, Status> {
        let Orders(holder, managers) = self;
        check_caller(&**managers, &request)?;
        let invalid = |error: serde_json::Error| Status::invalid_argument(error.to_string());
        let orders = serde_json::from_slice(&request.into_inner().json).map_err(invalid)?;
        let mut held = holder.held.lock().await;
        holder.heard.send_replace(Some(Instant::now()));
        if holder.adopt(&mut held, orders).await {
            holder.tend(&mut held).await;
        }
        Ok(Response::new(Json { json: serde_json::to_vec(&held.report).map_err(invalid)? }))
    }
}
