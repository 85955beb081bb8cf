//! Asks the host's firewall about a packet where Shoal's programs and rules are missing. As in
//! [`crate::firewall`], a program on the loopback device makes the packet arrive on an interface. Here it
//! is one of a few instructions, which is attached for that one packet. A raw socket gets the packet if the
//! firewall has let it in. Layouts and numbers are those of `include/uapi/linux/bpf.h`.
#![expect(unsafe_code, reason = "system calls")]
use crate::{
    Hook, filter,
    firewall::send,
    model::Probe,
    trial::{CALL, EXIT, SCHED_CLS, SET, instruction, load},
};
use aya::programs::{
    SchedClassifier, TcAttachType,
    links::LinkOrder,
    loaded_programs,
    tc::{NlOptions, TcAttach},
};
use rustix::{
    io::Errno,
    net::{
        AddressFamily, RecvFlags, SocketFlags, SocketType, bind, connect, ipproto, recv,
        socket_with,
        sockopt::{Timeout, set_socket_timeout},
    },
};
use shoal_maps::firewall::IFINDEX;
use std::{
    fs, io, mem,
    net::SocketAddr,
    os::fd::{AsRawFd, OwnedFd},
    time::Duration,
};

/// The upper byte of the packet's priority, which is none of [`shoal_maps::firewall`].
const TAG: u32 = 0xd600_0000;
/// Operation codes, for 32 bits.
const READ: u8 = 0x61;
const SKIP_UNLESS_EQUAL: u8 = 0x56;
/// Offset in `struct __sk_buff`.
const PRIORITY_AT: u8 = 32;
/// `BPF_FUNC_redirect`, `BPF_F_INGRESS`.
const REDIRECT: i32 = 23;
const INGRESS: i32 = 1;
/// The verdict that leaves a packet to the next program.
const NEXT: i32 = -1;
/// How long the packet may take. It usually has arrived before its system call returns.
const TIMEOUT: Duration = Duration::from_millis(200);
/// After so many other packets from the same address, the probe counts as dropped.
const MAX_OTHERS: usize = 64;

/// Whether the firewall admits a client's first packet to a port of the host, on this interface. The
/// host answers the client as it would answer a real packet. Blocks for 200 ms if it is not admitted.
///
/// # Errors
/// When the kernel refuses a socket or the program.
pub fn host_admits(
    hook: Hook,
    ifindex: u32,
    udp: bool,
    [client, server]: [SocketAddr; 2],
) -> io::Result<bool> {
    let (probe, protocol) = match udp {
        true => (Probe::Udp(client, server), ipproto::UDP),
        false => (Probe::TcpSyn(client, server), ipproto::TCP),
    };
    let family = if server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))?;
    bind(&socket, &SocketAddr::new(server.ip(), 0))?;
    connect(&socket, &SocketAddr::new(client.ip(), 0))?;
    set_socket_timeout(&socket, Timeout::Recv, Some(TIMEOUT))?;
    let mut frame = probe.ethernet().ok_or(io::ErrorKind::InvalidInput)?;
    frame[..6].copy_from_slice(&hardware_address(&socket, ifindex)?);
    arrive(hook, ifindex, &frame)?;
    let ports = [client.port().to_be_bytes(), server.port().to_be_bytes()].concat();
    // Only raw sockets of IPv4 get the IP header.
    let at = if server.is_ipv4() { 20 } else { 0 };
    for _ in 0..MAX_OTHERS {
        let mut packet = [0_u8; 24];
        match recv(&socket, &mut packet, RecvFlags::empty()) {
            Ok(_) if packet[at..].starts_with(&ports) => return Ok(true),
            Ok(_) => {}
            Err(Errno::AGAIN) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}

/// It is all zeros on an interface without Ethernet headers, which takes a frame to that address.
fn hardware_address(socket: &OwnedFd, ifindex: u32) -> io::Result<[u8; 6]> {
    // SAFETY: zeros are a valid `ifreq`. Its name has room for that of any interface, and the kernel
    // writes the member that is read.
    let address = unsafe {
        let mut request: libc::ifreq = mem::zeroed();
        if libc::if_indextoname(ifindex, request.ifr_name.as_mut_ptr()).is_null()
            || libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFHWADDR as _, &raw mut request) < 0
        {
            return Err(io::Error::last_os_error());
        }
        request.ifr_ifru.ifru_hwaddr.sa_data
    };
    Ok(std::array::from_fn(|index| address[index].to_ne_bytes()[0]))
}

fn arrive(hook: Hook, ifindex: u32, frame: &[u8]) -> io::Result<()> {
    let tag = TAG | ifindex & IFINDEX;
    // The program is detached when it is dropped.
    let mut program = redirecting(tag, ifindex)?;
    let before_others = match hook {
        Hook::Tcx => TcAttach::Tcx { attach_type: TcAttachType::Egress, order: LinkOrder::first() },
        Hook::Clsact => {
            // This adds the qdisc. If that fails, attaching does, too.
            filter::probe("lo");
            TcAttach::Netlink { parent: TcAttachType::Egress.into(), options: NlOptions::default() }
        }
    };
    program.attach(c"lo", before_others).map_err(io::Error::other)?;
    let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    send(&socket, tag, frame)
}

/// Loads a program that sends packets with this priority in by the interface, and leaves others alone.
fn redirecting(priority: u32, ifindex: u32) -> io::Result<SchedClassifier> {
    let with_offset = |mut bytes: [u8; 8], offset: u8| {
        bytes[2] = offset;
        bytes
    };
    let program = [
        instruction(SET, 0, 0, NEXT),
        with_offset(instruction(READ, 2, 1, 0), PRIORITY_AT),
        with_offset(instruction(SKIP_UNLESS_EQUAL, 2, 0, priority.cast_signed()), 3),
        instruction(SET, 1, 0, ifindex.cast_signed()),
        instruction(SET, 2, 0, INGRESS),
        instruction(CALL, 0, 0, REDIRECT),
        instruction(EXIT, 0, 0, 0),
    ];
    let loaded = load(SCHED_CLS, &program)?;
    // aya takes a loaded program by its id, and not by its descriptor.
    let about = fs::read_to_string(format!("/proc/self/fdinfo/{}", loaded.as_raw_fd()))?;
    let id =
        about.lines().find_map(|line| line.strip_prefix("prog_id:")?.trim().parse::<u32>().ok());
    let info = loaded_programs().flatten().find(|info| Some(info.id()) == id);
    SchedClassifier::from_program_info(info.ok_or(io::ErrorKind::NotFound)?, "shoal_probe".into())
        .map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{kernel::in_empty_namespace, probe_host};
    use std::process::Command;

    fn sh(script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn the_packet_arrives_on_its_interface_by_either_hook_and_no_program_stays() {
        let tried = in_empty_namespace(|| {
            sh("ip link set lo up; ip link add eth0 index 7 up type veth peer name eth1 index 8
                ip link set eth1 up; ip address add 192.0.2.1/24 dev eth0
                echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter");
            let ends = [([192, 0, 2, 2], 4_000).into(), ([192, 0, 2, 1], 2_377).into()];
            for hook in [probe_host().hook(), Hook::Clsact] {
                // The host drops packets of this client on the other interface.
                let admitted = [8, 7].map(|index| host_admits(hook, index, true, ends).unwrap());
                assert_eq!(admitted, [false, true], "{hook:?}");
            }
            assert_eq!(sh("tc filter show dev lo egress"), "");
            let links = SchedClassifier::query_tcx(c"lo", TcAttachType::Egress);
            assert_eq!(links.map_or(0, |(_, programs)| programs.len()), 0);
        });
        assert!(tried.is_some());
    }
}
