//! Finds network file systems by the table of mounts (proc(5)). A look at a directory itself would
//! hang with its server.
use shoal_common::{MountEntry, Mounts};
use std::path::Path;

/// Types of file systems whose content is on other hosts, or on all of them.
const SHARED_FILE_SYSTEMS: [&str; 16] = [
    "beegfs",
    "ceph",
    "cifs",
    "fuse.ceph-fuse",
    "fuse.glusterfs",
    "fuse.juicefs",
    "fuse.mfs",
    "fuse.rclone",
    "fuse.seaweedfs",
    "fuse.sshfs",
    "gfs2",
    "lustre",
    "nfs",
    "nfs4",
    "ocfs2",
    "smb3",
];
/// The number of mount points that a node reports.
const MAX_REPORTED: usize = 32;

/// The mounts of this host.
pub struct MountTable(Mounts);

impl MountTable {
    /// Reads the table. If that fails, every path counts as local, which keeps tasks with their data.
    pub fn read() -> MountTable {
        let mounts =
            Mounts::read().inspect_err(|error| tracing::warn!(%error, "cannot list mounts"));
        MountTable(mounts.unwrap_or_default())
    }

    /// Whether a path is on a file system that hosts share.
    pub fn is_shared(&self, path: &Path) -> bool {
        self.0.containing(path).is_some_and(is_on_network)
    }

    /// The first mount points of such file systems, apart from the volumes of containers.
    pub fn shared_points(&self) -> Vec<String> {
        let shared = self.0.iter().filter(|mount| is_on_network(mount));
        // A service cannot name a path that is not UTF-8.
        let points = shared.filter_map(|mount| mount.point.to_str());
        let of_host = points.filter(|point| !is_volume(Path::new(point)));
        of_host.take(MAX_REPORTED).map(str::to_owned).collect()
    }
}

/// Whether this is `volumes/NAME/_data`, where Shoal and Docker mount a volume.
fn is_volume(point: &Path) -> bool {
    point.ends_with(crate::record::DATA)
        && point.ancestors().nth(2).is_some_and(|root| root.ends_with("volumes"))
}

fn is_on_network(mount: &MountEntry) -> bool {
    SHARED_FILE_SYSTEMS.contains(&mount.file_system.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_shared_if_the_nearest_mount_above_it_is() {
        let mounts = MountTable(Mounts::parse(
            "27 1 8:1 / / rw shared:1 - ext4 /dev/vda rw\n\
             30 27 0:5 / /mnt/all\\040hosts rw - fuse.glusterfs a:/v rw\n\
             31 30 8:2 / /mnt/all\\040hosts/own rw - xfs /dev/vdb rw\n",
        ));
        let paths = ["/mnt/all hosts/db", "/mnt/all hosts/own/db", "/mnt/all hostsx", "/srv"];
        assert_eq!(
            paths.map(|path| mounts.is_shared(Path::new(path))),
            [true, false, false, false]
        );
        assert_eq!(mounts.shared_points(), ["/mnt/all hosts"]);
    }

    #[test]
    fn a_mount_whose_name_ends_like_a_volumes_is_reported() {
        let mounts = MountTable(Mounts::parse(
            "30 27 0:5 / /mnt/nfs_data rw - nfs a:/a rw\n\
             31 27 0:6 / /srv/site/_data rw - nfs a:/b rw\n\
             32 27 0:7 / /var/lib/shoal/volumes/db/_data rw - nfs a:/c rw\n",
        ));
        assert_eq!(mounts.shared_points(), ["/mnt/nfs_data", "/srv/site/_data"]);
    }
}
