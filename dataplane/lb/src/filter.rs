//! Packet programs where the kernel has no tcx: filters of an interface's clsact qdisc.
//!
//! A filter belongs to its interface, not to a process, so it outlives the daemon without a link.
//! Shoal's filters are identified by a priority after all that the kernel assigns, and a handle for
//! each program. The program itself, pinned in the pin directory under its name and the
//! interface's, is the filter's record. It is written before the filter and removed after it, so
//! that no filter is left without one.
use crate::{
    LbError,
    attach::{TO_CLUSTER, direction, failed},
    bpffs, kernel,
};
use aya::programs::{
    ProgramError, SchedClassifier, TcAttachType,
    links::Link as _,
    tc::{NlOptions, SchedClassifierLink, TcAttach, TcError, TcHandle, qdisc_add_clsact},
};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::{fs, io, mem, os::fd::BorrowedFd, path::Path};

/// A priority after all that the kernel assigns, which count down from 0xc000. So other programs on
/// the interface, such as a firewall, see packets first.
const PRIORITY: u16 = 0xc001;
/// Upper half of the handles of Shoal's filters: "Sh" in ASCII. The kernel numbers other filters at
/// this priority from 1 on.
const HANDLE: u16 = 0x5368;
/// Lower half of the handle of a filter without a record. Those of others count up from 1.
const UNRECORDED: u16 = u16::MAX;
/// The pin of a record until it replaces the one before.
pub(crate) const NEW_RECORD: &str = "new-record";

/// Attaches the loaded program: replaces the program of its filter, or adds the filter. Other
/// filters stay.
pub(crate) fn put(
    program: &mut SchedClassifier,
    name: &'static str,
    ifname: &str,
    record: &Path,
) -> Result<(), LbError> {
    if replace(program, name, ifname, record)? {
        return Ok(());
    }
    let failed = failed(name, interface(ifname));
    make(program, ifname, direction(name), handle(name)).map_err(|e| failed(Box::new(e)))?;
    if direction(name) == TcAttachType::Ingress {
        return Ok(());
    }
    // A qdisc of type ingress accepts a filter for outgoing packets, and gives it the incoming ones.
    let ifindex = kernel::interface_index(ifname).map_err(|e| failed(Box::new(e)))?;
    if describe(name, ifindex, TcAttachType::Ingress).map_err(|e| failed(Box::new(e)))?.is_none() {
        return Ok(());
    }
    let cause = "its qdisc of type ingress sees no outgoing packets: replace it with clsact";
    if name != TO_CLUSTER {
        tracing::warn!(ifname, program = name, "a BPF program has no effect: {cause}");
        return Ok(());
    }
    // This program keeps the host's users out of the cluster's networks, so it must not seem to run.
    remove(name, ifname, record)?;
    Err(failed(cause.into()))
}

/// The same without a record, for a program that does nothing after the end of its process.
pub(crate) fn put_unrecorded(
    program: &mut SchedClassifier,
    ifname: &str,
    direction: TcAttachType,
) -> Result<(), ProgramError> {
    let handle = TcHandle::new(HANDLE, UNRECORDED);
    match exchange(program, ifname, direction, handle)? {
        true => Ok(()),
        false => make(program, ifname, direction, handle),
    }
}

fn make(
    program: &mut SchedClassifier,
    ifname: &str,
    direction: TcAttachType,
    handle: TcHandle,
) -> Result<(), ProgramError> {
    let ifindex = kernel::interface_index(ifname).map_err(TcError::IoError)?;
    match qdisc_add_clsact(ifindex) {
        // There is a qdisc already, Shoal's or another program's. A qdisc of type ingress accepts
        // the filter, too.
        Err(e) if errno_of(&e) == Some(libc::EEXIST) => {}
        other => other?,
    }
    let options = NlOptions { priority: PRIORITY, handle, classid: None };
    let options = TcAttach::Netlink { parent: direction.into(), options };
    let filter = program.attach(ifindex, options)?;
    keep(program.take_link(filter)?);
    Ok(())
}

/// Replaces the program of a recorded filter atomically: each packet meets the old or the new one.
/// Returns `false` if the filter is gone. The record stays in both cases.
pub(crate) fn replace(
    program: &mut SchedClassifier,
    name: &'static str,
    ifname: &str,
    record: &Path,
) -> Result<bool, LbError> {
    write(program, record)?;
    exchange(program, ifname, direction(name), handle(name))
        .map_err(|e| failed(name, interface(ifname))(Box::new(e)))
}

/// Replaces the program of a filter. Returns `false` if there is no such filter.
fn exchange(
    program: &mut SchedClassifier,
    ifname: &str,
    direction: TcAttachType,
    handle: TcHandle,
) -> Result<bool, ProgramError> {
    let replaced = filter_at(ifname, direction, handle)
        .map_err(|e| ProgramError::from(TcError::IoError(e)))
        .and_then(|filter| program.attach_to_link(filter))
        .and_then(|filter| program.take_link(filter));
    match replaced {
        Ok(filter) => {
            keep(filter);
            Ok(true)
        }
        Err(e) if is_gone(&e) => Ok(false),
        Err(e) => Err(e),
    }
}

/// Removes the filter of a program from an interface, and its record. Succeeds if there is none.
/// The qdisc stays, since it may contain other filters by now; an empty one does nothing.
pub(crate) fn remove(name: &str, ifname: &str, record: &Path) -> Result<(), LbError> {
    let removed = match attached_filter(name, ifname) {
        Ok(filter) => filter.detach(),
        Err(e) => Err(TcError::IoError(e).into()),
    };
    match removed {
        Err(e) if !is_gone(&e) => Err(LbError::Detach {
            program: name.into(),
            target: interface(ifname),
            source: Box::new(e),
        }),
        _ => bpffs::unpin(record),
    }
}

/// Replaces the record atomically, so that it always exists.
fn write(program: &mut SchedClassifier, record: &Path) -> Result<(), LbError> {
    let new = record.with_file_name(NEW_RECORD);
    bpffs::unpin(&new)?;
    let io = |e: aya::pin::PinError| io::Error::other(e);
    program.pin(&new).map_err(|e| bpffs::failed("pin a program at", &new)(io(e)))?;
    fs::rename(&new, record).map_err(bpffs::failed("pin a program at", record))
}

/// A handle of a program's filter on an interface. Dropping it removes the filter.
fn attached_filter(name: &str, ifname: &str) -> io::Result<SchedClassifierLink> {
    filter_at(ifname, direction(name), handle(name))
}

fn filter_at(
    ifname: &str,
    direction: TcAttachType,
    handle: TcHandle,
) -> io::Result<SchedClassifierLink> {
    let ifindex = kernel::interface_index(ifname)?;
    SchedClassifierLink::attached(ifindex, direction.into(), PRIORITY, handle, None)
}

fn handle(name: &str) -> TcHandle {
    TcHandle::new(HANDLE, number(name))
}

/// Lower half of the handle of a program's filter.
fn number(name: &str) -> u16 {
    let index = crate::attach::AT_INTERFACES.iter().position(|program| *program == name);
    index.map_or(0, |index| index as u16 + 1)
}

/// Whether an interface has the filter of a program. aya cannot ask that without changing the filter.
pub(crate) fn exists(name: &str, ifindex: u32) -> io::Result<bool> {
    Ok(describe(name, ifindex, direction(name))?.is_some())
}

/// Whether the filter of a program exists, and runs the one of its record.
pub(crate) fn runs(name: &str, ifindex: u32, record: BorrowedFd<'_>) -> io::Result<bool> {
    const TCA_OPTIONS: u16 = 2;
    const TCA_BPF_ID: u16 = 11;
    let Some(attributes) = describe(name, ifindex, direction(name))? else { return Ok(false) };
    let id = attribute(&attributes, TCA_OPTIONS).and_then(|nested| attribute(nested, TCA_BPF_ID));
    Ok(id == Some(&kernel::program_id(record)?.to_ne_bytes()))
}

/// The value of the netlink attribute of this type.
fn attribute(mut all: &[u8], wanted: u16) -> Option<&[u8]> {
    while let [a, b, c, d, ..] = *all {
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = all.get(4..length)?;
        if u16::from_ne_bytes([c, d]) & libc::NLA_TYPE_MASK as u16 == wanted {
            return Some(value);
        }
        all = all.get(length.next_multiple_of(4)..)?;
    }
    None
}

/// The netlink attributes of a program's filter, if that exists.
fn describe(name: &str, ifindex: u32, direction: TcAttachType) -> io::Result<Option<Vec<u8>>> {
    /// A netlink header and `struct tcmsg`.
    const LENGTH: u32 = 16 + 20;
    /// `TC_H_CLSACT` with `TC_H_MIN_INGRESS` or `TC_H_MIN_EGRESS`.
    const INGRESS: u32 = 0xffff_fff2;
    const EGRESS: u32 = 0xffff_fff3;
    let parent = if direction == TcAttachType::Egress { EGRESS } else { INGRESS };
    let handle = u32::from(HANDLE) << 16 | u32::from(number(name));
    let mut request = LENGTH.to_ne_bytes().to_vec();
    request
        .extend([libc::RTM_GETTFILTER, libc::NLM_F_REQUEST as u16].map(u16::to_ne_bytes).concat());
    let fields = [0, 0, 0, ifindex, handle, parent, u32::from(PRIORITY) << 16];
    request.extend(fields.map(u32::to_ne_bytes).concat());
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;
    rustix::net::send(&socket, &request, SendFlags::empty())?;
    let mut response = [0; 1024];
    let (received, _) = rustix::net::recv(&socket, &mut response, RecvFlags::empty())?;
    let [_, _, _, _, low, high, _, _, _, _, _, _, _, _, _, _, a, b, c, d, ..] = response;
    if u16::from_ne_bytes([low, high]) == libc::RTM_NEWTFILTER {
        return Ok(response.get(LENGTH as usize..received).map(<[u8]>::to_vec));
    }
    match -i32::from_ne_bytes([a, b, c, d]) {
        // The interface has no such filter, no qdisc that takes filters, or is gone.
        libc::ENOENT | libc::EINVAL | libc::EOPNOTSUPP | libc::ENODEV => Ok(None),
        errno => Err(io::Error::from_raw_os_error(errno)),
    }
}

/// Leaves the filter attached when this process ends. Dropping its handle would remove it.
fn keep(filter: SchedClassifierLink) {
    mem::forget(filter);
}

fn interface(ifname: &str) -> String {
    format!("network interface {ifname}")
}

/// Whether the filter, its qdisc or its interface does not exist.
fn is_gone(error: &ProgramError) -> bool {
    let errno = match error {
        ProgramError::NetlinkError(e) => e.raw_os_error(),
        ProgramError::TcError(e) => errno_of(e),
        _ => None,
    };
    // EINVAL: the interface has no qdisc that takes filters.
    matches!(errno, Some(libc::ENOENT | libc::EINVAL | libc::ENODEV | libc::ENXIO))
}

fn errno_of(error: &TcError) -> Option<i32> {
    match error {
        TcError::NetlinkError(e) => e.raw_os_error(),
        TcError::IoError(e) => e.raw_os_error(),
        _ => None,
    }
}

/// Whether an interface can be given a clsact qdisc.
pub(crate) fn probe(ifname: &str) -> Option<bool> {
    match qdisc_add_clsact(kernel::interface_index(ifname).ok()?) {
        Ok(()) => Some(true),
        Err(e) => match errno_of(&e) {
            Some(libc::EEXIST) => Some(true),
            Some(libc::ENOENT) => Some(false),
            _ => None,
        },
    }
}
