//! Volume drivers outside this process, by Docker's volume-plugin protocol.
//!
//! A plugin has a socket, or a file that contains its address. It is searched for each time it is
//! used, so plugins may start and end at any time. A list asks all plugins at once. A plugin that
//! did not answer is left out of lists for a while, so that they do not wait for one that hangs.

mod address;
mod any;
mod client;
mod driver;
mod tls;

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

pub use client::CallError;
pub(crate) use driver::{Plugin, RemoteVolume, VOLUME_DRIVER};

use crate::error::VolumeError;
use address::Address;

/// Maximum number of plugins that are remembered, including those that have ended.
const MAX_PLUGINS: usize = 256;

/// Directories that are searched for plugins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginDirectories {
    /// Directories with sockets: `NAME.sock` or `NAME/NAME.sock`.
    pub sockets: Vec<PathBuf>,
    /// Directories with files that contain an address: `NAME.spec` or `NAME.json`, or the same in
    /// `NAME/`.
    pub specs: Vec<PathBuf>,
}

/// Docker's directories.
impl Default for PluginDirectories {
    fn default() -> Self {
        Self {
            sockets: vec!["/run/docker/plugins".into()],
            specs: vec!["/etc/docker/plugins".into(), "/usr/lib/docker/plugins".into()],
        }
    }
}

impl PluginDirectories {
    /// Searches only these directories, for all three kinds of files.
    pub fn only(directories: Vec<PathBuf>) -> Self {
        Self { sockets: directories.clone(), specs: directories }
    }
}

/// The plugins of a node.
pub(crate) struct Plugins {
    directories: PluginDirectories,
    known: Mutex<BTreeMap<String, Arc<Plugin>>>,
}

impl Plugins {
    pub(crate) fn new(directories: PluginDirectories) -> Self {
        Self { directories, known: Mutex::default() }
    }

    /// The plugin of this name, whether it answers or not. A tag `:latest` in the name is ignored,
    /// as in Docker.
    pub(crate) fn get(&self, name: &str) -> Result<Arc<Plugin>, VolumeError> {
        let name = name.strip_suffix(":latest").unwrap_or(name);
        let address = address::find(&self.directories, name);
        let mut known = self.known.lock();
        let Some(address) = address else {
            known.remove(name);
            return Err(VolumeError::NoDriver { driver: name.to_owned() });
        };
        Ok(self.at(&mut known, name, address))
    }

    fn at(
        &self,
        known: &mut BTreeMap<String, Arc<Plugin>>,
        name: &str,
        address: Address,
    ) -> Arc<Plugin> {
        if let Some(plugin) = known.get(name).filter(|p| *p.address() == address) {
            return Arc::clone(plugin);
        }
        if known.len() >= MAX_PLUGINS {
            known.clear(); // they are found again when they are used
        }
        let plugin = Arc::new(Plugin::new(name.to_owned(), address));
        known.insert(name.to_owned(), Arc::clone(&plugin));
        plugin
    }

    /// All plugins that have a socket or a file with an address.
    fn all(&self) -> Vec<Arc<Plugin>> {
        let found = address::scan(&self.directories, MAX_PLUGINS);
        let mut known = self.known.lock();
        known.retain(|name, _| found.contains_key(name));
        found.into_iter().map(|(name, address)| self.at(&mut known, &name, address)).collect()
    }

    /// Names of the plugins that implement a protocol, such as `VolumeDriver`.
    pub(crate) fn names(&self, protocol: &str) -> BTreeSet<String> {
        let results = call_all(self.all(), |plugin| plugin.implements(protocol));
        results
            .into_iter()
            .filter(|(_, drives)| *drives)
            .map(|(plugin, _)| plugin.name().to_owned())
            .collect()
    }

    /// The volumes of all plugins, and why some plugins returned none.
    pub(crate) fn list(&self) -> (Vec<(Arc<Plugin>, RemoteVolume)>, Vec<String>) {
        let (mut volumes, mut warnings) = (Vec::new(), Vec::new());
        let results = call_all(self.all(), |plugin| match plugin.is_volume_driver() {
            true => plugin.list(),
            false => plugin.failure().map_or(Ok(Vec::new()), Err),
        });
        for (plugin, answer) in results {
            match answer {
                Ok(all) => volumes.extend(all.into_iter().map(|v| (Arc::clone(&plugin), v))),
                Err(reason) => {
                    warnings
                        .push(format!("list volumes of plugin \"{}\": {reason}", plugin.name()));
                }
            }
        }
        (volumes, warnings)
    }

    /// The first plugin that has a volume of this name.
    pub(crate) fn find(&self, name: &str) -> Option<(Arc<Plugin>, RemoteVolume)> {
        let results = call_all(self.all(), |plugin| {
            plugin.is_volume_driver().then(|| plugin.look_up(name)).flatten()
        });
        results.into_iter().find_map(|(plugin, volume)| Some((plugin, volume?)))
    }
}

/// Calls all plugins at once. It takes as long as the slowest.
fn call_all<T: Send>(
    plugins: Vec<Arc<Plugin>>,
    call: impl Fn(&Plugin) -> T + Sync,
) -> Vec<(Arc<Plugin>, T)> {
    if let [only] = &*plugins {
        let answer = call(only);
        return vec![(Arc::clone(only), answer)];
    }
    thread::scope(|scope| {
        let call = &call;
        let results: Vec<_> =
            plugins.iter().map(|plugin| (plugin, scope.spawn(move || call(plugin)))).collect();
        let answers = results.into_iter().filter_map(|(plugin, thread)| {
            Some((Arc::clone(plugin), thread.join().ok()?)) // a panic has been printed already
        });
        answers.collect()
    })
}
