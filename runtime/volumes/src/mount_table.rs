//! Finds network file systems by the table of mounts (proc(5)). A look at a directory itself would
//! hang with its server.
use std::{fs, path::Path};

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
pub struct MountTable(Vec<Mount>);

struct Mount {
    point: String,
    is_shared: bool,
}

impl MountTable {
    /// Reads the table. It is empty if that fails.
    pub fn read() -> MountTable {
        let text = fs::read("/proc/self/mountinfo").unwrap_or_default();
        MountTable::parse(&String::from_utf8_lossy(&text))
    }

    fn parse(text: &str) -> MountTable {
        let mounts = text.lines().filter_map(|line| {
            let (mount, file_system) = line.split_once(" - ")?;
            let point = mount.split(' ').nth(4)?.replace("\\040", " ");
            let is_shared = SHARED_FILE_SYSTEMS.contains(&file_system.split(' ').next()?);
            Some(Mount { point, is_shared })
        });
        MountTable(mounts.collect())
    }

    /// Whether a path is on a file system that hosts share.
    pub fn is_shared(&self, path: &Path) -> bool {
        let above = self.0.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.len()).is_some_and(|mount| mount.is_shared)
    }

    /// The first mount points of such file systems, apart from the volumes of containers.
    pub fn shared_points(&self) -> Vec<String> {
        let points = self.0.iter().filter(|mount| mount.is_shared).map(|mount| &mount.point);
        let of_host = points.filter(|point| !point.ends_with(crate::record::DATA));
        of_host.take(MAX_REPORTED).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_shared_if_the_nearest_mount_above_it_is() {
        let mounts = MountTable::parse(
            "27 1 8:1 / / rw shared:1 - ext4 /dev/vda rw\n\
             30 27 0:5 / /mnt/all\\040hosts rw - fuse.glusterfs a:/v rw\n\
             31 30 8:2 / /mnt/all\\040hosts/own rw - xfs /dev/vdb rw\n",
        );
        let paths = ["/mnt/all hosts/db", "/mnt/all hosts/own/db", "/mnt/all hostsx", "/srv"];
        assert_eq!(
            paths.map(|path| mounts.is_shared(Path::new(path))),
            [true, false, false, false]
        );
        assert_eq!(mounts.shared_points(), ["/mnt/all hosts"]);
    }
}
