//! A node's part of `shoal volume convert`.
use super::{BackupError, capture::Draft, host_path::SINGLE_FILE};
use parking_lot::Mutex;
use shoal_containers::Runtime;
use shoal_model::{backups::Place, data::DataId};
use std::{fs, io};

/// An abandoned attempt must end before the next one, or it could replace that one's result.
static TURN: Mutex<()> = Mutex::new(());

/// Gives the volume the source's files. Returns the name of a volume with its former content, if it
/// had any. Blocks.
///
/// # Errors
/// If a container writes the source or runs with the volume, or the copy fails. Both are then as
/// they were.
pub fn convert(
    runtime: &Runtime,
    source: &DataId,
    volume: &DataId,
) -> Result<Option<String>, BackupError> {
    let _turn = TURN.lock();
    let volumes = runtime.volumes();
    volumes.check_replaceable(volume)?;
    let place = match source.host_path() {
        Some(path) => Place::HostPath { path: path.to_owned(), kept: None },
        None => Place::Volume(source.to_string()),
    };
    let mut draft = Draft::begin(runtime, &place)?;
    Draft::finish(runtime, &mut [&mut draft])?;
    // Its later writes would not reach the volume.
    if let Some(writer) = draft.original.writers(runtime).pop() {
        return Err(BackupError::Written { path: source.as_str().into(), container: writer.name });
    }
    let mut incoming = volumes.temporary(volume)?;
    let mut from = draft.copy.data();
    let mut to = incoming.data();
    if draft.is_single_file() {
        from.push(SINGLE_FILE);
    }
    // Between two volumes of projects, the record of the sent files comes along.
    match [source, volume].map(DataId::content_directory) {
        ["", ""] => {}
        [directory, ""] => from.push(directory),
        ["", directory] => to.push(directory),
        _ => {}
    }
    // A container may have replaced the directory by a link.
    if to == incoming.data() && !fs::symlink_metadata(&from)?.is_dir() {
        return Err(
            io::Error::other("it is not a directory: convert the directory above it").into()
        );
    }
    fs::rename(from, to)?;
    Ok(volumes.install(&mut incoming, None)?)
}
