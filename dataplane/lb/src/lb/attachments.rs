//! Reports which programs the kernel really has attached, and attaches or detaches single ones.
use super::Lb;
use crate::{
    LbError, ProgramGroup,
    attach::{self, AT_CGROUP, TCP_CHOICE, TCP_DISTANCE},
    bpffs,
    kernel::Target,
};
use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _, path::Path};

/// What an interface is to the load balancer. Each role has its own programs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// The overlay device.
    Overlay,
    /// An interface on which the host's own connections may meet masqueraded ones.
    Outgoing,
    /// An Ethernet interface on which published ports answer.
    Uplink,
    /// Another interface by which containers' packets may leave.
    OtherExit,
    /// The loopback device.
    Loopback,
    /// The device for plain packets.
    Plain,
    /// The veth for calls between nodes.
    Control,
    /// The host's end of a container's veth pair.
    Container,
}

impl Role {
    const ALL: [Role; 8] = [
        Self::Overlay,
        Self::Outgoing,
        Self::Uplink,
        Self::OtherExit,
        Self::Loopback,
        Self::Plain,
        Self::Control,
        Self::Container,
    ];

    fn program(self) -> &'static str {
        match self {
            Self::Overlay => attach::FROM_OVERLAY,
            Self::Outgoing => attach::TO_LINK,
            Self::Uplink => attach::FROM_UPLINK,
            Self::OtherExit => attach::FROM_LINK,
            Self::Loopback => attach::FROM_HOST,
            Self::Plain => attach::FROM_PLAIN,
            Self::Control => attach::FROM_CONTROL,
            Self::Container => attach::FROM_CONTAINER,
        }
    }
}

/// An interface in one role.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Post {
    /// The role.
    pub role: Role,
    /// Name of the interface.
    pub ifname: String,
}

/// The load balancer's objects as the kernel has them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Survey {
    /// Whether another program has removed pins. Their objects still work.
    pub lacks_pins: bool,
    /// Whether programs that are loaded for containers' sockets are missing at the control group.
    pub lacks_socket_programs: bool,
    /// Where programs were attached, and whether all of them still are.
    pub posts: BTreeMap<Post, bool>,
}

impl Lb {
    /// The directory with the pins.
    pub fn pin_directory(&self) -> &Path {
        &self.dir
    }

    /// Asks the kernel about every pin and attachment. `index_of` gives the present index of an
    /// interface, if it exists and matters.
    ///
    /// # Errors
    /// When the pins cannot be read.
    pub fn survey(&mut self, index_of: impl Fn(&str) -> Option<u32>) -> Result<Survey, LbError> {
        self.hold_pins()?;
        let pinned = self.held.names().filter_map(attach::program_and_interface);
        let pending = self.pending.iter().map(|(program, ifname)| (*program, ifname.clone()));
        let mut posts = BTreeMap::new();
        for (program, ifname) in pinned.chain(pending) {
            let Some(role) = Role::ALL.into_iter().find(|role| role.program() == program) else {
                continue;
            };
            let post = Post { role, ifname };
            let is_whole = match index_of(&post.ifname) {
                Some(ifindex) => self.is_whole(&post, ifindex)?,
                None => false,
            };
            posts.insert(post, is_whole);
        }
        Ok(Survey {
            lacks_pins: self.held.lacks_pins(),
            lacks_socket_programs: self.lacks_socket_programs(),
            posts,
        })
    }

    /// Attaches the programs of a role, or replaces them.
    ///
    /// # Errors
    /// When there is no such interface, or the kernel refuses.
    pub fn attach_post(&mut self, post: &Post) -> Result<(), LbError> {
        self.attach(post.role.program(), &post.ifname)?;
        if post.role == Role::Uplink && self.has_direct_ports() {
            self.attach(attach::FROM_NODE, &post.ifname)?;
        }
        Ok(())
    }

    /// Detaches the programs of a role. Succeeds if none is attached.
    ///
    /// # Errors
    /// When the kernel refuses, or a pin cannot be removed.
    pub fn detach_post(&mut self, post: &Post) -> Result<(), LbError> {
        self.pending.remove(&(post.role.program(), post.ifname.clone()));
        attach::detach(&self.dir, post.role.program(), &post.ifname)?;
        if post.role == Role::Uplink {
            attach::detach(&self.dir, attach::FROM_NODE, &post.ifname)?;
        }
        Ok(())
    }

    /// Attaches the programs for containers' sockets, and creates their control group if it is gone.
    ///
    /// # Errors
    /// When they are not loaded, or the kernel refuses.
    pub fn attach_socket_programs(&mut self) -> Result<(), LbError> {
        let cgroup = bpffs::open_cgroup(&self.cgroup)?;
        attach::at_cgroup(&mut self.programs, &self.dir, &self.cgroup, &cgroup, self.uses_bbr)
    }

    /// Pins again what another program has unpinned, in a new BPF file system if necessary.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn restore_pins(&mut self) -> Result<(), LbError> {
        self.hold_pins()?;
        self.held.restore(&self.root)
    }

    /// Call this after pinning maps or programs, so that they survive the loss of their pins.
    pub(super) fn hold_pins(&mut self) -> Result<(), LbError> {
        self.held.update(&self.dir, self.stamp)
    }

    fn has_direct_ports(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| !direct.ports.is_empty())
    }

    fn is_whole(&self, post: &Post, ifindex: u32) -> Result<bool, LbError> {
        // The programs of another layout serve until the first table.
        if self.pending.contains(&(post.role.program(), post.ifname.clone())) {
            return Ok(true);
        }
        let mut programs = vec![post.role.program()];
        if post.role == Role::Uplink && self.has_direct_ports() {
            programs.push(attach::FROM_NODE);
        }
        let guards = Vec::from_iter(programs.iter().copied().filter_map(attach::guard_of));
        for program in programs.into_iter().chain(guards) {
            if !attach::is_attached(&self.held, program, &post.ifname, ifindex)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn lacks_socket_programs(&self) -> bool {
        if !self.has_group(ProgramGroup::Containers) {
            return false;
        }
        let cgroup = fs::metadata(&self.cgroup).ok().map(|cgroup| Target::Cgroup(cgroup.ino()));
        let is_wanted = |name: &&str| self.uses_bbr || ![TCP_DISTANCE, TCP_CHOICE].contains(name);
        let mut wanted = AT_CGROUP.into_iter().filter(is_wanted);
        cgroup.is_none() || wanted.any(|name| self.held.target(&format!("link-{name}")) != cgroup)
    }
}
