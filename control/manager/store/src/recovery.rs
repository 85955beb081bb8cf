//! Creates a new cluster from one manager's store, when the other managers are lost for good.

use crate::{
    Store, StoreConfig,
    disk::Disk,
    environment::blocking,
    error::StoreError,
    transport::Transport,
    types::{Entry, ManagerId, Membership, Peer, Vote},
};
use openraft::{CommittedLeaderId, EntryPayload, LogId};
use shoal_common::boxed;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl Store {
    /// Opens this node's store as that of a new cluster whose only manager this node is, with its
    /// present state. Entries that only the other managers had are lost, and their stores must not
    /// run any more. The state still lists their nodes as managers; the caller has to change that.
    #[boxed]
    pub async fn force_new_cluster(
        config: StoreConfig,
        own_addr: &str,
        transport: Arc<dyn Transport>,
    ) -> Result<Store, StoreError> {
        let node_id = config.manager_id()?;
        let (dir, keys, addr) = (config.dir.clone(), config.keys.clone(), own_addr.to_owned());
        blocking(move || {
            let disk = Disk::open(&dir, &keys, false)?;
            disk.check_owner(&dir, node_id)?;
            match forget_others(&disk, node_id, addr)? {
                true => Ok(()),
                false => Err(StoreError::Missing { dir }),
            }
        })
        .await??;
        Store::open(config, transport).await
    }
}

/// Appends a membership with this manager alone to the log, in a new term. All entries of the log
/// are kept, committed or not: the only voter commits them when it is elected.
fn forget_others(disk: &Disk, id: ManagerId, addr: String) -> Result<bool, StoreError> {
    let [_, last] = disk.log_ends()?;
    let snapshot = disk.snapshot()?.and_then(|(meta, _)| meta.last_log_id);
    let Some(last) = last.max(snapshot) else { return Ok(false) };
    let voted = disk.vote()?.map_or(0, |vote| vote.leader_id.term);
    let term = voted.max(last.leader_id.term) + 1;
    let nodes = BTreeMap::from([(id, Peer { addr })]);
    let membership = Membership::new(vec![BTreeSet::from([id])], nodes);
    // The entries that it has not received are given up.
    disk.join_index.set(0);
    // The vote first: alone it changes nothing.
    disk.save_vote(&Vote::new(term, id))?;
    disk.append(&[Entry {
        log_id: LogId::new(CommittedLeaderId::new(term, id), last.index + 1),
        payload: EntryPayload::Membership(membership),
    }])?;
    Ok(true)
}
