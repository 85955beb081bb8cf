//! Locked managers, whose unlock key is rotated while they are killed one after another. Most tests
//! use the cluster of [`super::managers`], and each leaves it healthy and unlocked.

use super::managers::{MANAGERS, WORKER, Writes, cluster, statuses, whole};
use crate::fixture::{own_swarm, sh, sh_until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_common::effort::short_or_long;
use shoal_tests::{Cluster, Node, patiently, wait_for};
use std::{
    fs::File,
    ops::RangeInclusive,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// A valid unlock key that belongs to no cluster.
const UNKNOWN_KEY: &str = "SWMKEY-1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Logged by a manager after it has applied a new key.
const TAKEN: &str = "the manager's lock has changed locked=true";

/// The API's response to a wrong key, in Docker's wording.
const REFUSED: &str = "swarm could not be unlocked: invalid key provided";

/// All unlock keys that a cluster has had since auto-lock was turned on, the oldest first.
struct Keys<'a> {
    cluster: &'a Cluster,
    all: Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl<'a> Keys<'a> {
    /// Turns on auto-lock.
    fn begin(cluster: &'a Cluster) -> Self {
        let keys = Self { cluster, all: Mutex::default(), stop: AtomicBool::new(false) };
        // The managers may still be applying the previous test's changes.
        for index in 0..MANAGERS {
            wait_until_unsealed(cluster.node(index)).unwrap();
        }
        let before: Vec<usize> = (0..MANAGERS).map(|index| taken(cluster.node(index))).collect();
        let update = ["swarm", "update", "--autolock=true"];
        let printed = cluster.node(0).docker(&update).unwrap().ok().unwrap();
        keys.note(0).unwrap();
        assert!(printed.contains(&keys.of(0)), "{printed}");
        for (index, before) in before.into_iter().enumerate() {
            keys.await_taken(index, before).unwrap();
        }
        keys
    }

    /// Adds the current key, as shown by a manager, unless it is known.
    fn note(&self, by: usize) -> anyhow::Result<()> {
        let key = self.cluster.node(by).docker(&["swarm", "unlock-key", "-q"])?.ok()?;
        ensure!(key.starts_with("SWMKEY-1-"), "{key:?}");
        let mut all = self.all.lock().unwrap();
        if all.last() != Some(&key) {
            all.push(key);
        }
        Ok(())
    }

    fn rotate(&self, by: usize) -> anyhow::Result<()> {
        let rotate = ["swarm", "unlock-key", "--rotate", "-q"];
        let key = self.cluster.node(by).docker(&rotate)?.ok()?;
        self.all.lock().unwrap().push(key);
        Ok(())
    }

    /// Rotates the key and waits until these managers have applied it. They must have applied the
    /// key before it.
    fn rotate_all(&self, among: &[usize]) -> anyhow::Result<()> {
        // An election may be in progress.
        wait_for("the swarm to answer", patiently(), || self.note(among[0]))?;
        let before: Vec<usize> =
            among.iter().map(|index| taken(self.cluster.node(*index))).collect();
        self.rotate(among[0])?;
        among.iter().zip(before).try_for_each(|(index, before)| self.await_taken(*index, before))
    }

    /// Returns the index of the newest key.
    fn newest(&self) -> usize {
        self.all.lock().unwrap().len() - 1
    }

    fn of(&self, position: usize) -> String {
        self.all.lock().unwrap()[position].clone()
    }

    /// Waits until a manager has applied more than `before` keys.
    fn await_taken(&self, index: usize, before: usize) -> anyhow::Result<()> {
        wait_for("the key to be taken", patiently(), || {
            ensure!(taken(self.cluster.node(index)) > before);
            Ok(())
        })
    }

    /// Rotates the key continuously while `act` runs, through any manager that answers.
    fn rotating<R>(&self, act: impl FnOnce() -> anyhow::Result<R>) -> anyhow::Result<R> {
        thread::scope(|scope| {
            let rotating = scope.spawn(|| {
                for round in 0.. {
                    if self.stop.load(Ordering::Relaxed) {
                        break;
                    }
                    // The key may have been rotated even though the request failed. Then that key
                    // must be recorded too.
                    if self.rotate(round % MANAGERS).is_err() {
                        wait_for("the key in force", patiently(), || {
                            (0..MANAGERS)
                                .find_map(|by| self.note(by).ok())
                                .context("no manager answered")
                        })?;
                    }
                    thread::sleep(Duration::from_millis(100));
                }
                anyhow::Ok(())
            });
            let result = act();
            self.stop.store(true, Ordering::Relaxed);
            rotating.join().map_err(|_| anyhow::anyhow!("the rotations panicked"))??;
            result
        })
    }

    /// Unlocks a manager with one of these keys, trying the oldest or the newest first. Returns the
    /// index of the accepted key. Every other key must be refused in Docker's wording.
    fn open(
        &self,
        index: usize,
        among: RangeInclusive<usize>,
        oldest_first: bool,
    ) -> anyhow::Result<usize> {
        let node = self.cluster.node(index);
        let mut positions: Vec<usize> = among.clone().collect();
        if !oldest_first {
            positions.reverse();
        }
        for position in positions {
            let (status, printed) = unlock(node, &self.of(position))?;
            if status == 200 {
                return Ok(position);
            }
            ensure!(status == 401 && printed.contains(REFUSED), "{status}: {printed}");
        }
        anyhow::bail!("none of the keys {among:?} unlocks {}", node.name())
    }
}

impl Drop for Keys<'_> {
    /// Unlocks the cluster for the next test if this test fails.
    fn drop(&mut self) {
        for index in 0..MANAGERS {
            let node = self.cluster.node(index);
            if node.daemon_pid().is_none() {
                node.start_daemon().ok();
            }
            if state(node).is_ok_and(|state| state == "locked") {
                self.open(index, 0..=self.newest(), false).ok();
            }
        }
        self.cluster.node(0).docker(&["swarm", "update", "--autolock=false"]).ok();
    }
}

pub(super) fn taken(node: &Node) -> usize {
    node.logs().matches(TAKEN).count()
}

fn state(node: &Node) -> anyhow::Result<String> {
    node.docker(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?.ok()
}

fn unlock(node: &Node, key: &str) -> anyhow::Result<(u16, String)> {
    let answer = node.api("POST", "/swarm/unlock", &json!({ "UnlockKey": key }).to_string())?;
    Ok((answer.status, answer.body))
}

/// Runs the real docker client, which prompts for the key.
fn type_key(cluster: &Cluster, node: &Node, key: &str) -> anyhow::Result<(bool, String)> {
    let typed = cluster.directory().join("typed-key");
    std::fs::write(&typed, format!("{key}\n"))?;
    let mut docker = node.docker_command();
    let output = docker.args(["swarm", "unlock"]).stdin(File::open(typed)?).output()?;
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok((output.status.success(), printed))
}

/// Starts a manager's daemon, which then waits for its key.
fn start_locked(node: &Node) -> anyhow::Result<()> {
    node.start_daemon()?;
    let state = state(node)?;
    ensure!(state == "locked", "{} is {state}", node.name());
    Ok(())
}

/// Waits until another manager sees this one as reachable.
fn back(cluster: &Cluster, index: usize) -> anyhow::Result<()> {
    wait_for("it to be back", patiently(), || {
        let seen = statuses(cluster.node((index + 1) % MANAGERS))?;
        let name = cluster.node(index).name();
        let own = seen.iter().find(|(n, _, _)| n == name).context("it is not listed")?;
        ensure!(own.1 == "Ready" && own.2 != "Unreachable", "{own:?}");
        statuses(cluster.node(index)).map(drop)
    })
}

/// Returns whether a manager's store and its node's key are encrypted on disk.
fn sealed(node: &Node) -> anyhow::Result<(bool, bool)> {
    let swarm = node.data_root().join("swarm");
    let store: Value = serde_json::from_slice(&std::fs::read(swarm.join("raft/data.key"))?)?;
    let key = std::fs::read_to_string(swarm.join("certificates/swarm-node.key"))?;
    Ok((store["locked"].as_bool().context("no word of a lock")?, !key.contains("PRIVATE KEY")))
}

fn wait_until_unsealed(node: &Node) -> anyhow::Result<()> {
    wait_for("nothing to be sealed", patiently(), || {
        ensure!(sealed(node)? == (false, false), "{} is sealed", node.name());
        Ok(())
    })
}

#[test]
fn a_manager_that_was_down_during_rotations_takes_the_key_it_was_told_last_and_no_other() {
    let cluster = cluster();
    let keys = Keys::begin(&cluster);
    let writes = Writes::sparse("mgr-lock");
    let seen = writes.during(&cluster, &[0, 1, 2], || {
        // The leader comes first. When it is killed for the second time, it is a follower.
        let first = super::managers::leader(&cluster, 0)?;
        for victim in (first..first + short_or_long(1, MANAGERS)).map(|index| index % MANAGERS) {
            let node = cluster.node(victim);
            let others: Vec<usize> = (0..MANAGERS).filter(|index| *index != victim).collect();
            ensure!(sealed(node)? == (true, true), "{} is not sealed", node.name());
            let last_known = keys.newest();
            node.kill_daemon()?;
            keys.rotate_all(&others)?;
            keys.rotate_all(&others)?;
            let before = taken(node);
            start_locked(node)?;
            let listing = node.docker(&["node", "ls"])?.message()?;
            ensure!(listing.contains("Swarm is encrypted and needs to be unlocked"), "{listing}");
            let leaving = node.docker(&["swarm", "leave"])?.message()?;
            ensure!(leaving.contains("Swarm is encrypted and locked."), "{leaving}");
            for wrong in [
                UNKNOWN_KEY,
                "SWMKEY-1-short",
                "",
                &keys.of(last_known + 1),
                &keys.of(last_known + 2),
            ] {
                let (status, printed) = unlock(node, wrong)?;
                ensure!(
                    status == 401 && printed.contains(REFUSED),
                    "{wrong:?}: {status}: {printed}"
                );
            }
            let (done, printed) = type_key(&cluster, node, UNKNOWN_KEY)?;
            ensure!(
                !done && printed.contains(&format!("Error response from daemon: {REFUSED}")),
                "{printed}"
            );
            let (done, printed) = type_key(&cluster, node, &keys.of(last_known))?;
            ensure!(done, "{printed}");
            let (status, printed) = unlock(node, &keys.of(last_known))?;
            ensure!(
                status == 409 && printed.contains("swarm is not locked"),
                "{status}: {printed}"
            );
            back(&cluster, victim)?;
            // The manager now applies the newest key, like the others before.
            keys.await_taken(victim, before)?;
            let newest = keys.newest();
            node.kill_daemon()?;
            start_locked(node)?;
            let accepted = keys.open(victim, 0..=newest, true)?;
            ensure!(accepted == newest, "key {accepted} of {newest} fits {}", node.name());
            back(&cluster, victim)?;
        }
        // A worker stores no secrets of the cluster and needs no key to start.
        cluster.node(WORKER).restart_daemon()?;
        let worker = state(cluster.node(WORKER))?;
        ensure!(worker == "active", "the worker is {worker}");
        Ok(())
    });
    seen.unwrap();
    drop(keys);
    whole(&cluster);
    writes.check(&cluster);
}

#[test]
fn managers_killed_in_the_middle_of_rotations_open_with_a_key_of_that_time_and_without_one_afterwards()
 {
    let cluster = cluster();
    let keys = Keys::begin(&cluster);
    let writes = Writes::sparse("mgr-relock");
    let mut known = [keys.newest(); MANAGERS];
    let seen = writes.during(&cluster, &[0, 1, 2], || {
        keys.rotating(|| {
            for round in 0..short_or_long(1, 2) * MANAGERS {
                let victim = round % MANAGERS;
                let node = cluster.node(victim);
                node.kill_daemon()?;
                // The key may have been rotated without being recorded yet.
                let latest = keys.newest() + 1;
                wait_for("another rotation", patiently(), || {
                    ensure!(keys.newest() > latest);
                    Ok(())
                })?;
                start_locked(node)?;
                let accepted = keys.open(victim, 0..=keys.newest(), round % 2 == 0)?;
                eprintln!("{} opened with key {accepted} of {}", node.name(), keys.newest());
                ensure!(
                    (known[victim]..=latest).contains(&accepted),
                    "{} took key {accepted}; it had {} before, and was killed at {latest}",
                    node.name(),
                    known[victim],
                );
                known[victim] = accepted;
                back(&cluster, victim)?;
            }
            Ok(())
        })?;
        // One manager is down while auto-lock is turned off. It needs its key once more, and never
        // again.
        let away = cluster.node(0);
        away.kill_daemon()?;
        wait_for("the lock to be switched off", patiently(), || {
            cluster.node(1).docker(&["swarm", "update", "--autolock=false"])?.ok()
        })?;
        start_locked(away)?;
        keys.open(0, known[0]..=keys.newest(), false)?;
        for index in 0..MANAGERS {
            back(&cluster, index)?;
            let node = cluster.node(index);
            wait_until_unsealed(node)?;
            node.kill_daemon()?;
            node.start_daemon()?;
            let state = state(node)?;
            ensure!(
                state == "active",
                "{} is {state} after the lock was switched off",
                node.name()
            );
            back(&cluster, index)?;
        }
        let shown = cluster.node(0).docker(&["swarm", "unlock-key", "-q"])?.ok();
        ensure!(shown.is_err() || shown.is_ok_and(|key| key.is_empty()), "there is a key yet");
        Ok(())
    });
    seen.unwrap();
    drop(keys);
    whole(&cluster);
    writes.check(&cluster);
}

#[test]
fn a_manager_that_has_restarted_is_unlocked_as_the_status_of_the_others_advises() {
    let cluster = cluster();
    let keys = Keys::begin(&cluster);
    let (key, asked, locked) = (keys.of(0), cluster.node(0), cluster.node(2));
    locked.restart_daemon().unwrap();
    crate::status::advised(asked, "node-down", "node node3")
        .on(locked)
        .answering(&key)
        .follow("shoal swarm unlock", &[]);
    whole(&cluster);
}

#[test]
fn a_single_manager_takes_a_key_printed_just_before_a_kill_and_leaves_cleanly_while_locked() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let rotate = "shoal swarm unlock-key --rotate -q";
    let key = sh(node, &format!("shoal swarm update --autolock=true >/dev/null; {rotate}"));
    node.kill_daemon().unwrap();
    start_locked(node).unwrap();
    assert_eq!(unlock(node, &key).unwrap().0, 200);
    sh(node, "shoal swarm update --autolock=false");
    assert_eq!(sealed(node).unwrap(), (false, false));

    sh(node, "shoal service create -d --name web -p 8080:80 shoal-web:1");
    cluster.wait_for_tasks("web", 1, patiently()).unwrap();
    sh(node, "shoal http enable --ca own; shoal swarm update --autolock=true");
    node.restart_daemon().unwrap();
    sh_until(node, "shoal info", "locked");
    sh(node, "shoal swarm leave --force");
    assert_eq!(sh(node, "shoal ps -aq; ss -Hlun sport 51820"), "");
    assert_eq!(sh(node, "ip -o link show type veth | wc -l"), "1", "only the uplink");
}
