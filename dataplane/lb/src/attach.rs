//! Attaches the loaded programs. Each link is pinned, so that it outlives the daemon. The
//! pin is named after the program and, if there is one, the interface. Before Linux 6.6 interfaces
//! have no links. There a [filter] is attached instead, and its record is pinned under such a name.
use crate::{
    Hook, LbError,
    bpffs::{pins, unpin, unpin_link},
    filter,
    held_pins::HeldPins,
    kernel::{self, Target},
    programs::Programs,
    xdp,
};
use aya::programs::{
    CgroupAttachMode, Program, ProgramError, SchedClassifier, TcAttachType,
    links::{FdLink, LinkOrder},
    tc::TcAttach,
};
use std::{
    error::Error,
    fs::File,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::Path,
};

/// Programs attached to the control group.
pub(crate) const AT_CGROUP: [&str; 14] = [
    "vip_connect4",
    "vip_connect6",
    "vip_sendmsg4",
    "vip_sendmsg6",
    "vip_recvmsg4",
    "vip_recvmsg6",
    "vip_getpeername4",
    "vip_getpeername6",
    "vip_getsockname4",
    "vip_getsockname6",
    "vip_release",
    "tcp_notices",
    // After `tcp_notices`, which replaces the callbacks that a socket has requested.
    TCP_DISTANCE,
    TCP_CHOICE,
];
/// Programs that switch distant connections to BBR, unless the application has chosen.
pub(crate) const TCP_DISTANCE: &str = "tcp_distance";
pub(crate) const TCP_CHOICE: &str = "tcp_choice";
/// Program on the host's end of each container's veth pair.
pub(crate) const FROM_CONTAINER: &str = "from_container";
/// Program on the overlay device.
pub(crate) const FROM_OVERLAY: &str = "from_overlay";
/// Program on the host's end of the veth for calls between nodes.
pub(crate) const FROM_CONTROL: &str = "from_control";
/// Program on the uplinks.
pub(crate) const FROM_UPLINK: &str = "from_uplink";
/// Program on the other interfaces by which containers' packets may leave.
pub(crate) const FROM_LINK: &str = "from_link";
/// Program on the loopback device, for its outgoing packets.
pub(crate) const FROM_HOST: &str = "from_host";
/// Program on the uplinks and the other egress interfaces, for their outgoing packets.
pub(crate) const TO_LINK: &str = "to_link";
/// Program on the uplinks while a service has transport `direct`.
pub(crate) const FROM_NODE: &str = "from_node";
/// Program on the device for plain packets, while the node is in a trusted subnet.
pub(crate) const FROM_PLAIN: &str = "from_plain";
/// Program on the overlay device and on containers' veths, for their outgoing packets.
pub(crate) const TO_CLUSTER: &str = "to_cluster";
/// Program beside [`FROM_NODE`], for outgoing packets.
pub(crate) const TO_NODE: &str = "to_node";

/// Start of the name of a pinned link.
const LINK: &str = "link-";
/// Start of the name of a filter's record.
const FILTER: &str = "filter-";

/// Programs on interfaces. The order must not change: a filter's handle contains the program's
/// index in this list.
pub(crate) const AT_INTERFACES: [&str; 11] = [
    FROM_CONTAINER,
    FROM_OVERLAY,
    FROM_UPLINK,
    FROM_LINK,
    FROM_NODE,
    FROM_HOST,
    TO_LINK,
    FROM_PLAIN,
    TO_CLUSTER,
    TO_NODE,
    FROM_CONTROL,
];

/// The program that keeps the host's users from sending in the other direction. The two are attached
/// and detached together.
pub(crate) fn guard_of(program: &str) -> Option<&'static str> {
    match program {
        FROM_CONTAINER | FROM_OVERLAY | FROM_CONTROL => Some(TO_CLUSTER),
        FROM_NODE => Some(TO_NODE),
        _ => None,
    }
}

/// Whether a program gets the incoming or the outgoing packets of its interface.
pub(crate) fn direction(program: &str) -> TcAttachType {
    if matches!(program, FROM_HOST | TO_LINK | TO_CLUSTER | TO_NODE) {
        TcAttachType::Egress
    } else {
        TcAttachType::Ingress
    }
}

/// Replaces the programs of all pinned links and recorded filters on interfaces by the loaded ones.
/// Removes links and filters whose interface is gone, or whose program this version does not have.
pub(crate) fn adopt_attachments(programs: &mut Programs, dir: &Path) -> Result<(), LbError> {
    for pin in pins(dir)? {
        let path = dir.join(&pin);
        if let Some((name, ifname)) = filter_of(&pin) {
            if !filter::replace(classifier(programs, name)?, name, &ifname, &path)? {
                filter::remove(name, &ifname, &path)?;
            }
            continue;
        }
        // `xdp` manages the link of the XDP program.
        let Some(name) = pin.strip_prefix(LINK).filter(|_| !pin.starts_with(xdp::LINK)) else {
            continue;
        };
        let of_interface = |p: &&str| name.strip_prefix(p).is_some_and(|r| r.starts_with('-'));
        if let Some(program) = AT_INTERFACES.into_iter().find(of_interface) {
            let attached = |target| matches!(target, Target::Interface(index) if index != 0);
            if !replace(programs, program, &path, attached)? {
                unpin_link(&path)?;
            }
        } else if !AT_CGROUP.contains(&name) {
            unpin_link(&path)?;
        }
    }
    Ok(())
}

/// Attaches the socket programs to a control group.
pub(crate) fn at_cgroup(
    programs: &mut Programs,
    dir: &Path,
    path: &Path,
    cgroup: &File,
    uses_bbr: bool,
) -> Result<(), LbError> {
    let id = cgroup.metadata().map_err(crate::bpffs::failed("look at", path))?.ino();
    for name in AT_CGROUP {
        let pin = dir.join(format!("link-{name}"));
        if !uses_bbr && [TCP_DISTANCE, TCP_CHOICE].contains(&name) {
            unpin_link(&pin)?;
            continue;
        }
        if replace(programs, name, &pin, |target| target == Target::Cgroup(id))? {
            continue;
        }
        unpin_link(&pin)?;
        // A link always allows other programs on the same group and on groups below it. The kernel
        // accepts no flag for that, hence "single".
        let mode = CgroupAttachMode::Single;
        let failed = failed(name, path.display().to_string());
        let attached = match programs.get(name)? {
            Program::CgroupSockAddr(p) => {
                p.attach(cgroup, mode).and_then(|link| Ok(FdLink::try_from(p.take_link(link)?)))
            }
            Program::CgroupSock(p) => {
                p.attach(cgroup, mode).and_then(|link| Ok(FdLink::try_from(p.take_link(link)?)))
            }
            // aya cannot pin a link of this kind.
            Program::CgroupSockopt(p) => {
                let program = p.fd().map_err(|e| failed(Box::new(e)))?;
                kernel::attach_to_setsockopt(program.as_fd(), cgroup.as_fd(), &pin)
                    .map_err(|e| failed(Box::new(e)))?;
                continue;
            }
            Program::SockOps(p) => {
                p.attach(cgroup, mode).and_then(|link| Ok(FdLink::try_from(p.take_link(link)?)))
            }
            _ => Err(ProgramError::UnexpectedProgramType),
        };
        let link = match attached {
            Err(e) => return Err(failed(Box::new(e))),
            Ok(Err(e)) => return Err(failed(Box::new(e))),
            Ok(Ok(link)) => link,
        };
        link.pin(&pin).map_err(|e| failed(Box::new(e)))?;
    }
    Ok(())
}

/// Attaches a program and its guard to an interface. If there is a link or filter already, replaces
/// its program.
pub(crate) fn at_interface(
    programs: &mut Programs,
    dir: &Path,
    hook: Hook,
    name: &'static str,
    ifname: &str,
) -> Result<(), LbError> {
    by_hook(programs, dir, hook, name, ifname)?;
    let Some(guard) = guard_of(name) else { return Ok(()) };
    // A link would delay each container's start and removal by an RCU grace period. A filter does not.
    if name == FROM_CONTAINER && hook == Hook::Tcx {
        match by_hook(programs, dir, Hook::Clsact, guard, ifname) {
            Ok(()) => return Ok(()),
            Err(error) => tracing::debug!(ifname, ?error, "cannot add a filter, using a link"),
        }
    }
    by_hook(programs, dir, hook, guard, ifname)
}

/// Guards the veths of containers that a version without guards has attached.
pub(crate) fn add_missing_guards(
    programs: &mut Programs,
    dir: &Path,
    hook: Hook,
) -> Result<(), LbError> {
    let guarded = interfaces(dir, TO_CLUSTER)?;
    for ifname in interfaces(dir, FROM_CONTAINER)?.iter().filter(|name| !guarded.contains(name)) {
        at_interface(programs, dir, hook, FROM_CONTAINER, ifname)?;
    }
    Ok(())
}

fn by_hook(
    programs: &mut Programs,
    dir: &Path,
    hook: Hook,
    name: &'static str,
    ifname: &str,
) -> Result<(), LbError> {
    let index = kernel::interface_index(ifname)
        .map_err(|e| failed(name, format!("network interface {ifname}"))(Box::new(e)))?;
    let link = dir.join(pin_name(LINK, name, ifname));
    let record = dir.join(pin_name(FILTER, name, ifname));
    // An attachment of the other kind is removed only after the new one exists.
    match hook {
        Hook::Tcx => {
            by_link(programs, &link, name, ifname, index)?;
            if record.exists() { filter::remove(name, ifname, &record) } else { Ok(()) }
        }
        Hook::Clsact => {
            filter::put(classifier(programs, name)?, name, ifname, &record)?;
            unpin_link(&link)
        }
    }
}

fn by_link(
    programs: &mut Programs,
    pin: &Path,
    name: &'static str,
    ifname: &str,
    index: u32,
) -> Result<(), LbError> {
    if replace(programs, name, pin, |target| target == Target::Interface(index))? {
        return Ok(());
    }
    unpin_link(pin)?;
    let failed = failed(name, format!("network interface {ifname}"));
    let program = classifier(programs, name)?;
    // Last in order: other programs on the interface, such as a firewall, see packets first.
    // The guard must come before the lane's program, which sends packets away.
    let order = if name == TO_CLUSTER { LinkOrder::first() } else { LinkOrder::default() };
    let options = TcAttach::Tcx { attach_type: direction(name), order };
    let ifindex = kernel::interface_index(ifname).map_err(|e| failed(Box::new(e)))?;
    let attached = program
        .attach(ifindex, options)
        .and_then(|link| Ok(FdLink::try_from(program.take_link(link)?)));
    let link = match attached {
        Err(e) => return Err(failed(Box::new(e))),
        Ok(Err(e)) => return Err(failed(Box::new(e))),
        Ok(Ok(link)) => link,
    };
    link.pin(pin).map_err(|e| failed(Box::new(e)))?;
    Ok(())
}

/// Detaches a program from an interface. Succeeds if nothing is attached.
pub(crate) fn detach(dir: &Path, name: &'static str, ifname: &str) -> Result<(), LbError> {
    if let Some(guard) = guard_of(name) {
        detach(dir, guard, ifname)?;
    }
    let record = dir.join(pin_name(FILTER, name, ifname));
    if record.exists() {
        filter::remove(name, ifname, &record)?;
    }
    unpin_link(&dir.join(pin_name(LINK, name, ifname)))
}

/// Detaches a program of another layout from all interfaces. Filters that the `successor` directory
/// has on record, too, stay.
pub(crate) fn detach_everywhere(dir: &Path, name: &str, successor: &Path) -> Result<(), LbError> {
    let prefixes = [LINK, FILTER].map(|kind| format!("{kind}{name}-"));
    let all = pins(dir)?;
    let is_of_program = |pin: &&String| prefixes.iter().any(|prefix| pin.starts_with(prefix));
    all.iter().filter(is_of_program).try_for_each(|pin| remove(dir, pin, Some(successor)))
}

/// Names of the interfaces that a program is attached to, by its pins. They may include removed
/// interfaces.
pub(crate) fn interfaces(dir: &Path, name: &'static str) -> Result<Vec<String>, LbError> {
    let prefixes = [LINK, FILTER].map(|kind| format!("{kind}{name}-"));
    let all = pins(dir)?;
    let of_program = |pin: &String| {
        prefixes.iter().find_map(|prefix| pin.strip_prefix(prefix)).map(|n| n.replace("%2e", "."))
    };
    Ok(all.iter().filter_map(of_program).collect())
}

/// Removes a pin of any kind and its attachment. If the `successor` directory has a record of the
/// same filter, the filter stays.
pub(crate) fn remove(dir: &Path, pin: &str, successor: Option<&Path>) -> Result<(), LbError> {
    let path = dir.join(pin);
    match filter_of(pin) {
        Some(_) if successor.is_some_and(|other| other.join(pin).exists()) => unpin(&path),
        Some((name, ifname)) => filter::remove(name, &ifname, &path),
        None if pin.starts_with(LINK) => unpin_link(&path),
        None => unpin(&path),
    }
}

/// Whether a program is attached to any interface.
pub(crate) fn has_interfaces(dir: &Path) -> Result<bool, LbError> {
    let is_at_cgroup =
        |pin: &str| pin.strip_prefix(LINK).is_some_and(|name| AT_CGROUP.contains(&name));
    Ok(pins(dir)?.iter().any(|pin| is_attachment(pin) && !is_at_cgroup(pin)))
}

/// Whether a pin stands for an attachment.
pub(crate) fn is_attachment(pin: &str) -> bool {
    pin.starts_with(LINK) || pin.starts_with(FILTER)
}

/// Whether the kernel runs a program on an interface, by a held link or a recorded filter.
pub(crate) fn is_attached(
    held: &HeldPins,
    name: &'static str,
    ifname: &str,
    ifindex: u32,
) -> Result<bool, LbError> {
    if held.target(&pin_name(LINK, name, ifname)) == Some(Target::Interface(ifindex)) {
        return Ok(true);
    }
    let Some(record) = held.get(&pin_name(FILTER, name, ifname)) else { return Ok(false) };
    filter::runs(name, ifindex, record)
        .map_err(|e| failed(name, format!("network interface {ifname}"))(Box::new(e)))
}

/// Whether the link or the filter of a pin is attached. In doubt it is, so that it is not dropped.
pub(crate) fn is_in_force(pin: &str, object: BorrowedFd<'_>) -> bool {
    let Some((name, ifname)) = filter_of(pin) else {
        return !matches!(kernel::target(object), Ok(Target::Interface(0) | Target::Cgroup(0)));
    };
    match kernel::interface_index(&ifname) {
        Ok(ifindex) => filter::exists(name, ifindex).unwrap_or(true),
        Err(error) => error.raw_os_error() != Some(libc::ENODEV),
    }
}

/// Program and interface of a link's pin or of a filter's record.
pub(crate) fn program_and_interface(pin: &str) -> Option<(&'static str, String)> {
    split_pin(pin, LINK).or_else(|| filter_of(pin))
}

/// Program and interface of a filter's record.
fn filter_of(pin: &str) -> Option<(&'static str, String)> {
    split_pin(pin, FILTER)
}

fn split_pin(pin: &str, kind: &str) -> Option<(&'static str, String)> {
    let rest = pin.strip_prefix(kind)?;
    AT_INTERFACES.into_iter().find_map(|name| {
        let ifname = rest.strip_prefix(name)?.strip_prefix('-')?;
        Some((name, ifname.replace("%2e", ".")))
    })
}

/// The BPF file system allows no dots in names.
fn pin_name(kind: &str, program: &str, ifname: &str) -> String {
    format!("{kind}{program}-{}", ifname.replace('.', "%2e"))
}

/// Replaces the program of a pinned link by the loaded one. Returns false if there is no such link,
/// or if it is attached to another target.
fn replace(
    programs: &mut Programs,
    name: &'static str,
    pin: &Path,
    is_expected: impl FnOnce(Target) -> bool,
) -> Result<bool, LbError> {
    let Ok(link) = kernel::pinned(pin) else { return Ok(false) };
    if !kernel::target(link.as_fd()).is_ok_and(is_expected) {
        return Ok(false);
    }
    let program: OwnedFd = programs
        .get(name)?
        .fd()
        .and_then(|fd| Ok(fd.as_fd().try_clone_to_owned()?))
        .map_err(|e| LbError::Program { program: name, source: Box::new(e) })?;
    match kernel::replace(link.as_fd(), program.as_fd()) {
        Ok(()) => Ok(true),
        // The target has just been removed.
        Err(e) if e.raw_os_error() == Some(libc::ENOLINK) => Ok(false),
        Err(e) => Err(failed(name, pin.display().to_string())(Box::new(e))),
    }
}

fn classifier<'a>(
    programs: &'a mut Programs,
    name: &'static str,
) -> Result<&'a mut SchedClassifier, LbError> {
    programs
        .get(name)?
        .try_into()
        .map_err(|e| LbError::Program { program: name, source: Box::new(e) })
}

pub(crate) fn failed(
    program: &'static str,
    target: String,
) -> impl Fn(Box<dyn Error + Send + Sync>) -> LbError {
    move |source| LbError::Attach { program, target: target.clone(), source }
}
