//! What lets a standby tell that a volume no longer has the content that it copied.
use shoal_common::{Durability, replace_file};
use shoal_model::{Timestamp, standby::ContentId};
use shoal_volumes::Volumes;
use std::{fs, io, os::unix::fs::MetadataExt as _};

/// A file beside a volume's content, with [`ContentId::sent`].
const SENT: &str = "last-round";

/// `None` if there is no such volume.
pub fn content_id(volumes: &Volumes, name: &str) -> Option<ContentId> {
    let path = volumes.content(name).ok()?;
    let directory = fs::metadata(&path).ok()?;
    // Some file systems keep no creation time. A restore still changes the inode there.
    let of_record = || Some(volumes.inspect(name).ok()?.created?.into());
    let created = directory.created().ok().or_else(of_record)?;
    // A file that cannot be read makes the standby keep its copy, which is the safe side.
    let sent = fs::read_to_string(path.with_file_name(SENT)).unwrap_or_default();
    Some(ContentId {
        inode: directory.ino(),
        created: created.into(),
        sent: sent.parse().ok().map(Timestamp),
    })
}

/// Has to be on the disk before the standby commits the round. The note rises even if the clock
/// goes back, so that a lower one always shows a disk that was rolled back.
pub fn note_round(volumes: &Volumes, name: &str, time: Timestamp) -> io::Result<()> {
    let path = volumes.content(name).map_err(io::Error::other)?.with_file_name(SENT);
    let last = content_id(volumes, name).and_then(|content| content.sent);
    let time = last.map_or(time, |last| time.max(Timestamp(last.0.saturating_add(1))));
    replace_file(&path, time.0.to_string().as_bytes(), Durability::PowerCut)
}
