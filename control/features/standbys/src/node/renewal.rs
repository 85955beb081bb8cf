//! The writer asks its standbys for leases, so that a lost quorum stops no database.
use super::{link, saved_duties};
use futures_util::future::join_all;
use parking_lot::Mutex;
use shoal_common::{boxed, tick};
use shoal_containers::{Leases, uptime};
use shoal_decisions::standby::{LEASE, StandbyNode};
use shoal_identity::{Dialer, NodeCertificate, Traffic};
use shoal_rpc::LeaseRequest;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::timeout;

pub(super) const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(4);

/// Renews the leases of the duties in this directory while no daemon runs. Never returns.
#[boxed]
pub async fn renew_saved_leases(
    directory: PathBuf,
    leases: Leases,
    dialer: Dialer,
    certificate: NodeCertificate,
) {
    let (mut node, certificate) = (StandbyNode::default(), Arc::new(certificate));
    node.handle_saved(saved_duties(&directory).unwrap_or_default(), uptime());
    run(&node.into(), &leases, &dialer, || Some(Arc::clone(&certificate))).await;
}

pub(super) async fn run(
    node: &Mutex<StandbyNode>,
    leases: &Leases,
    dialer: &Dialer,
    certificate: impl Fn() -> Option<Arc<NodeCertificate>>,
) {
    let mut clients = BTreeMap::new();
    loop {
        let (writes, certificate) = (node.lock().duties().writes.clone(), &certificate());
        let renewals = writes.into_values().filter(|duty| duty.pair.lease.is_some()).map(|duty| {
            let (pair, known) = (duty.pair.id, clients.remove(&duty.pair.id));
            timeout(TIMEOUT, async move {
                let mut client = match known {
                    Some(client) => client,
                    None => {
                        let own = certificate.as_deref();
                        // A lease must not wait behind the transfers.
                        link::connect(dialer, own, &duty.pair.standby, duty.peer, Traffic::Calls)
                            .await
                            .ok()?
                    }
                };
                let until = uptime() + LEASE;
                client.lease(LeaseRequest { pair }).await.ok()?;
                let node = node.lock();
                let present = &node.duties().writes.get(&pair)?.pair;
                for name in present.volumes.iter().filter(|_| present.lease.is_some()) {
                    if let Err(error) = leases.extend(name, until) {
                        tracing::error!(volume = name, %error, "cannot renew a lease");
                    }
                }
                Some((pair, client))
            })
        });
        let renewals = join_all(renewals);
        clients = renewals.await.into_iter().flatten().flatten().collect();
        tick(INTERVAL).await;
    }
}
