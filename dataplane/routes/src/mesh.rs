//! What a node's proxy for requests between services is given.
use crate::ServiceTasks;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The services with HTTP ports on the networks of a node's containers, and their canaries, by their ids.
pub type Mesh = BTreeMap<String, MeshService>;

/// One of them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshService {
    /// Its name.
    pub name: String,
    /// Its labels `shoal.http.ports`, `retries`, `retry-on`, `timeout` and `max-requests`, as they were accepted.
    pub labels: BTreeMap<String, String>,
    /// Its VIPs with each of its HTTP ports. A canary may have none.
    pub destinations: Vec<Destination>,
    /// Its tasks on each network, in each family of addresses, by [`Destination::tasks`].
    pub tasks: BTreeMap<String, ServiceTasks>,
    /// Ids of the tasks that alone get requests while one of them can be used: the local or near ones.
    pub preferred: Vec<String>,
    /// Whether all requests of a caller go to one task: `shoal.lb.affinity`.
    pub has_affinity: bool,
    /// The services that get a share of its requests.
    pub canaries: Vec<Share>,
    /// What its policy allows. `None`: everything.
    pub access: Option<Vec<Access>>,
}

/// A VIP and a port whose connections go to the proxy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Destination {
    /// The connections arrive at the [`local_address`] of this number.
    pub number: u32,
    /// The VIP.
    pub vip: IpAddr,
    /// The port, of the VIP and of the tasks.
    pub port: u16,
    /// The key in [`MeshService::tasks`], also in those of its canaries.
    pub tasks: String,
}

/// A canary's share of another service's requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Share {
    /// Id of the canary.
    pub service: String,
    /// Per cent.
    pub weight: u8,
    /// It also gets all requests that have a header of this name, in lower case, with this value.
    pub header: Option<(String, String)>,
}

/// Requests that a policy allows.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Access {
    /// Id of the caller's service.
    pub from: String,
    /// `None`: at every port.
    pub port: Option<u16>,
    /// In upper case. Empty: all.
    pub methods: Vec<String>,
    /// Whole segments with which the path begins. Empty: all paths.
    pub prefixes: Vec<String>,
}

/// A container of this node whose requests the proxy balances.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Caller {
    /// Id of its task or container.
    pub id: String,
    /// Id of its service. A single container has one of its own.
    pub service: String,
    /// Name of its service, or of the single container.
    pub name: String,
}

/// The numbers of destinations are below this.
pub const DESTINATION_NUMBERS: u32 = 1 << 16;
/// The first of the addresses that stand for destinations in a caller's namespace.
const FIRST_V4: Ipv4Addr = Ipv4Addr::new(127, 83, 0, 0);
const FIRST_V6: Ipv6Addr = Ipv6Addr::new(0xfd73, 0x686f, 0x616c, 0x81, 0, 0, 0, 0);

/// The address that a caller's socket is connected to in place of a VIP of this family.
pub fn local_address(number: u32, is_v6: bool) -> IpAddr {
    match is_v6 {
        true => Ipv6Addr::from_bits(FIRST_V6.to_bits() + u128::from(number)).into(),
        false => Ipv4Addr::from_bits(FIRST_V4.to_bits() + number).into(),
    }
}

/// The number that the local address of an accepted connection stands for.
pub fn destination_number(address: IpAddr) -> Option<u32> {
    let number = match address.to_canonical() {
        IpAddr::V4(v4) => v4.to_bits().checked_sub(FIRST_V4.to_bits())?,
        IpAddr::V6(v6) => v6.to_bits().checked_sub(FIRST_V6.to_bits())?.try_into().ok()?,
    };
    (number < DESTINATION_NUMBERS).then_some(number)
}
