//! What the standby has of interrupted rounds, until a round is complete.
use super::link::{Link, Word};
use bytes::Bytes;
use shoal_mirror::{Replica, Salvage};
use shoal_volume_copies::{Description, INVENTORY_PART};
use std::{collections::BTreeMap, io, path::Path};
use tonic::Status;

/// By the index of the volume.
#[derive(Default)]
pub(super) struct Salvages(BTreeMap<usize, Salvage>);

impl Salvages {
    /// Prepares for a new connection, and adds the incomplete round that the last one has left in
    /// the journal. A failure only means that more is sent.
    pub(super) fn collect(&mut self, replica: &Replica, directory: &Path, volumes: &[Description]) {
        for (index, volume) in volumes.iter().enumerate() {
            let salvage = match self.0.remove(&index) {
                Some(salvage) => salvage.for_sender(volume.digests.clone()),
                // More than the volume's size would be blocks that were overwritten since.
                None => Salvage::new(directory, volume.digests.clone(), volume.size),
            };
            let filled = salvage.and_then(|mut salvage| {
                replica.salvage(index, &mut salvage)?;
                Ok(salvage)
            });
            match filled {
                Ok(salvage) if salvage.size() == 0 => {}
                Ok(salvage) => {
                    tracing::debug!(
                        index,
                        bytes = salvage.size(),
                        "continuing an interrupted sync"
                    );
                    self.0.insert(index, salvage);
                }
                Err(error) => {
                    tracing::debug!(index, %error, "cannot keep the blocks of an interrupted sync");
                }
            }
        }
    }

    /// Tells the writer which blocks of a volume it need not send.
    pub(super) fn announce(&self, index: usize, link: &Link) -> Result<(), Status> {
        let Some(salvage) = self.0.get(&index) else { return Ok(()) };
        link.say(&Word::Salvaged)?;
        let list = salvage.list();
        list.chunks(INVENTORY_PART).try_for_each(|part| link.send_data(index, part.to_vec()))
    }

    /// The batch with the blocks that the writer has left out.
    pub(super) fn restore(&self, index: usize, batch: Bytes) -> io::Result<Bytes> {
        match self.0.get(&index) {
            Some(salvage) => salvage.restore(&batch).map(Bytes::from),
            None => Ok(batch),
        }
    }

    /// Frees their disk space.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
