//! The addresses and ports that joining hosts will use.
use super::{
    facts::{Address, Facts},
    firewall::Port,
    text,
};
use crate::{Problem, SetupError};
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};

const DEFAULT_CONTROL_PORT: u16 = 2377;
const DEFAULT_DATA_PORT: u16 = 51_820;
/// Name prefixes of interfaces that lead to containers and virtual machines, not to other hosts.
const INTERNAL: [&str; 5] = ["docker", "br-", "veth", "virbr", "shoal"];

/// The value of a flag such as `--advertise-addr`: `IP|INTERFACE[:PORT]`.
#[derive(Debug, Default)]
struct AddressFlag {
    ip: Option<IpAddr>,
    interface: Option<String>,
    port: Option<u16>,
}

impl AddressFlag {
    fn parse(value: &str) -> AddressFlag {
        let mut flag = AddressFlag::default();
        if let Ok(address) = value.parse::<SocketAddr>() {
            flag.ip = Some(address.ip());
            flag.port = Some(address.port());
        } else if let Ok(ip) = value.trim_matches(['[', ']']).parse::<IpAddr>() {
            flag.ip = Some(ip);
        } else {
            let (name, port) = value.split_once(':').unwrap_or((value, ""));
            flag.port = port.parse().ok();
            if !name.is_empty() {
                flag.interface = Some(name.to_owned());
            }
        }
        flag
    }
}

#[derive(Debug)]
pub(crate) struct Network {
    advertise: AddressFlag,
    listen: AddressFlag,
    data_path: AddressFlag,
}

impl Network {
    /// Reads the address fields of a request that `hosts` hosts share.
    pub(crate) fn new(request: &Value, hosts: usize) -> Result<Network, SetupError> {
        let flag = |pointer: &str| {
            let value = text(request, pointer);
            let flag = AddressFlag::parse(value);
            if hosts > 1 && flag.ip.is_some_and(|ip| !ip.is_unspecified()) {
                return Err(SetupError::SharedAddress(value.to_owned()));
            }
            Ok(flag)
        };
        Ok(Network {
            advertise: flag("/AdvertiseAddr")?,
            listen: flag("/ListenAddr")?,
            data_path: flag("/DataPathAddr")?,
        })
    }

    fn control_port(&self) -> u16 {
        self.listen.port.unwrap_or(DEFAULT_CONTROL_PORT)
    }

    /// The ports that every node needs. `swarm` is the cluster, or the request that creates it.
    pub(crate) fn ports(&self, swarm: &Value) -> [Port; 2] {
        let data_port = match swarm["DataPathPort"].as_u64().map(u16::try_from) {
            Some(Ok(port)) if port != 0 => port,
            _ => DEFAULT_DATA_PORT,
        };
        [
            Port { number: self.control_port(), protocol: "tcp" },
            Port { number: data_port, protocol: "udp" },
        ]
    }

    pub(crate) fn check_interfaces(&self, host: &Facts) -> Result<(), Problem> {
        // Without iproute2 the addresses are unknown, and the daemon checks them later.
        if host.addresses.is_empty() {
            return Ok(());
        }
        for flag in [&self.advertise, &self.listen, &self.data_path] {
            if let Some(name) = &flag.interface
                && !host.addresses.iter().any(|address| address.interface == *name)
            {
                return Err(Problem::NoInterface(name.clone()));
            }
        }
        Ok(())
    }

    /// Checks that each interface in a flag stands for one address.
    pub(crate) fn check_named_addresses(&self, host: &Facts) -> Result<(), Problem> {
        for flag in [&self.advertise, &self.listen, &self.data_path] {
            let Some(name) = &flag.interface else { continue };
            check_single(host.addresses.iter().filter(|it| it.interface == *name).collect())?;
        }
        Ok(())
    }

    /// Checks that the first node's daemon can choose an address. The other nodes use their
    /// route to a manager.
    pub(crate) fn check_default_address(&self, host: &Facts) -> Result<(), Problem> {
        let is_set = |flag: &AddressFlag| {
            flag.interface.is_some() || flag.ip.is_some_and(|ip| !ip.is_unspecified())
        };
        if is_set(&self.advertise) || is_set(&self.listen) {
            return Ok(());
        }
        let usable =
            host.addresses.iter().filter(|it| it.is_up && !it.interface.starts_with("shoal"));
        check_single(usable.collect())
    }

    /// The addresses that the host's daemon may choose to advertise.
    pub(crate) fn candidates(&self, host: &Facts) -> Vec<SocketAddr> {
        let port = self.advertise.port.unwrap_or(self.control_port());
        let usable = host.addresses.iter().filter(|address| match &self.advertise.interface {
            Some(name) => address.interface == *name,
            None => !INTERNAL.iter().any(|prefix| address.interface.starts_with(*prefix)),
        });
        usable.map(|address| SocketAddr::new(address.ip, port)).collect()
    }
}

/// Like the daemon, prefers physical interfaces and then IPv4, and fails on a tie.
fn check_single(mut addresses: Vec<&Address>) -> Result<(), Problem> {
    if addresses.iter().any(|it| it.is_physical) {
        addresses.retain(|it| it.is_physical);
    }
    if addresses.iter().any(|it| it.ip.is_ipv4()) {
        addresses.retain(|it| it.ip.is_ipv4());
    }
    let tied: Vec<String> =
        addresses.iter().map(|it| format!("{} on {}", it.ip, it.interface)).collect();
    if tied.len() > 1 { Err(Problem::AmbiguousAddress(tied.join(", "))) } else { Ok(()) }
}
