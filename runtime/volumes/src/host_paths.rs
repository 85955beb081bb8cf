//! The host paths that keep tasks on this node. The node reports them among its volumes, but never
//! moves or deletes their content.
use crate::{HeldVolume, Mark, VolumeError, Volumes, error::IoContext as _, incoming::refusal};
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// Not a directory, so earlier versions ignore it.
const LIST: &str = ".host-paths.json";
/// The length of all paths together, so that the managers accept the node's description.
const MAX_BYTES: usize = 128 << 10;

pub(crate) fn load(root: &Path) -> Result<BTreeSet<String>, VolumeError> {
    let list = root.join(LIST);
    let on_damage = OnDamage::SetAside { consequence: "deploy the stacks with bind mounts again" };
    Ok(JsonFile::new(&list, on_damage).read().at("read", &list)?.unwrap_or_default())
}

impl Volumes {
    /// Whether this node reports the path.
    pub fn has_host_path(&self, path: &str) -> bool {
        self.shared.host_paths.lock().contains(path)
    }

    /// Reports the path from now on.
    ///
    /// # Errors
    /// If the node has too many, or the disk fails.
    pub fn add_host_path(&self, path: &str) -> Result<(), VolumeError> {
        self.edit_host_paths(path, |all| all.insert(path.to_owned()))
    }

    pub(crate) fn forget_host_path(&self, path: &str) -> Result<(), VolumeError> {
        self.edit_host_paths(path, |all| all.remove(path))
    }

    /// `edit` returns whether it has changed the list.
    fn edit_host_paths(
        &self,
        path: &str,
        edit: impl FnOnce(&mut BTreeSet<String>) -> bool,
    ) -> Result<(), VolumeError> {
        let _alone = self.shared.saving_host_paths.lock();
        let mut all = self.shared.host_paths.lock().clone();
        if !edit(&mut all) {
            return Ok(());
        }
        if all.iter().map(String::len).sum::<usize>() > MAX_BYTES {
            let remedy =
                "this node has too many host paths: forget some with `shoal volume rm PATH`";
            return Err(refusal(path, remedy));
        }
        let list = self.shared.root.join(LIST);
        let text = serde_json::to_vec(&all).at("write", &list)?;
        if all.is_empty() {
            fs::remove_file(&list).at("delete", &list)?;
        } else {
            replace_file(&list, &text, Durability::PowerCut).at("write", &list)?;
        }
        *self.shared.host_paths.lock() = all;
        self.shared.changes.send_modify(|count| *count += 1);
        Ok(())
    }

    pub(crate) fn held_host_paths(&self) -> Vec<HeldVolume> {
        let held = |path: &String| HeldVolume {
            name: path.clone(),
            labels: BTreeMap::new(),
            directory: None,
            mark: Mark::default(),
        };
        self.shared.host_paths.lock().iter().map(held).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{LIST, load};
    use crate::{PluginDirectories, Volumes, VolumesConfig};

    #[test]
    fn a_host_path_outlasts_the_daemon_and_its_removal_deletes_no_file() {
        let home = tempfile::tempdir().unwrap();
        let open = || {
            let plugins = PluginDirectories::only(Vec::new());
            Volumes::open(VolumesConfig { root: home.path().join("volumes"), plugins }).unwrap()
        };
        let path = home.path().to_str().unwrap();
        open().add_host_path(path).unwrap();
        assert_eq!(open().held()[0].name, path);
        open().remove(path, false).unwrap();
        assert!(home.path().exists());
        assert!(open().held().is_empty());
    }

    #[test]
    fn an_unreadable_list_does_not_count_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        // A link to itself cannot be read, but could be replaced.
        std::os::unix::fs::symlink(LIST, dir.path().join(LIST)).unwrap();
        assert!(load(dir.path()).is_err());
    }
}
