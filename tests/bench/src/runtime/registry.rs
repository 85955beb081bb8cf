//! Debian's docker-registry on a cluster's outside host, with the image.

use super::image;
use crate::control;
use anyhow::ensure;
use shoal_tests::{Cluster, Host, Outcome, Segment, address, patiently, start_logging, wait_for};
use std::{fs, path::PathBuf};

const PORT: u16 = 5000;

/// A registry without TLS.
pub(super) struct Registry {
    /// `HOST:PORT`.
    pub(super) address: String,
    /// Reference of the image in the registry.
    pub(super) image: String,
    log: PathBuf,
}

impl Registry {
    pub(super) fn start(cluster: &Cluster) -> anyhow::Result<Registry> {
        Registry::with_image(cluster, &image::archive()?)
    }

    /// The same with another image, in the format of `docker save`.
    pub(super) fn with_image(cluster: &Cluster, saved: &[u8]) -> anyhow::Result<Registry> {
        let host = address(Segment::Clients, 0).0;
        let path_of = |name: &str| cluster.directory().join(format!("registry.{name}"));
        let (config, log) = (path_of("yml"), path_of("log"));
        let text = format!(
            "version: 0.1\nstorage: {{ filesystem: {{ rootdirectory: {} }} }}\n\
             http: {{ addr: '0.0.0.0:{PORT}' }}\n",
            path_of("data").display()
        );
        fs::write(&config, text)?;
        let program = control::directory()?.join("usr/bin/docker-registry");
        let mut command = cluster.client(0).command(program);
        start_logging(command.arg("serve").arg(config), &log)?;
        let address = format!("{host}:{PORT}");
        wait_for("the registry", patiently(), || {
            let answer = cluster.client(0).http_get(&format!("http://{address}/v2/"))?;
            ensure!(answer.status == 200, "it answers {}", answer.status);
            Ok(())
        })?;
        let registry = Registry { image: format!("{address}/{}", image::NAME), address, log };
        let archive = path_of("tar");
        fs::write(&archive, saved)?;
        let mut skopeo = cluster.client(0).command("skopeo");
        skopeo.args(["--insecure-policy", "copy", "--quiet", "--dest-tls-verify=false"]);
        skopeo.arg(format!("docker-archive:{}", archive.display()));
        Outcome::of(skopeo.arg(format!("docker://{}", registry.image)))?.ok()?;
        fs::remove_file(archive)?;
        Ok(registry)
    }

    pub(super) fn host(&self) -> &str {
        self.address.split(':').next().unwrap_or_default()
    }

    /// Configures the daemons to pull from this registry.
    pub(super) fn allow(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let host = self.host();
        for node in cluster.nodes() {
            node.restart_daemon_with(&["--insecure-registry", &self.address, "--no-proxy", host])?;
        }
        Ok(())
    }

    /// Gives a host an uplink of this speed, as a site has to the registries outside.
    pub(super) fn slow_down(host: &Host, mbit: u32) -> anyhow::Result<()> {
        let rate = format!("{mbit}mbit");
        let queue = ["tc", "qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", &rate];
        // A token bucket sends at the full rate only if it holds what comes between two ticks.
        let sizes = ["burst", "1mb", "latency", "50ms"];
        host.run(&[&queue[..], &sizes].concat())?.ok()?;
        Ok(())
    }

    /// Returns the number of blob bytes that the registry has sent.
    pub(super) fn given(&self) -> anyhow::Result<u64> {
        let log = fs::read_to_string(&self.log)?;
        // "GET /v2/NAME/blobs/sha256:DIGEST HTTP/1.1" STATUS BYTES
        let bytes = |line: &str| {
            let (_, rest) = line.split_once("\"GET /v2/")?;
            let (path, rest) = rest.split_once("\" ")?;
            path.contains("/blobs/sha256:").then(|| rest.split(' ').nth(1)?.parse::<u64>().ok())?
        };
        Ok(log.lines().filter_map(bytes).sum())
    }
}
