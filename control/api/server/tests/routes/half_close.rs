//! Clients that close their sending half after the request: `docker system dial-stdio`, by which
//! Docker's client connects over SSH, ends its request so.
use crate::fixture::Fixture;
use serde_json::json;
use shoal_api::memory::MemorySwarm;
use std::{
    io::{Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
};

const REQUEST: &str = "GET /v1.50/configs HTTP/1.1\r\nHost: x\r\n\r\n";

/// A server whose answer to [`REQUEST`] is longer than the buffers of sockets and pipes.
fn server() -> Fixture {
    let f = Fixture::new(MemorySwarm::three_nodes());
    for name in ["a", "b", "c", "d"] {
        let config = json!({ "Name": name, "Data": "YWJj".repeat(100_000) });
        let created = f.post("/configs/create", config);
        assert_eq!(created.status, 201, "{}", created.text);
    }
    f
}

/// Checks that a response is complete.
fn check(response: &str) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 OK"), "{head}");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    assert_eq!(body.len(), length.parse::<usize>().unwrap());
    assert!(body.len() > 1_500_000, "{}", body.len());
}

#[test]
fn a_client_that_has_closed_its_sending_half_gets_the_whole_answer() {
    let f = server();
    let host = f.server.host();
    let mut client = UnixStream::connect(host.strip_prefix("unix://").unwrap()).unwrap();
    client.write_all(REQUEST.as_bytes()).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    check(&response);
}

#[test]
fn dial_stdio_of_docker_s_client_passes_on_the_whole_answer() {
    let f = server();
    let output = f.server.docker_with(&["system", "dial-stdio"], REQUEST.as_bytes()).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    check(&String::from_utf8(output.stdout).unwrap());
}
