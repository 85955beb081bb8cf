//! The node's report of its own health, for the managers and for users who ask this node.
//!
//! One tokio task reads disks, certificate, paths and ejections every ten seconds, and between that
//! looks whether a problem has ended. A session sends the report when it has changed, and once a
//! minute, because the answer has the leader's time, with which the node compares its clock.
mod ejections;
mod forecast;
mod frozen;
mod hidden_servers;
mod ports;
mod repairs;
mod suspects;

pub use repairs::recent_repairs;

use crate::container::task_of;
use ejections::Ejections;
use forecast::Forecast;
use frozen::frozen_tasks;
use hidden_servers::HiddenServers;
use parking_lot::Mutex;
use ports::FailingPorts;
use rustix::fs::statvfs;
use shoal_decisions::renewal_at;
use shoal_identity::NodeCertificate;
use shoal_model::{FaultyPath, NearlyFullDisk, NodeHealth, PathFault, Timestamp};
use shoal_network::{Plane, Standing};
use shoal_rpc::{HealthReport, HealthReportAck, dispatcher_client::DispatcherClient};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    mem::discriminant,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};
use suspects::{blamed_tasks, measure_repeatedly};
use tokio::{
    sync::{Notify, watch},
    task::block_in_place,
    time::{Instant, sleep, sleep_until},
};
use tonic::transport::Channel;

/// Time between two readings. A problem of a path or of the data plane is reported if two readings
/// in a row have it.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two looks whether the problems of a reading have ended.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two measurements of the paths while loss or a small MTU is reported of one of them.
/// Without a problem the overlay measures only paths in use, and seldom.
const MEASURE_INTERVAL: Duration = Duration::from_secs(20);
/// Longest time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Smallest difference to the leader's clock that is reported, seconds. A busy leader answers late.
const MIN_CLOCK_OFFSET: i64 = 2;
/// A change of the clock against the monotonic clock by more than this is reported at once.
const MAX_CLOCK_DRIFT: Duration = Duration::from_secs(1);
/// The end of the root certificate is reported this long before.
const ROOT_NOTICE: Duration = Duration::from_secs(30 * 86_400);
/// The image store keeps this part of a disk free, at most [`MAX_RESERVE`] bytes.
const RESERVE_PART: u64 = 50;
const MAX_RESERVE: u64 = 256 << 20;
/// A disk is nearly full if both the free part, in percent, and the free bytes are below these.
const MIN_FREE_PERCENT: u64 = 10;
const MIN_FREE_BYTES: u64 = 10 << 30;

/// What the monitor reads.
pub(crate) struct HealthSources {
    pub(crate) plane: Arc<Plane>,
    pub(crate) certificate: watch::Receiver<Arc<NodeCertificate>>,
    pub(crate) api_certificate_ends: Arc<dyn Fn() -> Option<Timestamp> + Send + Sync>,
    pub(crate) runtime: shoal_containers::Runtime,
    /// Directories with Shoal's data.
    pub(crate) directories: Vec<PathBuf>,
    pub(crate) scraper: Arc<crate::Scraper>,
}

/// Reads and reports the node's health.
pub(crate) struct HealthMonitor {
    sources: HealthSources,
    health: watch::Sender<NodeHealth>,
    /// Seconds by which this clock is ahead of the leader's, by its last answer.
    clock_ahead: Mutex<i64>,
    clock_was_set: Notify,
    /// Whether the leader wants samples of the tasks' calls, by its last answer.
    samples_calls: watch::Sender<bool>,
    /// Whether a session has begun since the blocked paths were last tried.
    has_new_session: AtomicBool,
    ejections: Mutex<Ejections>,
    ports: Mutex<FailingPorts>,
    hidden_servers: Mutex<HiddenServers>,
    forecasts: Mutex<BTreeMap<PathBuf, Forecast>>,
}

impl HealthMonitor {
    pub(crate) fn new(sources: HealthSources) -> HealthMonitor {
        HealthMonitor {
            sources,
            health: watch::Sender::default(),
            clock_ahead: Mutex::default(),
            clock_was_set: Notify::new(),
            samples_calls: watch::Sender::default(),
            has_new_session: AtomicBool::new(false),
            ejections: Mutex::default(),
            ports: Mutex::default(),
            hidden_servers: Mutex::default(),
            forecasts: Mutex::default(),
        }
    }

    /// The last report.
    pub(crate) fn present(&self) -> NodeHealth {
        self.health.borrow().clone()
    }

    /// Whether the leader wants samples of the tasks' calls.
    pub(crate) fn samples_calls(&self) -> watch::Receiver<bool> {
        self.samples_calls.subscribe()
    }

    /// Reads the sources again and again. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut before = NodeHealth::default();
        let (mut time, mut instant) = (now(), Instant::now());
        let mut measured: Option<Instant> = None;
        let mut suspected: Option<Instant> = None;
        let interval = shoal_common::timer("SHOAL_HEALTH_INTERVAL", READ_INTERVAL);
        loop {
            let mut reading = block_in_place(|| self.read());
            let blames_more = !blamed_tasks(&reading).is_subset(&blamed_tasks(&before));
            if (blames_more || suspected.is_none_or(|last| last.elapsed() >= MEASURE_INTERVAL))
                && self.measure_paths_to_avoided(&mut reading, &mut before).await
            {
                suspected = Some(Instant::now());
                measured = suspected;
            }
            keep_times(&mut reading, &before);
            let report = confirmed(&reading, &before);
            let measure =
                is_measurement_due(&reading, &report, measured.map(|instant| instant.elapsed()));
            before = reading;
            self.health.send_if_modified(|present| {
                let changed = *present != report;
                log_overlay_changes(present, &report);
                *present = report;
                changed
            });
            if measure {
                measured = Some(Instant::now());
                self.measure_paths(&mut before).await;
            }
            let next = Instant::now() + interval;
            while before != NodeHealth::default() && Instant::now() + RECHECK_INTERVAL < next {
                shoal_common::tick(RECHECK_INTERVAL).await;
                if self.has_new_session.swap(false, Ordering::Relaxed) {
                    self.retry_blocked_paths(&before).await;
                }
                block_in_place(|| self.remove_ended(&mut before));
                self.health.send_if_modified(|report| withdraw(report, &before));
            }
            sleep_until(next).await;
            let expected = time.after(instant.elapsed());
            (time, instant) = (now(), Instant::now());
            if time.since(expected).max(expected.since(time)) > MAX_CLOCK_DRIFT {
                self.clock_was_set.notify_one();
            }
        }
    }

    /// Measures the lossy and narrow paths again, and removes problems that have passed from the reading.
    async fn measure_paths(&self, reading: &mut NodeHealth) {
        let measured = reading.paths.iter().filter(|path| path.fault != PathFault::Blocked);
        let keys = measured.map(|path| path.public_key.clone()).collect();
        match self.sources.plane.measure_paths(keys).await {
            Ok(overlay) => {
                let present = overlay.faulty_paths(now());
                reading.paths.retain(|path| present.iter().any(|other| is_same(other, path)));
            }
            Err(error) => tracing::debug!(%error, "cannot measure the paths to the other nodes"),
        }
    }

    /// A lossy path looks like a bad task, and the overlay measures loss only every ten minutes. So the
    /// paths are measured before a task is blamed. Returns whether there was anything to measure.
    async fn measure_paths_to_avoided(
        &self,
        reading: &mut NodeHealth,
        before: &mut NodeHealth,
    ) -> bool {
        let plane = &self.sources.plane;
        let mut keys = plane.responsive_peers_of(&blamed_tasks(reading));
        keys.retain(|key| before.paths.iter().all(|known| known.public_key != *key));
        if keys.is_empty() || reading.overload.is_some() {
            return false;
        }
        tracing::debug!(paths = keys.len(), "measuring the paths to the nodes of avoided tasks");
        let measure = |keys| async move {
            let overlay = plane.measure_paths(keys).await?;
            anyhow::Ok(if overlay.overloaded { Vec::new() } else { overlay.faulty_paths(now()) })
        };
        match measure_repeatedly(keys, measure).await {
            Ok(found) => {
                reading.paths.retain(|path| !found.iter().any(|other| is_same(other, path)));
                reading.paths.extend(found.iter().cloned());
                before.paths.extend(found);
            }
            Err(error) => tracing::debug!(%error, "cannot measure the paths to the other nodes"),
        }
        true
    }

    /// An idle overlay cannot tell its own outage from a blocked port, and its retries back off.
    /// A new session is the first sign that such an outage has ended.
    async fn retry_blocked_paths(&self, reading: &NodeHealth) {
        let blocked = reading.paths.iter().filter(|path| path.fault == PathFault::Blocked);
        let keys: BTreeSet<String> = blocked.map(|path| path.public_key.clone()).collect();
        if keys.is_empty() {
            return;
        }
        tracing::debug!(paths = keys.len(), "trying the blocked paths again in a new session");
        if let Err(error) = self.sources.plane.measure_paths(keys).await {
            tracing::debug!(%error, "cannot try the blocked paths again");
        }
    }

    /// Removes the problems that have ended from a reading. Reads only the sources of those that it has.
    fn remove_ended(&self, reading: &mut NodeHealth) {
        let (HealthSources { plane, runtime, .. }, now) = (&self.sources, now());
        if !reading.paths.is_empty() || reading.overload.is_some() {
            let overlay = plane.suspect_paths();
            let present = overlay.faulty_paths(now);
            if !overlay.overloaded && present.is_empty() {
                reading.overload = None;
            }
            reading.paths.retain(|path| present.iter().any(|other| is_same(other, path)));
        }
        if !reading.checks.is_empty() {
            let present = plane.check_problems();
            reading.checks.retain(|one| present.iter().any(|other| other.is_same(one)));
        }
        if !reading.frozen.is_empty() {
            let present = frozen_tasks(runtime, now);
            reading.frozen.retain(|one| present.iter().any(|other| other.task == one.task));
        }
        if !reading.oom_kills.is_empty() {
            let present = crate::oom_kills(runtime, now);
            reading.oom_kills.retain(|one| present.iter().any(|other| other.name == one.name));
        }
        if !reading.failing_ports.is_empty()
            && let Ok(present) = plane.ejected_ports()
        {
            reading
                .failing_ports
                .retain(|one| present.contains_key(&(one.service.clone(), one.port)));
        }
        if !reading.ejected.is_empty()
            && let Ok(present) = plane.ejections()
        {
            reading.ejected.retain(|one| {
                present.get(&one.task).is_some_and(|task| task.standing != Standing::Recovered)
            });
        }
        reading.traffic.keep_only(&plane.traffic_troubles());
        reading.plain = plane.plain_health();
        reading.repairs = recent_repairs();
        reading.unrepaired = plane.unrepaired();
        if plane.last_error().is_empty() {
            (reading.data_plane_error, reading.data_plane_failed_since) = (String::new(), None);
        }
        if !reading.requests_error.is_empty() && plane.requests_error().is_none() {
            reading.requests_error.clear();
        }
    }

    fn read(&self) -> NodeHealth {
        let now = now();
        let certificate = self.sources.certificate.borrow().clone();
        let validity = certificate.validity();
        let renewal = renewal_at(&certificate.identity().node_id, validity);
        // The first attempts may fail, for example while no manager answers.
        let late = renewal.after(validity[1].since(renewal) / 4);
        let [_, root_end] = certificate.trust().present().validity();
        let plane = &self.sources.plane;
        let ports = plane.ejected_ports().map(|reading| self.ports.lock().update(&reading, now));
        let ejected = plane.ejections().map(|reading| self.ejections.lock().update(&reading, now));
        let ejected = ejected.unwrap_or_default();
        let (clock_ahead_seconds, data_plane_error) =
            (*self.clock_ahead.lock(), plane.last_error());
        let mut reading = NodeHealth {
            disks: self.disks(now),
            clock_ahead_seconds,
            clock_wrong_since: (clock_ahead_seconds != 0).then_some(now),
            certificate_ends: (now > late).then_some(validity[1]),
            root_ends: Some(root_end).filter(|end| now.after(ROOT_NOTICE) > *end),
            api_certificate_ends: (self.sources.api_certificate_ends)(),
            oom_kills: crate::oom_kills(&self.sources.runtime, now),
            failing_scrapes: self.sources.scraper.failing(now),
            second_writers: shoal_engines::second_writers(&self.sources.runtime, task_of, now),
            firewall: plane.firewall_health(),
            kept_ports: plane.kept_ports(),
            hidden_servers: self.hidden_servers.lock().update(
                plane.tcp_ports_of_mesh(),
                Plane::tcp_ports_of_host,
                Instant::now().into_std(),
            ),
            paths: Vec::new(),
            overload: None,
            plain: plane.plain_health(),
            xdp: plane.xdp_problem(),
            ejected,
            failing_ports: ports.unwrap_or_default(),
            traffic: plane.traffic_troubles(),
            checks: plane.check_problems(),
            frozen: frozen_tasks(&self.sources.runtime, now),
            data_plane_failed_since: (!data_plane_error.is_empty()).then_some(now),
            data_plane_error,
            requests_error: plane.requests_error().unwrap_or_default(),
            repairs: recent_repairs(),
            unrepaired: plane.unrepaired(),
        };
        reading.set_overlay(&plane.suspect_paths(), now);
        reading
    }

    /// The file systems that are nearly full or soon will be, each once.
    fn disks(&self, now: Timestamp) -> Vec<NearlyFullDisk> {
        let mut devices = BTreeSet::new();
        let directories = self.sources.directories.iter().filter(|directory| {
            fs::metadata(directory).is_ok_and(|metadata| devices.insert(metadata.dev()))
        });
        let read = |directory: &PathBuf| {
            let fs = statvfs(directory).ok()?;
            let hours_left = self
                .forecasts
                .lock()
                .entry(directory.clone())
                .or_default()
                .hours_left(fs.f_bavail, now);
            let disk = nearly_full_disk(directory, now).or_else(|| {
                let used_percent =
                    100_u64.saturating_sub(fs.f_bavail * 100 / fs.f_blocks.max(1)) as u8;
                let path = directory.display().to_string();
                hours_left.map(|_| NearlyFullDisk {
                    path,
                    used_percent,
                    since: now,
                    ..Default::default()
                })
            });
            Some(NearlyFullDisk { hours_left, ..disk? })
        };
        directories.filter_map(read).collect()
    }

    /// Reports the health while a session with a manager lasts. Never returns.
    pub(crate) async fn report(self: Arc<Self>, channel: Channel) {
        let mut client = DispatcherClient::new(channel);
        // This node may have been cut off, and then it has ejected tasks that are well.
        *self.ejections.lock() = Ejections::default();
        self.health.send_modify(|health| health.ejected.clear());
        self.has_new_session.store(true, Ordering::Relaxed);
        let mut health = self.health.subscribe();
        loop {
            let json = serde_json::to_vec(&*health.borrow_and_update()).unwrap_or_default();
            match client.report_health(HealthReport { health: json }).await {
                Ok(answer) => {
                    let HealthReportAck { time, samples_calls } = answer.into_inner();
                    self.compare_clock(time);
                    if *self.samples_calls.borrow() != samples_calls {
                        self.samples_calls.send_replace(samples_calls);
                    }
                }
                Err(status) => {
                    tracing::debug!(%status, "the manager does not take the report");
                    // Until the next report, the leader would name what the last one had.
                    sleep(READ_INTERVAL).await;
                    continue;
                }
            }
            tokio::select! {
                _ = health.changed() => {}
                () = self.clock_was_set.notified() => {}
                () = sleep(REPORT_INTERVAL) => {}
            }
        }
    }

    /// Compares this clock with the leader's, and reports a new difference at once.
    fn compare_clock(&self, leader: i64) {
        let now = now();
        let ahead = now.0.saturating_sub(leader) / 1_000_000_000;
        let ahead = if ahead.abs() < MIN_CLOCK_OFFSET { 0 } else { ahead };
        *self.clock_ahead.lock() = ahead;
        self.health.send_if_modified(|health| {
            let changed = health.clock_ahead_seconds != ahead;
            if changed {
                health.clock_ahead_seconds = ahead;
                health.clock_wrong_since = (ahead != 0).then_some(now);
            }
            changed
        });
    }
}

fn log_overlay_changes(before: &NodeHealth, report: &NodeHealth) {
    if report.overload.is_some() && before.overload.is_none() {
        tracing::warn!(
            "this node is overloaded: overlay packets are late, so it probes less often"
        );
    }
    for path in &report.paths {
        if !before.paths.iter().any(|earlier| is_same(earlier, path)) {
            tracing::warn!(
                peer = path.node, endpoint = ?path.endpoint, problem = ?path.fault,
                "the overlay path to a node has a problem; `shoal status` on a manager has the remedy"
            );
        }
    }
}

/// Replaces the times of problems that the reading before had, too.
fn keep_times(reading: &mut NodeHealth, before: &NodeHealth) {
    for disk in &mut reading.disks {
        if let Some(earlier) = before.disks.iter().find(|earlier| earlier.path == disk.path) {
            disk.since = earlier.since;
        }
    }
    for path in &mut reading.paths {
        if let Some(earlier) = before.paths.iter().find(|earlier| is_same(earlier, path)) {
            path.since = earlier.since;
        }
    }
    if let Some((overload, earlier)) = reading.overload.as_mut().zip(before.overload) {
        overload.since = earlier.since;
        // Paths come and go during an overload, and each change would be another report.
        overload.has_faulty_paths |= earlier.has_faulty_paths;
    }
    for frozen in &mut reading.frozen {
        if let Some(earlier) = before.frozen.iter().find(|earlier| earlier.task == frozen.task) {
            frozen.since = earlier.since;
        }
    }
    for writer in &mut reading.second_writers {
        let mut earlier = before.second_writers.iter();
        if let Some(earlier) = earlier.find(|earlier| earlier.container == writer.container) {
            writer.since = earlier.since;
        }
    }
    if reading.clock_wrong_since.is_some() && before.clock_wrong_since.is_some() {
        reading.clock_wrong_since = before.clock_wrong_since;
    }
    if reading.data_plane_failed_since.is_some() && before.data_plane_failed_since.is_some() {
        reading.data_plane_failed_since = before.data_plane_failed_since;
    }
}

/// The reading without problems that may pass by themselves within a moment.
fn confirmed(reading: &NodeHealth, before: &NodeHealth) -> NodeHealth {
    let mut report = reading.clone();
    report.paths.retain(|path| before.paths.iter().any(|earlier| is_same(earlier, path)));
    report.checks.retain(|one| before.checks.iter().any(|earlier| earlier.is_same(one)));
    report.frozen.retain(|one| before.frozen.iter().any(|earlier| earlier.task == one.task));
    // Paths that failed before confirm it, too. Otherwise the node would look healthy in between.
    if before.overload.is_none() && before.paths.is_empty() {
        report.overload = None;
    }
    if before.requests_error.is_empty() {
        report.requests_error.clear();
    }
    if before.data_plane_error.is_empty() {
        report.data_plane_error.clear();
        report.data_plane_failed_since = None;
    }
    report
}

/// Removes from a report what its reading no longer has. Returns whether there was anything.
fn withdraw(report: &mut NodeHealth, reading: &NodeHealth) -> bool {
    let mut rest = confirmed(report, reading);
    rest.oom_kills.retain(|one| reading.oom_kills.contains(one));
    rest.ejected.retain(|one| reading.ejected.contains(one));
    rest.failing_ports.retain(|one| reading.failing_ports.contains(one));
    rest.traffic.keep_only(&reading.traffic);
    rest.plain.clone_from(&reading.plain);
    rest.repairs.clone_from(&reading.repairs);
    rest.unrepaired.clone_from(&reading.unrepaired);
    let has_changed = rest != *report;
    *report = rest;
    has_changed
}

/// Whether the paths have to be measured again. Two readings may show the same measurement, made at
/// a bad moment some minutes ago. So another one must confirm a new problem, and show when it has
/// passed. `last`: time since the last one.
fn is_measurement_due(reading: &NodeHealth, report: &NodeHealth, last: Option<Duration>) -> bool {
    let is_old = last.is_none_or(|last| last >= MEASURE_INTERVAL);
    let is_new = |path: &FaultyPath| !report.paths.iter().any(|known| is_same(known, path));
    let mut measured = reading.paths.iter().filter(|path| path.fault != PathFault::Blocked);
    measured.any(|path| is_old || is_new(path))
}

/// Whether both are the same problem of the same path.
fn is_same(a: &FaultyPath, b: &FaultyPath) -> bool {
    a.public_key == b.public_key && discriminant(&a.fault) == discriminant(&b.fault)
}

/// The file system of a directory, if it is nearly full.
pub fn nearly_full_disk(directory: &Path, now: Timestamp) -> Option<NearlyFullDisk> {
    let fs = statvfs(directory).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(fs.f_frsize);
    let (used_percent, full) =
        usage((bytes(fs.f_blocks), bytes(fs.f_bavail)), (fs.f_files, fs.f_favail))?;
    let path = directory.display().to_string();
    Some(NearlyFullDisk { path, used_percent, full, hours_left: None, since: now })
}

/// Used part in percent and whether the disk is full, if it is at least nearly full. Takes the
/// total and the free number of bytes and of inodes. Some file systems have no fixed number of
/// inodes, and report 0.
fn usage((bytes, free_bytes): (u64, u64), (inodes, free_inodes): (u64, u64)) -> Option<(u8, bool)> {
    let free_percent = |free: u64, all: u64| free.saturating_mul(100).checked_div(all);
    let of_bytes = free_percent(free_bytes, bytes)?;
    let of_inodes = free_percent(free_inodes, inodes).unwrap_or(100);
    let full =
        free_bytes < (bytes / RESERVE_PART).min(MAX_RESERVE) || inodes > 0 && free_inodes == 0;
    let nearly =
        of_bytes < MIN_FREE_PERCENT && free_bytes < MIN_FREE_BYTES || of_inodes < MIN_FREE_PERCENT;
    let used = 100_u64.saturating_sub(of_bytes.min(of_inodes));
    (full || nearly).then(|| (u8::try_from(used).unwrap_or(100), full))
}

fn now() -> Timestamp {
    SystemTime::now().into()
}

#[cfg(test)]
mod tests;
