//! Pebble, an ACME server for tests, and its name server, on the cluster's wire.

use serde_json::json;
use shoal_tests::{Cluster, Outcome, patiently, wait_for};
use std::{
    fs,
    net::IpAddr,
    path::PathBuf,
    process::{Child, Stdio},
};

/// The wire's address among the nodes.
const WIRE: &str = "192.0.2.254";
pub(super) const DIRECTORY: &str = "https://192.0.2.254:14000/dir";

/// Dropping the value ends both programs.
pub(super) struct Pebble {
    children: Vec<Child>,
    log: PathBuf,
    /// The certificate of its directory.
    pub(super) own: PathBuf,
    /// The root of those that it issues.
    pub(super) root: PathBuf,
}

impl Pebble {
    /// All names lead to `target`, for Pebble and for the nodes.
    pub(super) fn start(cluster: &Cluster, target: IpAddr) -> Pebble {
        let file = |name: &str| cluster.directory().join(format!("pebble-{name}"));
        let (own, key, log, wire) = (file("own.pem"), file("key.pem"), file("log"), cluster.wire());
        let request = format!(
            "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=pebble \
             -addext subjectAltName=IP:{WIRE} -addext basicConstraints=CA:FALSE"
        );
        let mut openssl = wire.command("openssl");
        openssl.args(request.split(' ')).arg("-out").arg(&own).arg("-keyout").arg(&key);
        Outcome::of(&mut openssl).unwrap().ok().unwrap();
        let settings = json!({ "pebble": {
            "listenAddress": format!("{WIRE}:14000"),
            "managementListenAddress": format!("{WIRE}:15000"),
            "certificate": own,
            "privateKey": key,
            "httpPort": 80,
            "tlsPort": 443,
        }});
        fs::write(file("settings.json"), settings.to_string()).unwrap();

        let mut names = wire.command("pebble-challtestsrv");
        names.args([format!("-defaultIPv4={target}"), format!("-dns01={WIRE}:53")]);
        names.args(["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]);
        names.arg(format!("-management={WIRE}:8055")).stdout(Stdio::null());
        let mut server = wire.command("pebble");
        server.arg("-config").arg(file("settings.json")).arg(format!("-dnsserver={WIRE}:53"));
        server.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
        server.stdout(fs::File::create(&log).unwrap());
        let children = vec![names.spawn().unwrap(), server.spawn().unwrap()];
        let pebble = Pebble { children, log, own, root: file("root.pem") };
        wait_for("Pebble", patiently(), || {
            let mut curl = wire.command("curl");
            curl.args(["-q", "-sS", "--fail", "--noproxy", "*", "--max-time", "5", "--cacert"]);
            curl.arg(&pebble.own).arg("-o").arg(&pebble.root);
            Outcome::of(curl.arg(format!("https://{WIRE}:15000/roots/0")))?.ok()
        })
        .unwrap();
        for node in cluster.nodes() {
            node.set_resolver(WIRE.parse().unwrap()).unwrap();
        }
        pebble
    }

    /// The flags of `shoal http enable` for it.
    pub(super) fn flags(&self) -> String {
        format!("--ca {DIRECTORY} --ca-root {}", self.own.display())
    }

    /// Lines of its log that have this text.
    pub(super) fn count(&self, text: &str) -> usize {
        fs::read_to_string(&self.log).unwrap().matches(text).count()
    }

    pub(super) fn orders(&self) -> usize {
        self.count("Added order ")
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Best effort: the cluster's guardian ends remaining processes.
            child.kill().ok();
            child.wait().ok();
        }
    }
}
