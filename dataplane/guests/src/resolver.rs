//! Makes the guest's machine ask the network's name server.
use anyhow::{Context as _, Result, ensure};
use std::{fs, net::Ipv4Addr, process::Command};

const FILE: &str = "/etc/resolv.conf";
/// The address of systemd-resolved.
const STUB: &str = "127.0.0.53";

/// The setting, which ends with this value and the device.
pub(crate) struct Resolver {
    /// What ends its lines in the file. C libraries read only the first word after `nameserver`.
    mark: String,
}

impl Resolver {
    /// `dns` has addresses and search domains, as in wg-quick's files.
    pub(crate) fn set(device: &str, dns: &[String]) -> Result<Resolver> {
        let (servers, domains): (Vec<_>, Vec<_>) =
            dns.iter().partition(|one| one.parse::<Ipv4Addr>().is_ok());
        let resolver = Resolver { mark: format!(" # {device}") };
        if fs::read_to_string(FILE)
            .unwrap_or_default()
            .lines()
            .any(|line| line.split_whitespace().eq(["nameserver", STUB]))
        {
            for (verb, values) in [("dns", servers), ("domain", domains)] {
                let done =
                    Command::new("resolvectl").args([verb, "--", device]).args(values).output();
                let done = done.context("cannot run resolvectl")?;
                ensure!(
                    done.status.success(),
                    "resolvectl: {}",
                    String::from_utf8_lossy(&done.stderr).trim()
                );
            }
        } else {
            resolver.put_first(&servers).with_context(|| format!("cannot change {FILE}"))?;
        }
        Ok(resolver)
    }

    /// The machine's own servers stay behind these, and answer if a killed program has left its lines.
    fn put_first(&self, servers: &[&String]) -> std::io::Result<()> {
        let before = fs::read_to_string(FILE)?;
        let mut text = String::from_iter(
            servers.iter().map(|server| format!("nameserver {server}{}\n", self.mark)),
        );
        text.extend(
            before.split_inclusive('\n').filter(|line| !line.trim_end().ends_with(&self.mark)),
        );
        // In place, as the file is often a link or a mount.
        if text == before { Ok(()) } else { fs::write(FILE, text) }
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        // The next connection removes what is left.
        let _ = self.put_first(&[]);
    }
}
