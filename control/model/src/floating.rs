//! Floating addresses: one node holds each, and another one takes it over.
use crate::RecordKind;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr};

/// The addresses, by their text.
pub const ADDRESSES: RecordKind<Floating> = RecordKind::new("floating-addresses");

/// The address of an Ethernet interface.
pub type Mac = [u8; 6];

/// A floating address.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Floating {
    /// The address.
    pub address: IpAddr,
    /// Only nodes with this label hold it: `KEY` or `KEY=VALUE`.
    pub node_label: Option<String>,
    /// Whether the holder's command moves it, instead of ARP or neighbour discovery.
    pub cloud: bool,
    /// Id of the node that is to hold it.
    pub holder: Option<String>,
    /// The interfaces of its last holders. Any other that answers for it is a stranger's.
    pub macs: Vec<Mac>,
}

/// What the leader tells a node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressOrders {
    /// The addresses that it is to hold.
    pub hold: Vec<Floating>,
    /// Those for which it is a candidate.
    pub consider: Vec<Floating>,
}

/// A node's response.
pub type AddressReport = BTreeMap<IpAddr, Fitness>;

/// Whether a node can hold an address.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Fitness {
    /// It could, on this interface.
    Ready(Mac),
    /// It does.
    Holds,
    /// Another host answers for it with this interface.
    Taken(Mac),
    /// It cannot, for this reason.
    Unfit(String),
}

/// A user's call. The response is the JSON of all [`AddressStatus`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressCall {
    /// Changes nothing.
    List,
    /// Adds an address, or changes its settings.
    Create(Floating),
    /// Removes one.
    Remove(IpAddr),
}

/// A floating address, as the API shows it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AddressStatus {
    /// The address.
    pub address: IpAddr,
    /// As in [`Floating`].
    pub node_label: Option<String>,
    /// As in [`Floating`].
    pub cloud: bool,
    /// Host name of the node that has confirmed that it holds it.
    pub node: Option<String>,
    /// Host names of nodes that are ready to take it over.
    pub candidates: Vec<String>,
    /// Why no node holds it.
    pub error: String,
}
