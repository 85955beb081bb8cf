//! What the leader gives the HTTP proxy. The node keeps a copy on its disk, with the certificates' keys, so
//! that it serves HTTPS after a boot without a leader.
use anyhow::Result;
use shoal_common::{Backoff, Durability, JsonFile, OnDamage, replace_file, spawn_blocking};
use shoal_network::{Plane, ProxyReport};
use shoal_routes::{Entries, Entry};
use shoal_rpc::{FollowHttpRequest, HttpEntries, dispatcher_client::DispatcherClient};
use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};
use tokio::{
    sync::{Mutex, watch},
    time::{sleep, timeout},
};
use tonic::transport::Channel;
use zeroize::Zeroizing;

/// In the directory of the cluster's state.
pub(crate) const DIRECTORY: &str = "http";
const FILE: &str = "entries.json";
/// Longest pause after a failed request. The next one makes the leader send all routes again.
const MAX_RETRY: Duration = Duration::from_secs(8);
/// Largest answer, bytes. A route with its certificate has about 5 KiB.
const MAX_MESSAGE: usize = 256 << 20;
/// Pause after a failed question, and between two writes of the file.
const PAUSE: Duration = Duration::from_millis(250);
/// The file is written whole. So that this costs the same share of time at any size, a change of
/// certificates alone waits so much longer for each entry, up to the bound.
const PAUSE_PER_ENTRY: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// The node's copy.
pub(crate) struct HttpCopy {
    plane: Arc<Plane>,
    directory: PathBuf,
    /// `None` while the node has none.
    entries: watch::Sender<Option<Entries>>,
    /// Held while this copy and the proxy's are changed. If they differed, the leader would take the
    /// proxy for current, and send nothing.
    changing: Mutex<()>,
}

impl HttpCopy {
    /// Gives the proxy what was saved.
    pub(crate) async fn open(plane: Arc<Plane>, state_dir: &Path) -> Arc<HttpCopy> {
        let directory = state_dir.join(DIRECTORY);
        let entries = read(&directory);
        if let Some(entries) = &entries {
            plane.set_proxy_entries(entries.clone()).await;
        }
        Arc::new(HttpCopy {
            plane,
            directory,
            entries: watch::Sender::new(entries),
            changing: Mutex::default(),
        })
    }

    /// Saves the entries when they change, and forgets them when the node is to run no proxy. Never returns.
    pub(crate) async fn save(self: Arc<Self>) {
        let (mut entries, mut report) = (self.entries.subscribe(), self.plane.proxy_report());
        loop {
            let changing = self.changing.lock().await;
            if report.borrow_and_update().is_wanted == Some(false)
                && self.entries.send_if_modified(|entries| entries.take().is_some())
            {
                self.plane.set_proxy_entries(Entries::new()).await;
            }
            drop(changing);
            tokio::select! {
                _ = report.changed() => continue,
                _ = entries.changed() => {}
            }
            let (now, directory) = (entries.borrow_and_update().clone(), self.directory.clone());
            let (count, saved) =
                (now.as_ref().map_or(0, Entries::len), routes(now.as_ref()).cloned());
            if let Ok(Err(error)) = spawn_blocking(move || write(&directory, now.as_ref())).await {
                tracing::warn!("cannot save the HTTP proxy's routes and certificates: {error:#}");
                entries.mark_changed();
                sleep(PAUSE * 40).await;
            }
            sleep(PAUSE).await;
            let (pause, mut later) =
                (MAX_PAUSE.min(PAUSE_PER_ENTRY * count as u32), entries.clone());
            let _ =
                timeout(pause, later.wait_for(|now| routes(now.as_ref()) != saved.as_ref())).await;
        }
    }

    /// Asks the leader for changes while the session lasts. Each question confirms the last answer. Never
    /// returns.
    pub(crate) async fn follow(self: Arc<Self>, channel: Channel) {
        let mut leader = DispatcherClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
        let (mut report, mut known) = (self.plane.proxy_report(), (0, 0));
        let session = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
        let mut number = 0;
        let mut backoff = Backoff::new(PAUSE, MAX_RETRY);
        loop {
            let wanted = report.wait_for(|report| report.is_wanted == Some(true)).await;
            let Ok(now) = wanted.map(|report| report.clone()) else {
                return std::future::pending().await;
            };
            number += 1;
            let question = FollowHttpRequest { session, number, ..self.question(known, now) };
            let answer = tokio::select! {
                answer = leader.follow_http(question) => answer,
                _ = report.changed() => continue,
            };
            let taken = async { self.take(answer?.into_inner()).await };
            known = match taken.await {
                Ok(known) => {
                    backoff.reset();
                    known
                }
                Err(error) => {
                    tracing::debug!("the leader sends no routes: {error:#}");
                    sleep(backoff.advance_with_jitter()).await;
                    (0, 0)
                }
            };
        }
    }

    fn question(&self, (epoch, version): (u64, u64), report: ProxyReport) -> FollowHttpRequest {
        let entries = self.entries.borrow();
        let listens = entries.iter().flatten().any(|(_, entry)| match &**entry {
            Entry::Routes(routes) => {
                routes.0.entry_points.values().all(|point| report.ports.contains(&point.port))
            }
            _ => false,
        });
        let epoch = if entries.is_some() { epoch } else { 0 };
        let error = report.error.unwrap_or_default();
        FollowHttpRequest {
            epoch,
            version,
            listens,
            error,
            notices: report.notices,
            ..FollowHttpRequest::default()
        }
    }

    /// Returns the epoch and the version that are in force then.
    async fn take(&self, answer: HttpEntries) -> Result<(u64, u64)> {
        let _changing = self.changing.lock().await;
        let before = self.entries.borrow().clone().unwrap_or_default();
        let mut entries = Entries::new();
        for key in answer.kept {
            let kept = before.get(&key).ok_or_else(|| anyhow::anyhow!("the node lacks {key}"))?;
            entries.insert(key, Arc::clone(kept));
        }
        for (key, json) in answer.changed {
            entries.insert(key, serde_json::from_slice(&Zeroizing::new(json))?);
        }
        self.plane.set_proxy_entries(entries.clone()).await;
        if entries != before {
            self.entries.send_replace(Some(entries));
        }
        Ok((answer.epoch, answer.version))
    }
}

fn routes(entries: Option<&Entries>) -> Option<&Arc<Entry>> {
    entries?.values().rfind(|entry| matches!(***entry, Entry::Routes(_)))
}

/// Replaces what is saved in one state directory by that of another.
pub(crate) fn copy(from: &Path, to: &Path) {
    if let Some(entries) = read(&from.join(DIRECTORY))
        && let Err(error) = write(&to.join(DIRECTORY), Some(&entries))
    {
        tracing::warn!("cannot copy the HTTP proxy's routes and certificates: {error:#}");
    }
}

fn read(directory: &Path) -> Option<Entries> {
    let file = JsonFile::new(directory.join(FILE), OnDamage::Ignore);
    let read = file
        .bytes()
        .and_then(|json| json.map_or(Ok(None), |json| file.parse(&Zeroizing::new(json))));
    read.unwrap_or_else(|error| error.logged("the HTTP proxy waits for the leader's routes"))
}

fn write(directory: &Path, entries: Option<&Entries>) -> Result<()> {
    let Some(entries) = entries else {
        let _ = fs::remove_dir_all(directory);
        return Ok(());
    };
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let json = Zeroizing::new(serde_json::to_vec(entries)?);
    Ok(replace_file(&directory.join(FILE), &json, Durability::PowerCut)?)
}
