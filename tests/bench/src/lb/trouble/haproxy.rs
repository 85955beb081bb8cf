//! The peers: one central HAProxy for a service. Unlike Shoal's nodes, it sees all requests.

use super::{
    client::PATIENCE,
    replica::{PORT, WORKERS},
};
use crate::control::directory;
use anyhow::Context as _;
use shoal_tests::RunningTask;
use std::{
    fs,
    net::Ipv4Addr,
    path::Path,
    process::{Child, Stdio},
};

/// More than the overload leaves open. Without it, HAProxy sizes its tables by the limit on files.
const MAX_CONNECTIONS: usize = 4_000;

/// It is ended when it is dropped.
pub(super) struct Haproxy(Child);

/// Settings of an operator who knows the replicas' workers and the clients' patience.
pub(super) fn tuned() -> String {
    let patience_ms = PATIENCE.as_millis();
    let queue_ms = patience_ms / 2;
    format!(
        "timeout connect 1s
         timeout client 10s
         timeout server {patience_ms}ms
         timeout queue {queue_ms}ms
         option abortonclose
         retries 2
         retry-on all-retryable-errors
         option redispatch 1
         balance leastconn
         option httpchk GET /
         default-server maxconn {WORKERS} check inter 5s downinter 2s
         default-server observe layer7 error-limit 3 on-error mark-down"
    )
}

/// Only the timeouts of Debian's configuration file, because HAProxy warns without any.
pub(super) fn untuned() -> String {
    "timeout connect 5s\n timeout client 50s\n timeout server 50s".to_owned()
}

impl Haproxy {
    /// Starts it in the network of a task, and writes its configuration into `scratch`.
    pub(super) fn start(
        beside: &RunningTask,
        port: u16,
        settings: &str,
        servers: &[Ipv4Addr],
        scratch: &Path,
    ) -> anyhow::Result<Haproxy> {
        let mut config = format!(
            "global\n maxconn {MAX_CONNECTIONS}\n\
             listen peer\n mode http\n bind :{port}\n {settings}\n"
        );
        for server in servers {
            config += &format!(" server {server} {server}:{PORT}\n");
        }
        let file = scratch.join(format!("haproxy-{port}.cfg"));
        fs::write(&file, config)?;
        let mut command = beside.command(directory()?.join("usr/sbin/haproxy"))?;
        // Quiet mode hides the reports of servers that go down, which are expected here.
        command.args(["-q", "-db", "-f"]).arg(file).stdin(Stdio::null());
        Ok(Haproxy(command.spawn().context("cannot start HAProxy")?))
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        // If this fails, the process ends with the task whose control group it shares.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
