//! Destroys sockets in a namespace of the test.
use shoal_links::{Connected, NetNs, Transport, destroy_sockets};
use shoal_test_support::{PATIENCE, eventually};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io::{ErrorKind, Read, Write},
    net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::OwnedFd,
    process::{Command, Stdio},
};

const GONE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
const THERE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 3));

/// Runs a test in a namespace of its own.
pub(crate) fn isolated(name: &str, test: impl FnOnce() + Send) {
    let dir = std::env::temp_dir().join(format!("shoal-sockets-{name}-{}", std::process::id()));
    let netns = NetNs::create(&dir.join("host")).expect("needs CAP_SYS_ADMIN");
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        netns.run_in(|| {
            assert!(
                Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success()
            );
            test();
        })
    }));
    let _ = NetNs::remove(&dir.join("host"));
    let _ = Command::new("umount").args(["-l", "--quiet"]).arg(&dir).status();
    let _ = std::fs::remove_dir(&dir);
    result.unwrap().unwrap();
}

fn to_gone(socket: &Connected) -> bool {
    socket.peer.ip() == GONE
}

/// Number of sockets whose FIN was acknowledged, and whose peer has sent none.
fn half_closed() -> usize {
    let output = Command::new("ss").args(["-Htn", "state", "fin-wait-2"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().count()
}

/// Both ends of a connection.
fn connection(address: IpAddr, through_ipv6: bool) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind((address, 0)).unwrap();
    let mut to = listener.local_addr().unwrap();
    if let (true, IpAddr::V4(v4)) = (through_ipv6, address) {
        to = SocketAddr::new(v4.to_ipv6_mapped().into(), to.port());
    }
    let client = TcpStream::connect(to).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    (client, listener.accept().unwrap().0)
}

#[test]
fn a_connection_of_a_removed_address_ends_at_once_and_others_continue() {
    isolated("tcp", || {
        for through_ipv6 in [false, true] {
            let (mut lost, mut other_end) = connection(GONE, through_ipv6);
            let (mut kept, mut serving) = connection(THERE, through_ipv6);
            other_end.write_all(b"last").unwrap();
            assert_eq!(destroy_sockets(to_gone).unwrap(), 1);
            let mut word = [0; 4];
            lost.read_exact(&mut word).unwrap();
            assert_eq!(&word, b"last", "what was received before is not lost");
            assert_eq!(lost.read(&mut word).unwrap_err().kind(), ErrorKind::ConnectionAborted);
            serving.write_all(b"more").unwrap();
            kept.read_exact(&mut word).unwrap();
            assert_eq!(&word, b"more");
            assert_eq!(destroy_sockets(to_gone).unwrap(), 0);
        }
    });
}

#[test]
fn an_mptcp_connection_ends_at_both_ends_whichever_is_closed() {
    isolated("mptcp", || {
        // Otherwise the kernel ends it a minute after its last subflow. Before Linux 6.7 it never does.
        let _ = std::fs::write("/proc/sys/net/mptcp/close_timeout", "3600");
        std::fs::write("/proc/sys/net/mptcp/enabled", "1").unwrap();
        let open = || Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::MPTCP)).unwrap();
        let listener = open();
        listener.bind(&SocketAddr::new(GONE, 80).into()).unwrap();
        listener.listen(1).unwrap();
        for closes_client in [true, false] {
            let client = open();
            client.connect(&listener.local_addr().unwrap()).unwrap();
            let server = listener.accept().unwrap().0;
            server.send(b"!").unwrap();
            (&client).read_exact(&mut [0]).unwrap();
            // Only a thread of the test is in the namespace, so a process there gets the sockets.
            let copy = |socket: &Socket| OwnedFd::from(socket.try_clone().unwrap());
            let mut command = Command::new("cat");
            command.stdin(Stdio::piped()).stdout(copy(&client)).stderr(copy(&server));
            let mut holder = command.spawn().unwrap();
            let destroyed = destroy_sockets(|socket| to_gone(socket) == closes_client);
            holder.wait().unwrap();
            assert_eq!(destroyed.unwrap(), 1);
            for mut end in [client, server] {
                end.set_read_timeout(Some(PATIENCE)).unwrap();
                assert_ne!(end.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
            }
        }
    });
}

#[test]
fn a_client_that_has_sent_all_and_waits_for_the_answer_gets_an_error() {
    isolated("half", || {
        let (mut waits, _server) = connection(GONE, false);
        let (closed, _other_server) = connection(GONE, false);
        waits.shutdown(Shutdown::Write).unwrap();
        drop(closed);
        // Acknowledgements are delayed, and another test's child holds `closed` until its `exec`.
        eventually("both FINs are acknowledged", || half_closed() == 2);
        assert_eq!(destroy_sockets(to_gone).unwrap(), 1);
        assert_eq!(waits.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionAborted);
    });
}

#[test]
fn a_connected_udp_socket_gets_an_error_and_an_unconnected_one_does_not() {
    isolated("udp", || {
        let (connected, free) =
            (UdpSocket::bind("0.0.0.0:0").unwrap(), UdpSocket::bind("0.0.0.0:0").unwrap());
        connected.connect((GONE, 53)).unwrap();
        connected.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut seen = vec![];
        let destroyed = destroy_sockets(|socket| {
            seen.push((socket.transport, socket.peer));
            to_gone(socket)
        });
        assert_eq!(destroyed.unwrap(), 1);
        assert_eq!(seen, [(Transport::Udp, SocketAddr::new(GONE, 53))]);
        assert_eq!(connected.recv(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionAborted);
        free.send_to(b"?", free.local_addr().map(|a| (THERE, a.port())).unwrap()).unwrap();
    });
}

#[test]
fn thousands_of_sockets_are_listed_in_several_netlink_messages() {
    isolated("many", || {
        let sockets: Vec<UdpSocket> = (0..2_000_u16)
            .map(|n| {
                let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
                socket.connect((if n % 2 == 0 { GONE } else { THERE }, n + 1)).unwrap();
                socket
            })
            .collect();
        assert_eq!(destroy_sockets(to_gone).unwrap(), 1_000);
        assert!(sockets[1].peer_addr().is_ok());
    });
}
