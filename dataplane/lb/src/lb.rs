//! The load balancer of a node: programs, maps and links of one pin directory.
mod attachments;
mod clients;
mod destinations;
mod loading;
mod release;
mod resizing;
mod verdicts;
mod waiting;

pub use attachments::{Post, Role, Survey};
pub use destinations::{EndedFlow, Seen};
pub use loading::{LoadedGroup, PlannedGroup};
pub use verdicts::verdict_of;
pub use waiting::Wakes;

use crate::{
    Contents, Counters, DirectTable, Ejection, Events, FlowSettings, FlowSweeper, FlowUsage, Hook,
    Hop, LbError, LbTable, PlainMaps, TableError, XdpUplink, attach, batch, bpffs, contents,
    counters::{forget_ended_tasks, read_ejections},
    direct::XdpContents,
    flows::{self, Step},
    groups::{self, Groups, ProgramGroup},
    held_pins::HeldPins,
    incremental::{incremental, replace},
    kernel,
    maps::{self, Maps},
    model::Memory,
    plain::Owners,
    plan::{plan, removed_addresses},
    port_shares::{PortShares, port_shares},
    probe_host, problems,
    programs::{self, Programs, groups_in_use, is_pinned, stamp},
    resize::{Purpose, Resize, Sizes, catch_up, oversized},
    sizes::{Machine, largest_table},
    xdp::{self, XdpProgram},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};
use tracing::{debug, info, warn};

/// Paths and settings of the data plane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LbConfig {
    /// Directory for pins. If it is not in a BPF file system, one is mounted there.
    pub bpf_root: PathBuf,
    /// Directory of a cgroup v2 group. The socket programs are attached to it, so they serve the
    /// processes of this group and of all groups below it. Created if missing.
    pub cgroup: PathBuf,
    /// The connection table. If its size differs from the pinned one's, connections are moved
    /// ([`Lb::plan_resize`]).
    pub flows: FlowSettings,
    /// Whether distant TCP connections of those processes switch to BBR.
    pub uses_bbr: bool,
}

/// The load balancer. Programs and maps continue to work after it is dropped.
///
/// `attach_*`, `detach_*` and [`Lb::apply`] change the kernel's state. [`Lb::counters`] and
/// [`Lb::attached_containers`] only read it. All block during their system calls, for some
/// milliseconds. An update that outgrows the small tables takes seconds, once, and so may the first
/// use of a [`ProgramGroup`].
pub struct Lb {
    programs: Programs,
    /// The groups that are loaded.
    groups: Groups,
    stamp: u64,
    /// How the attached programs use the connection tables. `None` after a failed resize.
    step: Option<Step>,
    /// Whether the cluster tables are known to have their full size.
    has_large_tables: bool,
    machine: Machine,
    cgroup: PathBuf,
    uses_bbr: bool,
    maps: Maps,
    hook: Hook,
    dir: PathBuf,
    root: PathBuf,
    held: HeldPins,
    flows: FlowSettings,
    /// `None` once taken.
    events: Option<Events>,
    plain: Option<PlainMaps>,
    plain_owners: Owners,
    /// Contents of the maps. `None` at first and after a failed write.
    current: Option<Contents>,
    /// The first conflict in the table that the maps hold.
    conflict: Option<TableError>,
    /// Addresses of removed tasks since the last [`Lb::take_removed_addresses`].
    removed_addresses: BTreeSet<IpAddr>,
    /// Contents of the maps for transport `direct`. `None` at first.
    direct: Option<DirectTable>,
    /// Pin directories of other layout versions. Their programs stay attached until this layout has
    /// its first table.
    former: Vec<PathBuf>,
    /// Programs and interfaces to attach at that moment.
    pending: BTreeSet<(&'static str, String)>,
    /// The XDP program, if enabled, and the next hops it may use.
    xdp: Option<XdpProgram>,
    hops: BTreeMap<Ipv4Addr, Hop>,
    /// Whether no connection is open that the written policies refuse.
    has_ended_refused: bool,
    /// The tasks whose verdicts are in force.
    judged: BTreeSet<u64>,
}

impl std::fmt::Debug for Lb {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lb").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Lb {
    /// Loads the host's programs and the groups in use, with the pinned maps or with new ones.
    /// The pinned programs of an earlier run are adopted if they are the same. Links and filters of
    /// an earlier run get the new programs atomically. Programs of another layout version stay
    /// attached, with their own maps, until the first [`Lb::apply`]. Only the maps of open
    /// connections are common to both.
    ///
    /// Call this, and everything that attaches or detaches, in the host's network namespace.
    ///
    /// # Errors
    /// [`LbError::Host`] when the host lacks a requirement; when pinned maps do not fit; when the
    /// kernel refuses.
    pub fn open(config: &LbConfig) -> Result<Lb, LbError> {
        let host = probe_host();
        match problems(&host) {
            none if none.is_empty() => {
                Lb::open_with_groups(host.hook(), config, Groups::from([ProgramGroup::Host]))
            }
            problems => Err(LbError::Host(problems)),
        }
    }

    /// As [`Lb::open`], but without checks of the host, and it loads the host's programs only when
    /// they are attached. `hook` selects how programs are attached to interfaces.
    ///
    /// # Errors
    /// As [`Lb::open`], but for [`LbError::Host`].
    pub fn open_with_hook(hook: Hook, config: &LbConfig) -> Result<Lb, LbError> {
        Lb::open_with_groups(hook, config, Groups::new())
    }

    fn open_with_groups(hook: Hook, config: &LbConfig, mut groups: Groups) -> Result<Lb, LbError> {
        let dir = bpffs::prepare(&config.bpf_root)?;
        let cgroup = bpffs::open_cgroup(&config.cgroup)?;
        let former = bpffs::layouts(&config.bpf_root, Some(&dir))?;
        flows::share(&former, &dir)?;
        maps::check_shapes(&dir)?;
        let in_use = !former.is_empty() || attach::has_interfaces(&dir)?;
        flows::provide(&dir, config.flows.size, in_use)?;
        let machine = Machine::this();
        let replaces = stamp(&dir, Step::Settled)?;
        let adopted = is_pinned(&dir, replaces, ProgramGroup::Shared);
        groups.insert(ProgramGroup::Shared);
        for layout in former.iter().chain([&dir]) {
            groups.extend(groups_in_use(layout)?);
        }
        let mut missing = groups.clone();
        missing.retain(|group| !adopted || !is_pinned(&dir, replaces, *group));
        // Maps shrink only when the programs must be loaded anyway, and no others use the maps.
        let sizes =
            if adopted || !former.is_empty() { Sizes::new() } else { oversized(&dir, machine)? };
        let resize = Resize {
            dir: dir.clone(),
            machine,
            sizes,
            step: Step::Settled,
            replaces,
            groups: missing,
        };
        let mut ebpf =
            resize.open_maps(if adopted { Purpose::Extend } else { Purpose::Replace })?;
        flows::set_timeouts(&mut ebpf, &config.flows)?;
        groups::load(&mut ebpf, &resize.groups)?;
        let replaced = resize.replace_pins(&ebpf)?;
        let stamp = stamp(&dir, Step::Settled)?;
        if !adopted {
            programs::begin_stamp(&ebpf, &dir, stamp)?;
        }
        programs::pin(&mut ebpf, &dir, stamp, &resize.groups)?;
        let mut programs = Programs::default();
        programs.adopt(&dir, stamp, &groups)?;
        let maps = Maps::take(&ebpf)?;
        let events = Some(Events::take(&ebpf)?);
        let plain = PlainMaps::take(&ebpf)?;
        catch_up(&replaced)?;
        if groups.contains(&ProgramGroup::Containers) {
            attach::at_cgroup(&mut programs, &dir, &config.cgroup, &cgroup, config.uses_bbr)?;
        }
        attach::adopt_attachments(&mut programs, &dir)?;
        catch_up(&replaced)?;
        attach::add_missing_guards(&mut programs, &dir, hook)?;
        let mut pending = BTreeSet::new();
        for other in &former {
            // An interface takes only one XDP program. Until the new one is attached, packets take
            // the other programs' path.
            xdp::detach(other, None)?;
            let containers = attach::interfaces(other, attach::FROM_CONTAINER)?;
            pending.extend(containers.into_iter().map(|ifname| (attach::FROM_CONTAINER, ifname)));
        }
        let mut held = HeldPins::default();
        held.update(&dir, stamp)?;
        info!(?hook, adopted, "load balancer open");
        Ok(Lb {
            programs,
            groups,
            stamp,
            step: Some(Step::Settled),
            has_large_tables: false,
            machine,
            cgroup: config.cgroup.clone(),
            uses_bbr: config.uses_bbr,
            maps,
            hook,
            dir,
            root: config.bpf_root.clone(),
            held,
            flows: config.flows.clone(),
            current: None,
            conflict: None,
            events,
            plain_owners: plain.owners(),
            plain: Some(plain),
            removed_addresses: BTreeSet::new(),
            direct: None,
            former,
            pending,
            xdp: None,
            hops: BTreeMap::new(),
            has_ended_refused: false,
            judged: BTreeSet::new(),
        })
    }

    /// The maps that send connections to the proxy.
    pub fn requests(&mut self) -> &mut crate::RequestMaps {
        &mut self.maps.requests
    }

    /// Attaches the XDP program to the uplink: in the driver if that supports it, else in generic
    /// mode. It drops packets that cannot come from outside, and sends the traffic of services with
    /// transport `direct` from node to node. If it is already attached, its settings are updated.
    ///
    /// # Errors
    /// When there is no such interface, or the kernel refuses, as when another XDP program is
    /// attached.
    pub fn attach_xdp(&mut self, uplink: &XdpUplink) -> Result<crate::XdpPlace, LbError> {
        let mut xdp = match self.xdp.take() {
            Some(xdp) => xdp,
            None => XdpProgram::open(&self.dir)?,
        };
        let place = xdp.attach(uplink)?;
        self.xdp = Some(xdp);
        self.update_xdp()?;
        Ok(place)
    }

    /// Detaches the XDP program. Succeeds if it is not attached.
    ///
    /// # Errors
    /// When the kernel refuses, or the pin cannot be removed.
    pub fn detach_xdp(&mut self) -> Result<(), LbError> {
        self.xdp = None;
        xdp::detach(&self.dir, None)
    }

    /// Sets the next hops to the nodes, by their addresses on their uplinks. Each is valid for 30
    /// s; a node without one is reached through the tunnel.
    ///
    /// # Errors
    /// When a map cannot be written.
    pub fn confirm_hops(&mut self, hops: BTreeMap<Ipv4Addr, Hop>) -> Result<(), LbError> {
        self.hops = hops;
        self.update_xdp()
    }

    /// Updates the XDP program's maps to match the others'.
    fn update_xdp(&mut self) -> Result<(), LbError> {
        match (&mut self.xdp, &self.current, &self.direct) {
            (Some(xdp), Some(contents), Some(direct)) => {
                xdp.apply(XdpContents::new(contents, direct, &self.hops))
            }
            _ => Ok(()),
        }
    }

    /// Accepts packets from other nodes outside the tunnel while a service has transport `direct`.
    fn update_direct(&mut self, direct: &DirectTable) -> Result<(), LbError> {
        let known = self.direct.take();
        if known.as_ref() != Some(direct) {
            self.maps.write_direct(known.as_ref(), direct)?;
            for uplink in attach::interfaces(&self.dir, attach::FROM_UPLINK)? {
                if direct.ports.is_empty() {
                    attach::detach(&self.dir, attach::FROM_NODE, &uplink)?;
                } else {
                    self.attach(attach::FROM_NODE, &uplink)?;
                }
            }
        }
        self.direct = Some(direct.clone());
        Ok(())
    }

    /// Attaches to the device for plain packets, or detaches from it.
    ///
    /// # Errors
    /// As [`Lb::attach_post`].
    pub fn attach_plain(&mut self, ifname: Option<&str>) -> Result<(), LbError> {
        self.attach_only(attach::FROM_PLAIN, ifname.map(str::to_owned).as_slice())
    }

    /// Attaches to the veth for calls between nodes, or detaches from it.
    ///
    /// # Errors
    /// As [`Lb::attach_post`].
    pub fn attach_control(&mut self, ifname: Option<&str>) -> Result<(), LbError> {
        self.attach_only(attach::FROM_CONTROL, ifname.map(str::to_owned).as_slice())
    }

    /// The maps for plain packets; `None` once taken.
    pub fn take_plain(&mut self) -> Option<PlainMaps> {
        self.plain.take()
    }

    fn attach_only(&mut self, program: &'static str, ifnames: &[String]) -> Result<(), LbError> {
        for ifname in ifnames {
            self.attach(program, ifname)?;
        }
        for other in attach::interfaces(&self.dir, program)? {
            if !ifnames.contains(&other) {
                attach::detach(&self.dir, program, &other)?;
            }
        }
        Ok(())
    }

    /// Attaches to the host's end of a container's veth pair.
    ///
    /// # Errors
    /// As [`Lb::attach_post`].
    pub fn attach_container(&mut self, host_ifname: &str) -> Result<(), LbError> {
        self.attach(attach::FROM_CONTAINER, host_ifname)
    }

    fn attach(&mut self, program: &'static str, ifname: &str) -> Result<(), LbError> {
        let missing = LbError::Missing { kind: "program", name: program };
        self.load_group(ProgramGroup::of(program).ok_or(missing)?)?;
        if let Some(group) = ProgramGroup::needed_at(program, ifname) {
            self.load_group(group)?;
        }
        if !self.former.is_empty() {
            self.pending.insert((program, ifname.to_owned()));
            return Ok(());
        }
        attach::at_interface(&mut self.programs, &self.dir, self.hook, program, ifname)
    }

    /// Attaches the programs wherever those of another layout version are, and then removes those.
    /// So no container is without a program in between.
    fn replace_former_layouts(&mut self) -> Result<(), LbError> {
        if self.former.is_empty() {
            return Ok(());
        }
        // The uplinks come first. The former program there adds flows of answers without the
        // interface by which they leave. The containers' programs of this version need it, the
        // former ones do not.
        for at_uplinks in [true, false] {
            let is_next = |program: &str| (program == attach::FROM_UPLINK) == at_uplinks;
            for (program, ifname) in self.pending.iter().filter(|(program, _)| is_next(program)) {
                // The interface may be gone by now.
                if kernel::interface_index(ifname).is_ok() {
                    let (programs, dir) = (&mut self.programs, &self.dir);
                    attach::at_interface(programs, dir, self.hook, program, ifname)?;
                }
            }
            if at_uplinks {
                for other in &self.former {
                    attach::detach_everywhere(other, attach::FROM_UPLINK, &self.dir)?;
                }
                self.add_interfaces_to_flows()?;
            }
        }
        for other in &self.former {
            info!(
                dir = %other.display(),
                "removing the pinned BPF programs and maps of another version"
            );
            bpffs::remove(other, Some(&self.dir))?;
        }
        self.former.clear();
        self.pending.clear();
        Ok(())
    }

    /// Completes the flows that the programs of an earlier layout have added.
    fn add_interfaces_to_flows(&self) -> Result<(), LbError> {
        let uplink = self.current.as_ref().map_or(0, |current| current.config.uplink_ifindex);
        if uplink == 0 {
            return Ok(());
        }
        let uplinks = attach::interfaces(&self.dir, attach::FROM_UPLINK)?;
        let known = uplinks.iter().filter_map(|name| kernel::interface_index(name).ok());
        let known: Vec<u32> = known.chain([uplink]).collect();
        flows::add_interfaces(&self.dir, uplink, &known)
    }

    /// Detaches from a container's veth pair. Succeeds if nothing is attached. Required also when
    /// the veth pair is gone, since its pin stays.
    ///
    /// # Errors
    /// When the kernel refuses, or the pin cannot be removed.
    pub fn detach_container(&mut self, host_ifname: &str) -> Result<(), LbError> {
        self.pending.remove(&(attach::FROM_CONTAINER, host_ifname.to_owned()));
        attach::detach(&self.dir, attach::FROM_CONTAINER, host_ifname)
    }

    /// Names of the containers' veth interfaces with a program, by their pins.
    ///
    /// # Errors
    /// When the pin directory cannot be read.
    pub fn attached_containers(&self) -> Result<Vec<String>, LbError> {
        attach::interfaces(&self.dir, attach::FROM_CONTAINER)
    }

    /// Updates the maps to match `table`. Writes only what differs; returns the number of changes.
    /// Entries that [conflict](LbTable::remove_conflicts) with others are left out.
    ///
    /// # Errors
    /// [`LbError::Table`] when the table is refused: then nothing has changed. After another error
    /// the next call reads the maps again and continues from their contents.
    pub fn apply(&mut self, table: &LbTable) -> Result<usize, LbError> {
        let old = match self.current.take() {
            Some(current) => current,
            None => self.maps.read()?,
        };
        let new = match self.contents_without_conflicts(table, &old) {
            Ok(new) => new,
            Err(refused) => {
                self.current = Some(old);
                return Err(refused.into());
            }
        };
        self.reserve(largest_table(&old).max(largest_table(&new)))?;
        self.load_for_callers(&new)?;
        let changes = plan(&old, &new);
        batch::write(&mut self.maps, &changes)?;
        debug!(changes = changes.len(), "load balancer's tables changed");
        self.removed_addresses.extend(removed_addresses(&old, &new));
        self.current = Some(new);
        self.replace_former_layouts()?;
        self.update_direct(&table.direct)?;
        self.update_xdp()?;
        Ok(changes.len())
    }

    fn contents_without_conflicts(
        &mut self,
        table: &LbTable,
        old: &Contents,
    ) -> Result<Contents, TableError> {
        let conflict = match contents(table, old) {
            Ok(new) => {
                self.conflict = None;
                return Ok(new);
            }
            Err(conflict) => conflict,
        };
        let mut rest = table.clone();
        rest.remove_conflicts();
        let new = contents(&rest, old)?;
        if self.conflict.as_ref() != Some(&conflict) {
            warn!(%conflict, "applying the table without its conflicting entries");
        }
        self.conflict = Some(conflict);
        Ok(new)
    }

    /// Whether entries of the last table were left out. Only a whole table can bring them back.
    pub fn has_conflict(&self) -> bool {
        self.conflict.is_some()
    }

    /// Updates the maps for some services. `before` and `after` are tables with only these
    /// services, from before and after the change. The time it takes does not depend on the other
    /// services.
    ///
    /// Returns `None`, and changes nothing, when the whole table is needed: if the services share
    /// entries with others, if a table is invalid, or if the contents of the maps are unknown.
    ///
    /// # Errors
    /// When a map cannot be written; as [`Lb::apply`].
    pub fn apply_incremental(
        &mut self,
        before: &LbTable,
        after: &LbTable,
    ) -> Result<Option<usize>, LbError> {
        let Some(mut current) = self.current.take() else { return Ok(None) };
        let Some((old, new)) = incremental(&current, before, after) else {
            self.current = Some(current);
            return Ok(None);
        };
        self.reserve(largest_table(&current) + largest_table(&new))?;
        self.load_for_callers(&new)?;
        let changes = plan(&old, &new);
        batch::write(&mut self.maps, &changes)?;
        self.removed_addresses.extend(removed_addresses(&old, &new));
        replace(&mut current, &old, new);
        self.current = Some(current);
        self.update_xdp()?;
        Ok(Some(changes.len()))
    }

    /// Addresses of tasks that updates have removed since the last call. Sockets that are connected
    /// to them get no more answers.
    pub fn take_removed_addresses(&mut self) -> BTreeSet<IpAddr> {
        mem::take(&mut self.removed_addresses)
    }

    /// The address that a container's TCP connection really goes to. It differs from the socket's
    /// peer if the connection has waited at a VIP, or was retried at another backend.
    pub fn backend_of(&self, local: SocketAddr, peer: SocketAddr) -> IpAddr {
        self.maps.program_maps.translation(local, peer).unwrap_or(peer.ip())
    }

    /// The contents of the maps, read from the kernel.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn read(&self) -> Result<Contents, LbError> {
        self.maps.read()
    }

    /// The share of new clients of each published port that each task gets.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn shares(&self) -> Result<PortShares, LbError> {
        match &self.current {
            Some(current) => Ok(port_shares(current)),
            None => Ok(port_shares(&self.maps.read()?)),
        }
    }

    /// The reader of events; `None` once taken.
    pub fn take_events(&mut self) -> Option<Events> {
        self.events.take()
    }

    /// The cgroup that the socket programs are attached to.
    pub fn cgroup(&self) -> &Path {
        &self.cgroup
    }

    /// Reads all counters.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn counters(&self) -> Result<Counters, LbError> {
        match &self.current {
            Some(current) => Counters::read(&self.maps, current),
            None => Counters::read(&self.maps, &self.maps.read()?),
        }
    }

    /// A number that changes with each balanced connection or flow. It needs no system call.
    pub fn connections_to_all(&self) -> u64 {
        let counted = self.current.iter().flat_map(|current| current.stats.tasks());
        let totals = counted.map(|(index, _)| self.maps.stats.read(*index).connections);
        totals.fold(0, u64::wrapping_add)
    }

    /// The number of connections that this node has sent to a task, or `None` if it has no counter.
    pub fn connections_to(&self, task: &str) -> Option<u64> {
        let index = self.current.as_ref()?.stats.index(crate::id(task))?;
        Some(self.maps.stats.read(index).connections)
    }

    /// The connections that are open at a task, as far as this node knows.
    pub fn open_connections(&self, task: &str) -> u64 {
        let index = self.current.as_ref().and_then(|current| current.stats.index(crate::id(task)));
        let stats = index.map(|index| self.maps.stats.read(index)).unwrap_or_default();
        let open = (stats.active + i64::from(stats.others)).max(stats.accepted.into());
        open.try_into().unwrap_or_default()
    }

    /// Reduces the last known load of other nodes' tasks. Call it every ten seconds. Then most of a
    /// load that no new connection confirms is gone after a minute.
    pub fn age_loads(&self) {
        let tasks = self.current.iter().flat_map(|current| current.stats.tasks().keys());
        tasks.for_each(|index| self.maps.stats.age(*index));
    }

    /// Reads [`Counters::ejections`] alone, which takes less time.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn ejections(&self) -> Result<BTreeMap<(u64, u16), Ejection>, LbError> {
        match &self.current {
            Some(current) => read_ejections(&self.maps, current),
            None => read_ejections(&self.maps, &self.maps.read()?),
        }
    }

    /// Reads the tables that the programs fill themselves, for [`crate::model`].
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn memory(&self) -> Result<Memory, LbError> {
        match &self.current {
            Some(current) => self.maps.memory(current),
            None => self.maps.memory(&self.maps.read()?),
        }
    }

    /// Removes the TCP measurements of tasks that are gone. A socket that outlives its task's entry
    /// makes that entry again when it repeats a packet.
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn forget_ended_tasks(&mut self) -> Result<(), LbError> {
        match &self.current {
            Some(current) => forget_ended_tasks(&mut self.maps, current),
            None => Ok(()),
        }
    }

    /// A handle that removes ended connections from the connection table, independent of `self`.
    pub fn sweeper(&self) -> FlowSweeper {
        FlowSweeper::new(self.dir.clone(), self.flows.clone())
    }

    /// Reads the usage of the connection table. Takes some 30 ms when it is full.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn flows(&self) -> Result<FlowUsage, LbError> {
        flows::usage(&self.dir, &self.flows)
    }

    /// Lists the connections in that table.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn tracked_flows(&self) -> Result<Vec<flows::TrackedFlow>, LbError> {
        flows::tracked(&self.dir)
    }

    /// The VIPs to which unconnected UDP sockets have sent, by the sockets' cookies.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn datagram_vips(&self) -> Result<BTreeMap<u64, Vec<SocketAddr>>, LbError> {
        flows::datagram_vips(&self.dir)
    }
}
