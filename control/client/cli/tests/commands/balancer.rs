//! Commands for the load balancer, over the API of a cluster in memory.
use crate::fixture::SHOAL;
use shoal_api::{
    memory::MemorySwarm,
    testserver::{TestServer, run},
};
use std::process::{Command, Output};

fn ours(host: &str, args: &[&str]) -> Output {
    let mut command = Command::new(SHOAL);
    command.env("SHOAL_HOST", host).env("TZ", "UTC").args(args);
    run(command, b"").unwrap()
}

fn ok(server: &TestServer, args: &[&str]) -> String {
    let out = ours(&server.host(), args);
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).unwrap()
}

#[test]
fn flows_are_lines_that_filters_leave_out_and_a_number_ends() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    assert_eq!(
        ok(&server, &["flows"]),
        "Nov 14 22:13:20.123 probe.1.abc -> web:80 tcp FORWARDED\n\
         (3 flows are missing here: there were too many at once)\n\
         Nov 14 22:13:20.123 probe.1.abc -> db:5432 tcp REFUSED (no_backend) at socket\n"
    );
    assert!(ok(&server, &["flows", "-n", "1"]).ends_with("FORWARDED\n"));
    let refused = ok(&server, &["flows", "--verdict", "refused", "--port", "5432", "-o", "json"]);
    let lines: Vec<&str> = refused.lines().collect();
    assert_eq!(lines[0], "{\"Lost\":3}");
    assert!(lines.len() == 2 && lines[1].contains("\"Reason\":\"no_backend\""), "{refused}");
}

#[test]
fn a_service_is_shown_with_its_addresses_ports_and_backends() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let shown = ok(&server, &["lb", "inspect", "web"]);
    assert_eq!(
        shown,
        "Service: web (webid)\n\
         Algorithm: p2c\n\
         Virtual IP: 10.0.1.2 on app\n\
         Published port: 8080 -> 80/tcp\n \
         100.0 % web.1.task1\n\
         BACKEND       NODE      ADDRESS    STATE      ACTIVE    TOTAL     FAILED    HANDSHAKE   BYTES\n\
         web.1.task1   alpha     10.0.1.3   serving    2         100       0         0.25ms      2kB\n\
         web.2.task2   alpha     10.0.1.4   draining   2         100       0         0.25ms      2kB\n"
    );
    let out = ours(&server.host(), &["lb", "inspect", "db"]);
    let message = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(!out.status.success() && message.contains("alpha balances no service db"), "{message}");
}

#[test]
fn a_connection_is_followed_from_program_to_program() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    assert_eq!(
        ok(&server, &["lb", "trace", "probe", "web:80"]),
        "vip_connect4: connect() to 10.0.1.2:80\n  \
         10.0.1.2 is the VIP of service web, on network app\n\
         alpha: web.1.task1 has it\n"
    );
    let json = ok(&server, &["lb", "trace", "probe", "web:53", "--protocol", "udp", "-o", "json"]);
    assert!(json.contains("\"Protocol\": \"udp\""), "{json}");
    let out = ours(&server.host(), &["lb", "trace", "probe", "web:80", "--protocol", "sctp"]);
    assert!(!out.status.success());
}

#[test]
fn top_prints_once_where_there_is_no_terminal() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let shown = ok(&server, &["top", "--delay", "0.1"]);
    assert!(shown.starts_with("alpha: 1 services, 4 connections open, 0/s new"), "{shown}");
    assert!(shown.contains("Drops/s: none"), "{shown}");
}

#[test]
fn top_and_flows_show_the_requests_of_each_pair() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let table = "CALLER -> SERVICE    REQ/S   ERRORS   MEDIAN      P99\n\
                 probe -> web           4.0      25%    2.7ms    3.2ms\n";
    assert_eq!(ok(&server, &["top", "--requests"]), table);
    assert!(ok(&server, &["top", "--delay", "0.1"]).ends_with(table));
    assert!(!ok(&server, &["top", "--delay", "0.1", "--local"]).contains("CALLER"));
    let line = ok(&server, &["flows", "--requests", "-s", "probe", "-n", "1"]);
    assert!(
        line.ends_with(" probe -> web 4.0 requests/s, 25% errors, median 2.7ms, p99 3.2ms\n"),
        "{line}"
    );
    let json = ok(&server, &["flows", "--requests", "-n", "1", "-o", "json"]);
    assert!(json.contains(r#""ErrorRate":1.0"#) && json.contains("TimeNano"), "{json}");
    let unknown = ours(&server.host(), &["top", "--requests", "none"]);
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("service none not found"));
}
