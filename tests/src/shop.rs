//! A service under load from another one, whose next release may be bad: for a test, the demo and a benchmark.

use crate::{Cluster, Load, RunningTask, WEB_IMAGE, patiently, wait_for};
use anyhow::ensure;

/// A release with this variable answers 500, though it runs and listens.
pub const BAD_RELEASE: &str = "BROKEN=yes";

/// busybox' httpd, which prefers a page to the script.
const SERVER: &str = r#"cd /www
    printf '#!/bin/sh\nprintf "Status: 500 Broken\\r\\n\\r\\n"\n' >cgi-bin/index.cgi
    [ "$BROKEN" ] || echo fine >index.html
    trap 'exit 0' TERM; httpd -f -p 80 -h /www & wait"#;

/// A service with an HTTP port and a caller, on a network of their own. All are named after the service.
#[derive(Debug)]
pub struct Shop<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    caller: RunningTask,
}

impl<'a> Shop<'a> {
    /// Creates them, and waits until they run. `options` are further ones of `service create`.
    pub fn open(
        cluster: &'a Cluster,
        name: &'a str,
        replicas: usize,
        options: &str,
    ) -> anyhow::Result<Shop<'a>> {
        let docker = |line: String, command: &[&str]| {
            let words = line.split_whitespace().chain(command.iter().copied());
            cluster.node(0).docker(&words.collect::<Vec<_>>())?.ok()
        };
        docker(format!("network create -d overlay {name}"), &[])?;
        let create = format!("service create -d --network {name} --name {name}");
        let own = format!("--replicas {replicas} --label shoal.http.ports=80 {options}");
        docker(format!("{create} {own} {WEB_IMAGE}"), &["sh", "-c", SERVER])?;
        docker(format!("{create}-caller {WEB_IMAGE}"), &[])?;
        cluster.wait_for_tasks(name, replicas, patiently())?;
        let caller = cluster.wait_for_tasks(&format!("{name}-caller"), 1, patiently())?.remove(0);
        let ask = format!("timeout 5 wget -q -O /dev/null http://{name}/");
        wait_for("its first answer", patiently(), || cluster.exec(&caller, &ask)?.ok())?;
        Ok(Shop { cluster, name, caller })
    }

    /// Starts requests from the caller.
    pub fn load(&self, at_once: usize) -> anyhow::Result<Load> {
        let url = format!("http://{}/", self.cluster.vip(self.name, self.name)?);
        Load::from_task(&self.caller, at_once, 1, &[url])
    }

    /// Removes the services and the network.
    pub fn close(self) -> anyhow::Result<()> {
        let (node, name) = (self.cluster.node(0), self.name);
        node.docker(&["service", "rm", name, &format!("{name}-caller")])?.ok()?;
        wait_for("the network to be free", patiently(), || {
            let answer = node.api("DELETE", &format!("/networks/{name}"), "")?;
            ensure!(answer.status == 204, "{}", answer.body);
            Ok(())
        })
    }
}
