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
use shoal_tests::{Cluster, Inbox, Outcome, patiently, wait_for};
use std::{fs, path::Path, process::Command};

fn three_managers() -> Cluster {
    let cluster = own_swarm(3);
    sh(cluster.node(0), "shoal node promote node2 node3");
    whole(&cluster);
    cluster
}

/// Makes an empty repository that all nodes see. Returns its path and the path of its password file,
/// which is written as Windows would save it.
///
/// A key from `restic init` costs every command half a second of CPU time, so this one has the lowest
/// parameters of scrypt. The tests of the web application's page let Shoal create the repository.
pub(crate) fn repository(cluster: &Cluster, name: &str) -> [String; 2] {
    let original = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/night/repository");
    let location = cluster.directory().join(name);
    Outcome::of(Command::new("cp").arg("-r").arg(original).arg(&location)).unwrap().ok().unwrap();
    for directory in ["data", "index", "locks", "snapshots"] {
        fs::create_dir(location.join(directory)).unwrap();
    }
    let key = cluster.directory().join("key");
    fs::write(&key, "\u{feff}open sesame\r\n").unwrap();
    [location, key].map(|path| path.display().to_string())
}

/// The flags that name a new [`repository`].
pub(crate) fn repository_flags(cluster: &Cluster, name: &str) -> String {
    let [location, key] = repository(cluster, name);
    format!("--repository {location} --password-file {key}")
}

#[track_caller]
fn is_told(inbox: &Inbox, fault: &str, course: &str) {
    wait_for(fault, patiently(), || {
        ensure!(inbox.course(fault) == course.trim(), "{:?}", inbox.requests("hook"));
        Ok(())
    })
    .unwrap();
}
