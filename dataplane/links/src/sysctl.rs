//! Kernel settings below `/proc/sys/net`, of the calling thread's network namespace.
//!
//! Inside a container's namespace:
//! - `rp_filter` off: a request through the routing mesh has its client's own address, for which a container with
//!   several networks may have another route back.
//! - `accept_ra`, `autoconf` off: addresses and routes come from the cluster only.
//! - duplicate address detection off: the cluster allocates addresses, and detection would delay a container's first
//!   packets for a second.
//! - IPv6 off on its veth while none of its networks has IPv6, as in Docker's containers.
//! - `ip_unprivileged_port_start`, `ping_group_range`: as in Docker's containers, so that an unprivileged process may
//!   serve port 80 and ping.
//!
//! Inside the namespace for calls between nodes: the same, and `tcp_reflect_tos`, so that both directions of a transfer
//! are marked.
//!
//! On a container's interface on one of the host: `arp_notify`, `ndisc_notify`, so that other hosts learn at once which
//! MAC address its addresses have now.
//!
//! On the host's end of a veth: IPv6 off, so that the host neither listens there nor sends router solicitations into a
//! container. On the overlay device: no link-local address, for the same reason. On the device for plain packets: IPv6
//! off and `rp_filter` on, so that the host takes none of them.
//!
//! On the loopback device: `accept_local`, `route_localnet`. Answers of published ports to the host's own processes
//! arrive on it from an address of the host, which the kernel otherwise drops as forged. Packets from other hosts never
//! do. Also `forwarding`, without which the kernel answers no question of an eBPF program about routes. It concerns only
//! packets that arrive on this device. This crate changes no other setting of the host for good.
use crate::LinksError;
use std::{fs, io, path::Path};

/// Settings of a container's namespace. Those of `default` are written before a device exists,
/// which inherits them.
const CONTAINER: [(&str, &str); 10] = [
    ("ipv4/conf/all/rp_filter", "0"),
    ("ipv4/conf/default/rp_filter", "0"),
    ("ipv4/ip_unprivileged_port_start", "0"),
    ("ipv4/ping_group_range", "0 2147483647"),
    ("ipv6/conf/all/accept_dad", "0"),
    ("ipv6/conf/default/accept_dad", "0"),
    ("ipv6/conf/all/accept_ra", "0"),
    ("ipv6/conf/default/accept_ra", "0"),
    ("ipv6/conf/default/autoconf", "0"),
    ("ipv6/conf/all/disable_ipv6", "0"),
];

/// Writes the settings of a container's namespace. Call it in that namespace.
pub(crate) fn set_container() -> Result<(), LinksError> {
    CONTAINER.iter().try_for_each(|(key, value)| set(key, value))
}

/// Lets a guest's namespace forward packets, also those from the address of its own interface.
pub(crate) fn set_guest() -> Result<(), LinksError> {
    set("ipv4/conf/all/forwarding", "1").and_then(|()| set("ipv4/conf/all/accept_local", "1"))
}

/// Gives each accepted connection the DSCP of its client's SYN. Call it in the listener's namespace.
///
/// # Errors
/// When the kernel refuses.
pub fn reflect_dscp() -> Result<(), LinksError> {
    set("ipv4/tcp_reflect_tos", "1")
}

/// Makes an interface announce its addresses when it is set up.
pub(crate) fn announce_addresses(ifname: &str) -> Result<(), LinksError> {
    set(&format!("ipv4/conf/{ifname}/arp_notify"), "1")?;
    set(&format!("ipv6/conf/{ifname}/ndisc_notify"), "1")
}

/// Disables IPv6 on an interface.
pub(crate) fn disable_ipv6(ifname: &str) -> Result<(), LinksError> {
    set(&format!("ipv6/conf/{ifname}/disable_ipv6"), "1")
}

/// Makes the host refuse the packets of an interface without addresses, also while no program is attached.
pub(crate) fn keep_from_host(ifname: &str) -> Result<(), LinksError> {
    set(&format!("ipv4/conf/{ifname}/rp_filter"), "1").and_then(|()| disable_ipv6(ifname))
}

/// Enables IPv6 on an interface.
pub(crate) fn enable_ipv6(ifname: &str) -> Result<(), LinksError> {
    set(&format!("ipv6/conf/{ifname}/disable_ipv6"), "0")
}

/// Whether an interface can have IPv6 addresses and routes.
pub fn has_ipv6_on(ifname: &str) -> bool {
    is(&format!("ipv6/conf/{ifname}/disable_ipv6"), "0")
}

/// The IPv4 settings that the loopback device needs turned on.
const LOOPBACK: [&str; 3] =
    ["ipv4/conf/lo/accept_local", "ipv4/conf/lo/route_localnet", "ipv4/conf/lo/forwarding"];

/// Whether the loopback device has the settings of [`crate::Links::open_loopback`].
pub fn is_loopback_open() -> bool {
    LOOPBACK.iter().all(|key| is(key, "1")) && !is("ipv6/conf/lo/forwarding", "0")
}

/// Writes the settings of the loopback device.
pub(crate) fn set_loopback() -> Result<(), LinksError> {
    for key in LOOPBACK {
        if !is(key, "1") {
            set(key, "1")?;
        }
    }
    if !is("ipv6/conf/lo/forwarding", "0") {
        return Ok(());
    }
    // With this setting the kernel deletes the default routes that it has learnt from routers, on all
    // interfaces except those with `accept_ra` 2. Where nothing is forwarded, 2 means the same as 1.
    let interfaces = fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten();
    let names = interfaces.filter_map(|entry| entry.file_name().into_string().ok());
    let names = names.filter(|name| !["all", "default"].contains(&name.as_str()));
    let keys = names.map(|name| format!("ipv6/conf/{name}/accept_ra"));
    let keys: Vec<String> = keys.filter(|key| is(key, "1")).collect();
    let spared = keys.iter().try_for_each(|key| set(key, "2"));
    let changed = spared.and_then(|()| set("ipv6/conf/lo/forwarding", "1"));
    keys.iter().try_for_each(|key| set(key, "1")).and(changed)
}

fn is(key: &str, value: &str) -> bool {
    fs::read_to_string(Path::new("/proc/sys/net").join(key)).is_ok_and(|text| text.trim() == value)
}

/// Writes the settings of the overlay device.
pub(crate) fn set_overlay(ifname: &str) -> Result<(), LinksError> {
    set(&format!("ipv6/conf/{ifname}/addr_gen_mode"), "1")
}

/// Whether this kernel has IPv6: it may be built or booted without.
pub fn has_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6").exists()
}

/// Writes one setting. IPv6 settings are skipped where there is no IPv6: on a kernel without it, and
/// on an interface with an MTU below 1,280 (RFC 8200, section 5).
fn set(key: &str, value: &str) -> Result<(), LinksError> {
    match fs::write(Path::new("/proc/sys/net").join(key), value) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && key.starts_with("ipv6/") => Ok(()),
        Err(source) => {
            Err(LinksError::Sysctl { key: format!("net/{key}"), value: value.into(), source })
        }
        Ok(()) => Ok(()),
    }
}
