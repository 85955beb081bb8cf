//! nginx and HAProxy in a container's network, with the manual's settings for a service's name.

use super::Place;
use shoal_tests::Page;
use std::{
    collections::BTreeSet,
    path::Path,
    process::{Child, Stdio},
};

const MANUAL: &str = include_str!("../../../../docs/network/dns-clients.md");
/// The service that the manual's settings lead to.
pub(super) const SERVICE: &str = "web";
/// Enough to reach each of six tasks.
const REQUESTS: usize = 60;

/// A running proxy. It ends with this value.
pub(super) struct Proxy {
    pub(super) name: &'static str,
    port: u16,
    process: Child,
}

impl Proxy {
    pub(super) fn nginx(place: &Place<'_>, program: &Path) -> Proxy {
        let port = 8081;
        let directory = place.cluster.directory().display();
        let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = kinds.map(|kind| format!("{kind}_temp_path {directory}/nginx;")).concat();
        let settings = format!(
            "daemon off; master_process off; pid {directory}/nginx.pid; events {{}}
             http {{ access_log off; proxy_connect_timeout 1s; {temporary}
                     server {{ listen {port}; {} }} }}",
            example("nginx")
        );
        let file = place.file("nginx.conf", &settings);
        let command = [program.to_str().unwrap(), "-e", "stderr", "-c", file.to_str().unwrap()];
        Proxy::start(place, "nginx", port, &command)
    }

    pub(super) fn haproxy(place: &Place<'_>, program: &Path) -> Proxy {
        let port = 8082;
        let settings = format!(
            "global\n maxconn 100\n\
             defaults\n mode http\n timeout connect 1s\n timeout client 9s\n timeout server 9s\n\
             frontend visitors\n bind :{port}\n default_backend {SERVICE}\n{}",
            example("haproxy")
        );
        let file = place.file("haproxy.cfg", &settings);
        let command = [program.to_str().unwrap(), "-db", "-f", file.to_str().unwrap()];
        Proxy::start(place, "HAProxy", port, &command)
    }

    fn start(place: &Place<'_>, name: &'static str, port: u16, command: &[&str]) -> Proxy {
        let process = place.command(command).unwrap().stdin(Stdio::null()).spawn().unwrap();
        Proxy { name, port, process }
    }

    /// The host names of the tasks that answer its visitors. Fails if any request does.
    pub(super) fn reached(&self, place: &Place<'_>) -> anyhow::Result<BTreeSet<String>> {
        let url = format!("http://127.0.0.1:{}/", self.port);
        let curl = ["curl", "--silent", "--show-error", "--fail", "--fail-early"];
        let pages = place.run(&[&curl[..], &[url.as_str(); REQUESTS]].concat())?.ok()?;
        pages.lines().map(|line| Ok(Page::parse(line)?.task)).collect()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Both fail only if it has ended.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// The manual's code block in this language.
fn example(language: &str) -> &'static str {
    let (_, rest) = MANUAL.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}
