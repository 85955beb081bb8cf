//! Space on the file systems that hold this node's data.
use super::Families;
use rustix::fs::{StatVfs, stat, statvfs};
use std::{collections::BTreeSet, path::Path};

/// Directories of the data root that may be on disks of their own. Single volumes are not read,
/// because a network file system could block the scrape.
const DIRECTORIES: [&str; 4] = ["containers", "images", "swarm", "volumes"];
const LABELS: &[&str] = &["path"];

pub(super) struct Disk {
    path: String,
    usage: StatVfs,
}

/// Reads each file system once.
pub(super) fn read(data_root: &Path) -> Vec<Disk> {
    let below = DIRECTORIES.map(|name| data_root.join(name));
    let mut devices = BTreeSet::new();
    let mut disks = Vec::new();
    for path in [data_root.to_owned()].iter().chain(&below) {
        if stat(path).is_ok_and(|found| devices.insert(found.st_dev))
            && let Ok(usage) = statvfs(path)
        {
            disks.push(Disk { path: path.display().to_string(), usage });
        }
    }
    disks
}

pub(super) fn space(families: &Families<'_>, disks: &[Disk]) -> anyhow::Result<()> {
    let help = "Size of a file system that holds Shoal's data.";
    let size = families.gauge("shoal_disk_size_bytes", help, LABELS)?;
    let help = "Free space of a file system, without the part reserved for root.";
    let available = families.gauge("shoal_disk_available_bytes", help, LABELS)?;
    let help = "Inodes of a file system; 0 if it has no fixed number.";
    let inodes = families.gauge("shoal_disk_inodes", help, LABELS)?;
    let help = "Free inodes of a file system.";
    let free_inodes = families.gauge("shoal_disk_available_inodes", help, LABELS)?;
    for Disk { path, usage } in disks {
        for (gauge, value) in [
            (&size, usage.f_blocks.saturating_mul(usage.f_frsize)),
            (&available, usage.f_bavail.saturating_mul(usage.f_frsize)),
            (&inodes, usage.f_files),
            (&free_inodes, usage.f_favail),
        ] {
            gauge.with_label_values(&[path]).set(value.try_into().unwrap_or(i64::MAX));
        }
    }
    Ok(())
}
