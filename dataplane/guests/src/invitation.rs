//! A guest's file, in the format of wg-quick(8).
use crate::{Key, MTU};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use ipnetwork::Ipv4Network;
use std::{collections::BTreeMap, fmt::Display, net::Ipv4Addr, str::FromStr};
use zeroize::Zeroizing;

/// Keeps the mapping of a NAT, so that services can reach the guest, seconds.
const KEEPALIVE: u16 = 25;
/// Begins a line that other clients take for a comment.
const OWN_LINE: &str = "#shoal:";

/// All that a guest needs.
#[derive(Clone, PartialEq, Eq)]
pub struct Invitation {
    pub(crate) private_key: Key,
    pub(crate) address: Ipv4Addr,
    /// Addresses of name servers, and search domains.
    pub(crate) dns: Vec<String>,
    pub(crate) mtu: u32,
    pub(crate) peer: Key,
    pub(crate) endpoint: String,
    pub(crate) subnets: Vec<Ipv4Network>,
    pub(crate) keepalive: u16,
}

impl Invitation {
    /// `address` has the network's prefix. `endpoint` is `HOST:PORT` of the node with the key `peer`.
    pub fn new(
        private_key: Key,
        address: Ipv4Network,
        dns: Vec<String>,
        peer: Key,
        endpoint: String,
    ) -> Invitation {
        let subnets = Vec::from_iter(Ipv4Network::new(address.network(), address.prefix()));
        let (address, mtu, keepalive) = (address.ip(), MTU, KEEPALIVE);
        Invitation { private_key, address, dns, mtu, peer, endpoint, subnets, keepalive }
    }

    /// The file. The name server of an internal network is hidden from other clients: they would ask
    /// it for all names.
    pub fn text(&self, is_internal: bool) -> Zeroizing<String> {
        let hidden = if is_internal { OWN_LINE } else { "" };
        let Invitation { address, mtu, endpoint, keepalive, .. } = self;
        let subnets = Vec::from_iter(self.subnets.iter().map(Ipv4Network::to_string)).join(", ");
        Zeroizing::new(format!(
            "[Interface]\nPrivateKey = {}\nAddress = {address}/32\n{hidden}DNS = {}\nMTU = {mtu}\n\n\
             [Peer]\nPublicKey = {}\nEndpoint = {endpoint}\nAllowedIPs = {subnets}\n\
             PersistentKeepalive = {keepalive}\n",
            *self.private_key.text(),
            self.dns.join(", "),
            *self.peer.text(),
        ))
    }
}

/// Errors name the setting, never its value.
impl FromStr for Invitation {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Invitation> {
        let mut settings = Settings::read(text)?;
        let invitation = Invitation {
            private_key: settings.one("PrivateKey", None)?,
            address: settings.one::<Ipv4Network>("Address", None)?.ip(),
            dns: settings.all("DNS")?,
            mtu: settings.one("MTU", Some(MTU))?,
            peer: settings.one("PublicKey", None)?,
            endpoint: settings.one("Endpoint", None)?,
            subnets: settings.all("AllowedIPs")?,
            keepalive: settings.one("PersistentKeepalive", Some(0))?,
        };
        ensure!(!invitation.subnets.is_empty(), "AllowedIPs is missing");
        match settings.0.keys().next() {
            Some(other) => bail!("the setting {other:.20} is not supported here: use wg-quick"),
            None => Ok(invitation),
        }
    }
}

/// Values by their key in lower case. No key is in both sections.
struct Settings<'a>(BTreeMap<String, Vec<&'a str>>);

impl Settings<'_> {
    fn read(text: &str) -> Result<Settings<'_>> {
        let mut all: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for line in text.trim_start_matches('\u{feff}').split(['\n', '\r']) {
            let line = line.trim_start().strip_prefix(OWN_LINE).unwrap_or(line);
            let line = line.split('#').next().unwrap_or_default().trim();
            if !line.is_empty() && !line.starts_with('[') {
                let (key, values) = line.split_once('=').context("a line is not KEY = VALUE")?;
                let values = values.split(',').map(|value| value.trim().trim_matches(['"', '\'']));
                all.entry(key.trim().to_lowercase())
                    .or_default()
                    .extend(values.filter(|v| !v.is_empty()));
            }
        }
        Ok(Settings(all))
    }

    fn all<T: FromStr<Err: Display>>(&mut self, key: &str) -> Result<Vec<T>> {
        let values = self.0.remove(&key.to_lowercase()).into_iter().flatten();
        values.map(|value| value.parse().map_err(|error| anyhow!("{key}: {error}"))).collect()
    }

    fn one<T: FromStr<Err: Display>>(&mut self, key: &str, default: Option<T>) -> Result<T> {
        let mut all = self.all(key)?;
        ensure!(all.len() < 2, "{key} has several values");
        all.pop().or(default).with_context(|| format!("{key} is missing"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, test_runner::RngSeed};

    fn sample() -> Invitation {
        let (address, dns) = ("10.0.1.7/24".parse().unwrap(), vec!["10.0.1.1".to_owned()]);
        Invitation::new(Key::random(), address, dns, Key::random(), "[fd00::1]:4790".to_owned())
    }

    #[test]
    fn a_file_is_read_as_editors_save_it_and_runs_no_commands() {
        let (invitation, read) = (sample(), str::parse::<Invitation>);
        let text = invitation.text(false);
        let saved =
            format!("\u{feff}{}", text.replace('\n', " # remark\r\n").replace("MTU = ", "mtu="));
        assert!(read(&saved).unwrap() == invitation);
        let refusal = read(&format!("{}PostUp = reboot", *text)).err().unwrap().to_string();
        assert!(refusal.contains("postup is not supported"), "{refusal}");
    }

    #[test]
    fn only_this_client_reads_the_name_server_of_an_internal_network() {
        let invitation = sample();
        let text = invitation.text(true);
        assert!(!text.contains("\nDNS") && text.parse::<Invitation>().unwrap() == invitation);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_refusal_of_a_damaged_file_shows_the_private_key(at in 0..200_usize, noise in "[=,#\n\\[a-z0-9é ]{1,4}") {
            let invitation = sample();
            let mut text = invitation.text(false);
            text.insert_str(at, &noise);
            let refusal = text.parse::<Invitation>().err().map(|error| format!("{error:#}").to_lowercase());
            prop_assert!(!refusal.unwrap_or_default().contains(&invitation.private_key.text()[..30].to_lowercase()));
        }
    }
}
