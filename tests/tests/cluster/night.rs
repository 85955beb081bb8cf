//! A host dies while nobody watches: standby copies, backups, floating addresses and alerts. Each test
//! has its own cluster.

mod addresses;
mod alerts;
mod backups;
mod logs;
mod recovery;
mod standby;

use crate::{
    fixture::{own_swarm, sh},
    managers::whole,
};
use anyhow::ensure;
use shoal_tests::{Cluster, Inbox, patiently, wait_for};

fn three_managers() -> Cluster {
    let cluster = own_swarm(3);
    sh(cluster.node(0), "shoal node promote node2 node3");
    whole(&cluster);
    cluster
}

#[track_caller]
fn is_told(inbox: &Inbox, fault: &str, course: &str) {
    wait_for(fault, patiently(), || {
        ensure!(inbox.course(fault) == course.trim(), "{:?}", inbox.requests("hook"));
        Ok(())
    })
    .unwrap();
}
