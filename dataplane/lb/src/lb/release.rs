//! What happens to programs, maps and links when a node does not need them any more.
use super::Lb;
use crate::{LbError, LbTable, attach, bpffs, flows};
use std::path::Path;

impl Lb {
    /// Empties the tables, forgets the connections and detaches from all interfaces, when the node
    /// leaves the cluster. The programs stay loaded, because the kernel takes seconds to verify
    /// them. The next [`Lb::open`] adopts them.
    ///
    /// # Errors
    /// When a map cannot be written, or a pin cannot be removed.
    pub fn reset(mut self) -> Result<(), LbError> {
        self.apply(&LbTable::default())?;
        self.destinations().clear()?;
        self.requests().set_ports(&crate::HttpPorts::new())?;
        self.detach_xdp()?;
        for program in attach::AT_INTERFACES {
            for ifname in attach::interfaces(&self.dir, program)? {
                attach::detach(&self.dir, program, &ifname)?;
            }
        }
        flows::clear(&self.dir)
    }

    /// Detaches and unpins everything. The mount stays.
    ///
    /// # Errors
    /// When a pin cannot be removed.
    pub fn release_pins(self) -> Result<(), LbError> {
        Lb::release(&self.root)
    }

    /// Detaches and unpins everything below `bpf_root` that an earlier run has left, without
    /// opening it.
    ///
    /// # Errors
    /// As [`Lb::release_pins`].
    pub fn release(bpf_root: &Path) -> Result<(), LbError> {
        for dir in bpffs::layouts(bpf_root, None)? {
            bpffs::remove(&dir, None)?;
        }
        Ok(())
    }

    /// Whether an earlier run left pinned programs that still serve.
    pub fn serves(bpf_root: &Path) -> bool {
        bpffs::layouts(bpf_root, None).is_ok_and(|layouts| !layouts.is_empty())
    }
}
