//! Replaces maps while the load balancer runs; see [`crate::resize`].
use super::Lb;
use crate::{
    LbError, LoadedResize, ProgramGroup, Resize, attach, bpffs,
    flows::Step,
    maps::{Maps, take},
    plain,
    programs::{self, stamp},
    resize::{catch_up, outgrown, warn_of_evictions},
    sizes::{SMALL_CLUSTER, largest_table},
};
use std::{mem, sync::Arc};
use tracing::info;

impl Lb {
    /// Returns the next replacement of maps, if one is needed. Call it every ten seconds, and again
    /// after [`Lb::finish_resize`].
    ///
    /// # Errors
    /// When a map cannot be read or created.
    pub fn plan_resize(&self) -> Result<Option<Resize>, LbError> {
        // Growing early spares a later update the wait.
        let entries = self.current.as_ref().map_or(0, largest_table);
        self.plan_resize_for(entries > SMALL_CLUSTER as usize / 2)
    }

    /// Switches to the new maps and programs, unless another resize or a newly loaded group has
    /// overtaken this one.
    ///
    /// # Errors
    /// When the kernel rejects a change. Then the next plan replaces the programs again.
    pub fn finish_resize(&mut self, loaded: LoadedResize) -> Result<(), LbError> {
        let LoadedResize { plan, mut ebpf } = loaded;
        if plan.replaces != self.stamp || plan.groups != self.groups {
            return Ok(());
        }
        self.restore_pins()?;
        let cgroup = bpffs::open_cgroup(&self.cgroup)?;
        let owners = Arc::clone(&self.plain_owners);
        let mut owners = owners.lock();
        // After a failure these stay unknown.
        let current = self.current.take();
        self.step = None;
        let replaced = plan.replace_pins(&ebpf)?;
        *owners = take(&ebpf, plain::OWNERS)?;
        self.stamp = stamp(&self.dir, plan.step)?;
        // Closing the old maps takes time, so that waits until the programs are replaced.
        let _old_maps = mem::replace(&mut self.maps, Maps::take(&ebpf)?);
        programs::begin_stamp(&ebpf, &self.dir, self.stamp)?;
        programs::pin(&mut ebpf, &self.dir, self.stamp, &self.groups)?;
        self.programs.adopt(&self.dir, self.stamp, &self.groups)?;
        catch_up(&replaced)?;
        if self.groups.contains(&ProgramGroup::Containers) {
            attach::at_cgroup(&mut self.programs, &self.dir, &self.cgroup, &cgroup, self.uses_bbr)?;
        }
        attach::adopt_attachments(&mut self.programs, &self.dir)?;
        catch_up(&replaced)?;
        drop(owners);
        warn_of_evictions(&replaced);
        if let Some(xdp) = &mut self.xdp {
            xdp.reload()?;
        }
        self.current = current;
        self.step = Some(plan.step);
        info!(sizes = ?plan.sizes, connection_tables = ?plan.step, "BPF maps resized");
        self.hold_pins()
    }

    /// Makes the cluster tables large enough for this many entries each.
    pub(super) fn reserve(&mut self, entries: usize) -> Result<(), LbError> {
        if entries > SMALL_CLUSTER as usize && !self.has_large_tables {
            if let Some(plan) = self.plan_resize_for(true)? {
                self.finish_resize(plan.load()?)?;
            }
            self.has_large_tables = true;
        }
        Ok(())
    }

    fn plan_resize_for(&self, is_large: bool) -> Result<Option<Resize>, LbError> {
        let sizes = outgrown(&self.dir, self.machine, is_large)?;
        let step = match self.step {
            // The programs of a former layout write to no mirror.
            Some(step) if self.former.is_empty() => {
                step.prepare_next(&self.dir, self.flows.size)?
            }
            _ => Step::Settled,
        };
        if sizes.is_empty() && self.step == Some(step) {
            return Ok(None);
        }
        let dir = self.dir.clone();
        Ok(Some(Resize {
            dir,
            machine: self.machine,
            sizes,
            step,
            replaces: self.stamp,
            groups: self.groups.clone(),
        }))
    }
}
