//! Lists this node's copies of volumes from its disk, without a manager.
use shoal_decisions::{OwnCopies, OwnStandby};
use shoal_mirror::Replica;
use shoal_model::standby::Round;
use shoal_volumes::Volumes;
use std::{fs, path::Path};

/// The current and standby copies on this node. Blocks.
pub fn own_copies(volumes: &Volumes) -> OwnCopies {
    let current = volumes.held().into_iter().filter(|volume| volume.mark.is_current());
    let pairs = fs::read_dir(volumes.standby_directory()).into_iter().flatten().flatten();
    let mut standby = Vec::from_iter(pairs.flat_map(|pair| copies_of_pair(&pair.path())));
    standby.sort();
    OwnCopies { current: current.map(|volume| volume.name).collect(), standby }
}

/// Empty until the pair's first round is complete.
fn copies_of_pair(directory: &Path) -> Vec<OwnStandby> {
    let round = Replica::note(directory).and_then(|note| serde_json::from_slice(&note).ok());
    let Some(Round { volumes, time, .. }) = round else { return Vec::new() };
    // A takeover moves the numbered directories away before the note is deleted.
    let numbered = volumes.into_iter().enumerate();
    let present = numbered.filter(|(index, _)| directory.join(index.to_string()).exists());
    present.map(|(_, volume)| OwnStandby { volume, time }).collect()
}
