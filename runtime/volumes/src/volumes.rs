//! The volumes of a node: creates, finds, lists and removes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use chrono::{DateTime, Utc};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

use crate::error::VolumeError;
use crate::events::{MAX_QUEUED, VolumeEvent};
use crate::info::{HeldVolume, Listing, NewVolume, Pruned, VolumeInfo};
use crate::losses::Users;
use crate::marks::Mark;
use crate::name::{ANONYMOUS_LABEL, anonymous_name, check_name, check_plugin_name, directory_of};
use crate::options::{check_options, masked};
use crate::plugins::{Plugin, PluginDirectories, Plugins, RemoteVolume};
use crate::record::{self, DATA, Record};
use crate::volume::Volume;

/// The driver of volumes on this host's disk.
pub const LOCAL: &str = "local";
/// Maximum number of volumes of a node.
const MAX_VOLUMES: usize = 10_000;
/// Maximum number of searches for the socket or file of a container's plugin, with pauses of 1, 2
/// and 4 s. The plugin may start after this daemon.
const MAX_LOOKUPS: u32 = 4;

/// Directories of volumes and of plugins.
#[derive(Debug, Clone)]
pub struct VolumesConfig {
    /// One directory per volume.
    pub root: PathBuf,
    /// Directories that are searched for plugins.
    pub plugins: PluginDirectories,
}

/// The volumes of one node. Cheap to clone; all clones share their state.
#[derive(Clone)]
pub struct Volumes {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) root: PathBuf,
    plugins: Plugins,
    pub(crate) table: Mutex<BTreeMap<String, Arc<Volume>>>,
    pruning: Mutex<()>,
    /// Held while a copy gets its sequence number.
    pub(crate) numbering: Mutex<()>,
    /// The volumes with a standby or backups.
    pub(crate) protected: Mutex<BTreeSet<String>>,
    /// The volumes with a standby on another node.
    pub(crate) with_standby: Mutex<BTreeSet<String>>,
    /// Never held while the disk works.
    pub(crate) host_paths: Mutex<BTreeSet<String>>,
    pub(crate) saving_host_paths: Mutex<()>,
    pub(crate) users: Users,
    /// Counts volumes that were created, marked or removed.
    pub(crate) changes: watch::Sender<u64>,
    pub(crate) events: broadcast::Sender<Arc<VolumeEvent>>,
}

impl Volumes {
    /// Opens the volumes of a node.
    ///
    /// # Errors
    /// When their directory cannot be read.
    pub fn open(config: VolumesConfig) -> Result<Volumes, VolumeError> {
        let found = record::load(&config.root)?;
        let table = found.into_iter().map(|(name, r)| {
            let mark = Mark::read(&config.root.join(directory_of(&name)));
            (name.clone(), Volume::new(name, r, mark))
        });
        let shared = Shared {
            root: config.root.clone(),
            plugins: Plugins::new(config.plugins),
            table: Mutex::new(table.collect()),
            pruning: Mutex::default(),
            numbering: Mutex::default(),
            host_paths: Mutex::new(crate::host_paths::load(&config.root)?),
            protected: Mutex::default(),
            with_standby: Mutex::default(),
            saving_host_paths: Mutex::default(),
            users: Users::load(&config.root)?,
            changes: watch::Sender::new(0),
            events: broadcast::Sender::new(MAX_QUEUED),
        };
        Ok(Volumes { shared: Arc::new(shared) })
    }

    /// Changes whenever a volume is created, marked or removed.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }

    /// Creates a volume. If it exists, it stays as it is, and the new options are ignored.
    ///
    /// # Errors
    /// When its name or options are not valid, a volume of another driver has the name, or its
    /// driver returns an error.
    pub fn create(&self, new: NewVolume) -> Result<VolumeInfo, VolumeError> {
        let volume = self.obtain(new, None)?;
        Ok(self.info(&volume, None))
    }

    /// Like [`Volumes::create`], for a container, which counts as a user of the volume from then
    /// on. Returns the volume's name and driver.
    ///
    /// # Errors
    /// As with [`Volumes::create`].
    pub fn claim(&self, new: NewVolume, container: &str) -> Result<(String, String), VolumeError> {
        let volume = self.obtain(new, Some(container))?;
        Ok((volume.name.clone(), volume.record.driver.clone()))
    }

    fn obtain(
        &self,
        mut new: NewVolume,
        container: Option<&str>,
    ) -> Result<Arc<Volume>, VolumeError> {
        let is_anonymous = new.name.is_empty();
        if is_anonymous {
            new.name = anonymous_name();
            new.labels.insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
        let driver = new.driver.strip_suffix(":latest").unwrap_or(&new.driver).to_owned();
        loop {
            let known = self.shared.table.lock().get(&new.name).cloned();
            if let Some(volume) = known {
                let state = volume.state.lock();
                if state.gone {
                    continue;
                }
                if !driver.is_empty() && driver != volume.record.driver {
                    let (name, driver) = (new.name, volume.record.driver.clone());
                    return Err(VolumeError::NameTaken { name, driver });
                }
                volume.containers.lock().extend(container.map(str::to_owned));
                drop(state);
                return Ok(volume);
            }
            let driver = match driver.as_str() {
                "" if is_anonymous => LOCAL.to_owned(),
                "" => self.driver_with(&new.name),
                named => named.to_owned(),
            };
            if driver == LOCAL {
                check_name(&new.name)?;
                check_options(&new.name, &new.options)?;
            } else {
                check_plugin_name(&new.name)?;
            }
            let NewVolume { name, options, labels, .. } = new.clone();
            let record = Record { driver, options, labels, created: Utc::now() };
            let volume = Volume::new(name, record, Mark::default());
            let mut state = volume.state.lock();
            {
                let mut table = self.shared.table.lock();
                if table.contains_key(&new.name) {
                    continue;
                }
                if table.len() >= MAX_VOLUMES {
                    return Err(VolumeError::TooMany { limit: MAX_VOLUMES });
                }
                table.insert(new.name.clone(), Arc::clone(&volume));
            }
            // An operator creates a volume on purpose, but a container only because it is missing.
            let noted = self.set_substituted(&volume.name, container.is_some());
            if let Err(e) = noted.and_then(|()| self.make(&volume, container.is_some())) {
                state.gone = true;
                self.shared.table.lock().remove(&new.name);
                return Err(e);
            }
            volume.containers.lock().extend(container.map(str::to_owned));
            drop(state);
            self.shared.changes.send_modify(|n| *n += 1);
            self.publish(&volume, "create", None);
            return Ok(volume);
        }
    }

    /// The driver of a new volume for which none is named: a plugin that already has a volume of this
    /// name, else the local one. Stack files name no driver for an external volume, and an empty
    /// local volume must not take its place.
    fn driver_with(&self, name: &str) -> String {
        let found = self.shared.plugins.find(name);
        found.map_or_else(|| LOCAL.to_owned(), |(plugin, _)| plugin.name().to_owned())
    }

    fn make(&self, volume: &Volume, retry: bool) -> Result<(), VolumeError> {
        if !volume.is_local() {
            let plugin = self.plugin(&volume.record.driver, retry)?;
            let there = plugin.get(&volume.name).map_err(volume.refused("create"))?;
            if there.is_none() {
                let made = plugin.create(&volume.name, &volume.record.options);
                made.map_err(volume.refused("create"))?;
            }
        }
        record::create(&self.shared.root, &volume.name, &volume.record)
    }

    pub(crate) fn plugin(&self, driver: &str, retry: bool) -> Result<Arc<Plugin>, VolumeError> {
        for attempt in 0..MAX_LOOKUPS {
            match self.shared.plugins.get(driver) {
                Err(VolumeError::NoDriver { .. }) if retry && attempt + 1 < MAX_LOOKUPS => {
                    tracing::warn!(driver, "volume plugin not found; trying again");
                    sleep(Duration::from_secs(1 << attempt));
                }
                other => return other,
            }
        }
        Err(VolumeError::NoDriver { driver: driver.to_owned() })
    }

    pub(crate) fn known(&self, name: &str) -> Option<Arc<Volume>> {
        self.shared.table.lock().get(name).cloned()
    }

    /// The volume, unless its directory was deleted.
    pub(crate) fn with_content(&self, name: &str) -> Option<Arc<Volume>> {
        self.known(name).filter(|volume| !self.is_deleted(volume))
    }

    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.directory(name).join(DATA)
    }

    /// The directory with a volume's record.
    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        self.shared.root.join(directory_of(name))
    }

    /// One volume, including those that only a plugin knows.
    ///
    /// # Errors
    /// When there is no volume of this name.
    pub fn inspect(&self, name: &str) -> Result<VolumeInfo, VolumeError> {
        if let Some(volume) = self.known(name) {
            let plugin = match volume.is_local() {
                true => None,
                false => self.shared.plugins.get(&volume.record.driver).ok(),
            };
            let remote = plugin.and_then(|plugin| {
                let mut remote = plugin.look_up(name)?;
                if remote.mountpoint.as_os_str().is_empty() {
                    remote.mountpoint = plugin.path(name).unwrap_or_default();
                }
                Some((plugin, remote))
            });
            return Ok(self.info(&volume, remote));
        }
        let found = self.shared.plugins.find(name);
        let found = found.map(|(plugin, volume)| remote_info(&plugin, volume));
        found.ok_or_else(|| VolumeError::NotFound { name: name.to_owned() })
    }

    /// All volumes, including those that only plugins know.
    pub fn list(&self) -> Listing {
        let (remote, warnings) = self.shared.plugins.list();
        let mut remote: BTreeMap<String, (Arc<Plugin>, RemoteVolume)> =
            remote.into_iter().map(|(plugin, v)| (v.name.clone(), (plugin, v))).collect();
        let table = self.shared.table.lock().clone();
        let mut volumes: Vec<VolumeInfo> = Vec::new();
        for volume in table.values() {
            let same =
                remote.get(&volume.name).is_some_and(|(p, _)| p.name() == volume.record.driver);
            let known = remote.remove(&volume.name).filter(|_| same);
            volumes.push(self.info(volume, known));
        }
        volumes.extend(remote.into_values().map(|(plugin, v)| remote_info(&plugin, v)));
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        Listing { volumes, warnings }
    }

    fn info(&self, volume: &Volume, remote: Option<(Arc<Plugin>, RemoteVolume)>) -> VolumeInfo {
        let Record { driver, options, labels, created } = &volume.record;
        let mut info = VolumeInfo {
            name: volume.name.clone(),
            driver: driver.clone(),
            mountpoint: self.mountpoint(volume),
            created: Some(*created),
            labels: labels.clone(),
            options: masked(options),
            scope: "local".to_owned(),
            status: None,
            containers: volume.containers.lock().len(),
        };
        if let Some((plugin, remote)) = remote {
            info.scope = plugin.scope();
            info.status = remote.status;
            if !remote.mountpoint.as_os_str().is_empty() {
                info.mountpoint = remote.mountpoint;
            }
        }
        info
    }

    fn mountpoint(&self, volume: &Volume) -> PathBuf {
        match volume.is_local() {
            true => self.data(&volume.name),
            false => volume.remote.lock().clone(),
        }
    }

    /// Driver of a volume, and the path of its content on this host. The path is empty if a plugin
    /// has not mounted the volume yet. Calls no plugin.
    pub fn driver_and_path(&self, name: &str) -> Option<(String, PathBuf)> {
        let volume = self.known(name)?;
        Some((volume.record.driver.clone(), self.mountpoint(&volume)))
    }

    /// Names of the node's volume drivers: the local one, and plugins that answer.
    pub fn drivers(&self) -> BTreeSet<String> {
        let mut names = self.shared.plugins.names(crate::plugins::VOLUME_DRIVER);
        names.insert(LOCAL.to_owned());
        names
    }

    /// Names of the plugins that are network drivers. They are found by the same search, so that
    /// each plugin is asked once what it is.
    pub fn network_plugins(&self) -> BTreeSet<String> {
        self.shared.plugins.names("NetworkDriver")
    }

    /// The volumes whose content may be on this host only, in order. The scheduler places tasks by
    /// them. Host paths are among them, and anonymous volumes only if they are kept.
    pub fn held(&self) -> Vec<HeldVolume> {
        let all = Vec::from_iter(self.shared.table.lock().values().cloned());
        let held = all.iter().filter_map(|volume| {
            let device = volume.is_local().then(|| volume.device())?;
            let anonymous = volume.record.labels.get(ANONYMOUS_LABEL);
            let is_held = anonymous.is_none_or(|value| value == crate::KEPT_ANONYMOUS)
                && device.as_ref().is_none_or(|device| device.is_of_this_host())
                && !self.is_deleted(volume);
            is_held.then(|| HeldVolume {
                name: volume.name.clone(),
                labels: volume.record.labels.clone(),
                directory: device.filter(|d| d.bind.is_some()).map(|d| d.source.into()),
                mark: *volume.mark.lock(),
            })
        });
        // A slash sorts before the first character of any volume.
        self.held_host_paths().into_iter().chain(held).collect()
    }

    /// Removes a volume with its content. With `force`, a missing volume is no error, and a volume
    /// whose plugin returns an error is removed from this node's list.
    ///
    /// # Errors
    /// When containers use the volume, it does not exist, or its driver returns an error.
    pub fn remove(&self, name: &str, force: bool) -> Result<(), VolumeError> {
        if self.has_host_path(name) {
            return self.forget_host_path(name);
        }
        let Some(volume) = self.known(name) else {
            let Some((plugin, _)) = self.shared.plugins.find(name) else {
                let error = VolumeError::NotFound { name: name.to_owned() };
                return if force { Ok(()) } else { Err(error) };
            };
            let (action, driver, name) = ("remove", plugin.name().to_owned(), name.to_owned());
            let removed = plugin.remove(&name);
            return removed.map_err(|reason| VolumeError::Plugin { action, name, driver, reason });
        };
        let mut state = volume.state.lock();
        if state.gone {
            return if force { Ok(()) } else { Err(volume.not_found()) };
        }
        let containers: Vec<String> = volume.containers.lock().iter().cloned().collect();
        if !containers.is_empty() {
            return Err(VolumeError::InUse { name: name.to_owned(), containers });
        }
        if !volume.is_local() {
            let removed = self
                .plugin(&volume.record.driver, false)
                .and_then(|plugin| plugin.remove(name).map_err(volume.refused("remove")));
            match removed {
                Err(error) if force => {
                    tracing::warn!(
                        %error,
                        "the plugin did not remove the volume; removing it from this node's list \
                         anyway"
                    );
                }
                other => other?,
            }
        }
        let _marking = volume.marking.lock();
        record::delete(&self.shared.root, name)?;
        let is_old_copy = volume.mark.lock().superseded;
        if is_old_copy {
            self.note_unneeded(name);
        }
        state.gone = true;
        self.shared.table.lock().remove(name);
        drop(state);
        self.shared.changes.send_modify(|n| *n += 1);
        self.publish(&volume, "destroy", None);
        Ok(())
    }

    /// Removes local volumes that no container uses and that `wanted` selects. Volumes with options
    /// are left out, because removing them frees no space.
    ///
    /// # Errors
    /// When another prune is running.
    pub fn prune(&self, wanted: impl Fn(&VolumeInfo) -> bool) -> Result<Pruned, VolumeError> {
        let _alone = self.shared.pruning.try_lock().ok_or(VolumeError::Pruning)?;
        let table = self.shared.table.lock().clone();
        let mut pruned = Pruned::default();
        for (name, volume) in table {
            let info = self.info(&volume, None);
            let plain = volume.is_local() && volume.record.options.is_empty();
            if !plain || info.containers > 0 || !wanted(&info) {
                continue;
            }
            if self.is_spared(&name) {
                tracing::warn!(
                    name,
                    "a volume is not pruned, as it may be the newest of its copies"
                );
                pruned.spared.push(name);
                continue;
            }
            let bytes = size(&info.mountpoint);
            match self.remove(&name, false) {
                Ok(()) => {
                    self.note_unneeded(&name);
                    pruned.removed.push(name);
                    pruned.bytes += bytes;
                }
                // A container may have started to use it meanwhile.
                Err(error) => tracing::debug!(%error, "a volume was not pruned"),
            }
        }
        Ok(pruned)
    }

    /// Registers a container of an earlier daemon as a user of a volume.
    pub fn add_user(&self, name: &str, container: &str) {
        if let Some(volume) = self.known(name) {
            volume.containers.lock().insert(container.to_owned());
        }
    }

    /// Ends a removed container's use of a volume. With `anonymous`, an anonymous volume is removed
    /// if no other container uses it.
    pub fn release(&self, name: &str, container: &str, anonymous: bool) {
        let Some(volume) = self.known(name) else { return };
        volume.containers.lock().remove(container);
        if anonymous
            && volume.record.labels.contains_key(ANONYMOUS_LABEL)
            && let Err(error) = self.remove(name, false)
            && !matches!(error, VolumeError::InUse { .. } | VolumeError::NotFound { .. })
        {
            tracing::warn!(%error, "cannot remove an anonymous volume");
        }
    }
}

fn remote_info(plugin: &Plugin, volume: RemoteVolume) -> VolumeInfo {
    let created = DateTime::parse_from_rfc3339(&volume.created_at).ok();
    VolumeInfo {
        name: volume.name,
        driver: plugin.name().to_owned(),
        mountpoint: volume.mountpoint,
        created: created.map(|time| time.to_utc()),
        labels: BTreeMap::new(),
        options: BTreeMap::new(),
        scope: plugin.scope(),
        status: volume.status,
        containers: 0,
    }
}

/// Bytes of all files in a directory. Files that cannot be read count as 0.
fn size(directory: &Path) -> u64 {
    let (mut bytes, mut rest) = (0, vec![directory.to_owned()]);
    while let Some(next) = rest.pop() {
        for entry in fs::read_dir(next).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => rest.push(entry.path()),
                Ok(meta) => bytes += meta.len(),
                Err(_) => {}
            }
        }
    }
    bytes
}
