//! A node's API over TLS, set up by the commands of the manual.

use crate::Node;
use anyhow::Context as _;

const PAGE: &str = include_str!("../../docs/operate/access.md");

impl Node {
    /// Restarts the daemon with a TLS port and these further arguments. The directory `tls` in the
    /// node's shell then has an admin's certificate, and `ca` only the CA's.
    pub fn serve_tls(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let commands = PAGE.split("```").find(|block| block.contains("openssl req"));
        let commands = commands.context("the manual makes no certificates")?;
        let commands = commands.replace("192.0.2.11", &self.addr().to_string());
        self.shell(&format!("mkdir tls ca; cd tls; {commands}\ncp ca.pem ../ca"))?.ok()?;
        let files =
            [("cacert", "ca"), ("cert", "server"), ("key", "server-key")].map(|(flag, name)| {
                format!("--tls{flag}={}/tls/{name}.pem", self.data_root().display())
            });
        let tls = ["--host=tcp://0.0.0.0", "--tlsverify", &files[0], &files[1], &files[2]];
        self.restart_daemon_with(&[&tls, arguments].concat())
    }
}
