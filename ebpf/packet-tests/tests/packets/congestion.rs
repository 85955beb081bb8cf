//! Which congestion control a connection gets, in a container and in Shoal's own processes.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]
use rustix::net::sockopt::{set_tcp_congestion, tcp_congestion};
use shoal_common::congestion;
use shoal_packet_tests::{Cgroup, Mirror, ip, isolated};
use std::{
    io::{Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
};

const TRANSFER: usize = 64 << 10;

struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    fn open(listener: &TcpListener, address: Ipv4Addr) -> Connection {
        let client = TcpStream::connect((address, listener.local_addr().unwrap().port())).unwrap();
        Connection { client, server: listener.accept().unwrap().0 }
    }

    /// Sends these bytes in both directions, and returns the algorithms of the client and the server.
    fn after_sending(&self, bytes: usize) -> [String; 2] {
        let mut buffer = vec![0; 1024];
        let ends = [&self.client, &self.server];
        for _ in 0..bytes.div_ceil(16 * buffer.len()) {
            for [mut from, mut to] in [ends, [ends[1], ends[0]]] {
                from.set_nodelay(true).unwrap();
                from.write_all(&buffer.repeat(16)).unwrap();
                (0..16).for_each(|_| to.read_exact(&mut buffer).unwrap());
            }
        }
        ends.map(|end| tcp_congestion(end).unwrap())
    }
}

/// Makes this the algorithm of new connections, whatever the machine's default is.
fn set_default(algorithm: &str) {
    ip(&format!("route replace {} dev mirror congctl {algorithm}", Mirror::ADDRESS));
    ip(&format!("route replace local 127.0.0.1 dev lo table local congctl {algorithm}"));
}

fn listen() -> TcpListener {
    TcpListener::bind("0.0.0.0:0").unwrap()
}

/// What a distant connection gets on this kernel.
fn best() -> &'static str {
    if congestion::load_bbr().is_ok() { "bbr" } else { "cubic" }
}

#[test]
fn only_a_distant_transfer_gets_bbr() {
    Cgroup::run("only_a_distant_transfer_gets_bbr", |_| {
        let _mirror = Mirror::start();
        let best = best();
        set_default("cubic");
        let near = Connection::open(&listen(), Ipv4Addr::LOCALHOST);
        assert_eq!(near.after_sending(TRANSFER), ["cubic", "cubic"]);
        let distant = Connection::open(&listen(), Mirror::ADDRESS);
        assert_eq!(distant.after_sending(1), ["cubic", "cubic"]);
        assert_eq!(distant.after_sending(TRANSFER), [best, best]);
    });
}

#[test]
fn a_transfer_uses_cubic_while_other_traffic_keeps_a_queue() {
    /// Exchanges after which a switch is long overdue. Each takes at least 16 ms.
    const MAX_EXCHANGES: usize = 1_000;
    Cgroup::run("a_transfer_uses_cubic_while_other_traffic_keeps_a_queue", |_| {
        let mirror = Mirror::start();
        let best = best();
        set_default("cubic");
        let connection = Connection::open(&listen(), Mirror::ADDRESS);
        assert_eq!(connection.after_sending(TRANSFER), [best, best]);
        for (has_queue, expected) in [(true, "cubic"), (false, best)] {
            mirror.set_queue(has_queue);
            let has_switched =
                (0..MAX_EXCHANGES).any(|_| connection.after_sending(1) == [expected, expected]);
            assert!(has_switched, "{expected} was never chosen");
        }
    });
}

#[test]
fn a_choice_of_the_application_or_the_operator_wins() {
    Cgroup::run("a_choice_of_the_application_or_the_operator_wins", |_| {
        let _mirror = Mirror::start();
        let best = best();
        set_default("cubic");
        let of_client = Connection::open(&listen(), Mirror::ADDRESS);
        set_tcp_congestion(&of_client.client, "cubic").unwrap();
        assert_eq!(of_client.after_sending(TRANSFER), ["cubic", best]);

        let listener = listen();
        set_tcp_congestion(&listener, "cubic").unwrap();
        let of_listener = Connection::open(&listener, Mirror::ADDRESS);
        assert_eq!(of_listener.after_sending(TRANSFER), [best, "cubic"]);

        set_default("reno");
        let of_operator = Connection::open(&listen(), Mirror::ADDRESS);
        assert_eq!(of_operator.after_sending(TRANSFER), ["reno", "reno"]);
    });
}

#[test]
fn a_value_longer_than_a_page_reaches_the_kernel() {
    Cgroup::run("a_value_longer_than_a_page_reaches_the_kernel", |_| {
        let listener = listen();
        set_tcp_congestion(&listener, &format!("reno{}", "\0".repeat(100_000))).unwrap();
        assert_eq!(tcp_congestion(&listener).unwrap(), "reno");
    });
}

#[test]
fn shoals_own_connections_follow_the_same_rule() {
    assert_eq!(congestion::DISTANT.as_micros(), u128::from(shoal_maps::DISTANT_US));
    isolated(|| {
        let _mirror = Mirror::start();
        let best = best();
        congestion::enable();
        for (default, address, expected) in [
            ("cubic", Ipv4Addr::LOCALHOST, "cubic"),
            ("cubic", Mirror::ADDRESS, best),
            ("reno", Mirror::ADDRESS, "reno"),
        ] {
            set_default(default);
            let connection = Connection::open(&listen(), address);
            congestion::suit_path(&connection.client);
            congestion::suit_path(&connection.server);
            assert_eq!(connection.after_sending(0), [expected, expected], "{default} to {address}");
        }
    });
}
