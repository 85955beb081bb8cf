//! Adds a group of programs while the load balancer runs.
//!
//! [`Lb`] loads a missing group automatically, before it attaches a program or writes a table that needs
//! the group. A caller that shares it with other threads can do the slow step without it:
//!
//! ```text
//! Lb::plan_group ─▶ PlannedGroup::load (up to seconds, changes nothing) ─▶ Lb::finish_group
//! ```
use super::Lb;
use crate::{
    Contents, LbError, ProgramGroup, Resize,
    groups::{self, Groups},
    programs,
    resize::{Purpose, Sizes},
};
use aya::Ebpf;

/// A group that the kernel has yet to verify.
#[derive(Debug)]
pub struct PlannedGroup {
    plan: Resize,
    ebpf: Ebpf,
}

/// A verified group, not yet in use.
#[derive(Debug)]
pub struct LoadedGroup(PlannedGroup);

impl PlannedGroup {
    /// Lets the kernel verify the programs.
    ///
    /// # Errors
    /// When the kernel rejects a program.
    pub fn load(mut self) -> Result<LoadedGroup, LbError> {
        groups::load(&mut self.ebpf, &self.plan.groups)?;
        Ok(LoadedGroup(self))
    }
}

impl Lb {
    /// Whether a group is loaded.
    pub fn has_group(&self, group: ProgramGroup) -> bool {
        self.groups.contains(&group)
    }

    /// Loads a group if it is missing.
    ///
    /// # Errors
    /// As the three steps that it combines.
    pub fn load_group(&mut self, group: ProgramGroup) -> Result<(), LbError> {
        match self.plan_group(group)? {
            Some(planned) => self.finish_group(planned.load()?),
            None => Ok(()),
        }
    }

    /// Opens the maps for a group. Returns `None` if the group is loaded.
    ///
    /// # Errors
    /// When a map cannot be opened, or a failed resize has not been repeated yet.
    pub fn plan_group(&mut self, group: ProgramGroup) -> Result<Option<PlannedGroup>, LbError> {
        if self.has_group(group) {
            return Ok(None);
        }
        // The loader would create new maps in place of missing pins.
        self.restore_pins()?;
        let plan = Resize {
            dir: self.dir.clone(),
            machine: self.machine,
            sizes: Sizes::new(),
            step: self.step.ok_or(LbError::UnfinishedResize)?,
            replaces: self.stamp,
            groups: Groups::from([group]),
        };
        let ebpf = plan.open_maps(Purpose::Extend)?;
        Ok(Some(PlannedGroup { plan, ebpf }))
    }

    /// Pins a group, and attaches its socket programs. Does nothing if a resize has replaced the
    /// maps since the plan.
    ///
    /// # Errors
    /// When the kernel rejects a change. The group then counts as missing.
    pub fn finish_group(&mut self, loaded: LoadedGroup) -> Result<(), LbError> {
        let PlannedGroup { plan, mut ebpf } = loaded.0;
        let has_same_maps = plan.replaces == self.stamp && self.step == Some(plan.step);
        if !has_same_maps || plan.groups.is_subset(&self.groups) {
            tracing::debug!(groups = ?plan.groups, "discarding programs that were overtaken");
            return Ok(());
        }
        programs::pin(&mut ebpf, &self.dir, self.stamp, &plan.groups)?;
        self.programs.adopt(&self.dir, self.stamp, &plan.groups)?;
        if plan.groups.contains(&ProgramGroup::Containers) {
            self.attach_socket_programs()?;
        }
        self.groups.extend(plan.groups);
        self.hold_pins()
    }

    /// The socket programs act only on callers, so they must be attached before the first one.
    pub(super) fn load_for_callers(&mut self, contents: &Contents) -> Result<(), LbError> {
        if contents.callers.is_empty() { Ok(()) } else { self.load_group(ProgramGroup::Containers) }
    }
}
