//! Encoding of rows.
//!
//! Rows that many nodes get are Protocol Buffers: they have half the size of JSON, and older and
//! newer versions can read them. The others are rare and large anyway, and are JSON.
//!
//! A row is encoded as a message [`WireRows`] with one element. Protocol Buffers merge concatenated
//! messages, so the encodings of several rows in sequence are one valid message. The manager can
//! concatenate them once for many nodes.
use super::{MemberRow, PeerRow, Row, ServiceRow};
use crate::{objects::NetAddresses, task::PublishedPort};
use prost::{
    Message as _, Oneof,
    encoding::{WireType, decode_key, decode_varint},
};
use std::{
    collections::BTreeMap,
    net::{AddrParseError, Ipv4Addr, Ipv6Addr},
    num::TryFromIntError,
};
use zeroize::{Zeroize as _, Zeroizing};

/// Why a row from another node cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum UnreadableRow {
    /// It is no valid message.
    #[error("a row of an assignment is malformed")]
    Message(#[from] prost::DecodeError),
    /// It is truncated.
    #[error("a row of an assignment is incomplete")]
    Length,
    /// Its kind is missing or unknown to this version.
    #[error("a row of an assignment is of an unknown kind: is the manager of a later version?")]
    Kind,
    /// A number is out of range.
    #[error("a number in a row of an assignment is out of range")]
    Number(#[from] TryFromIntError),
    /// An endpoint is invalid.
    #[error("an endpoint in a row of an assignment is not an address with a port")]
    Endpoint(#[from] AddrParseError),
    /// An IPv6 address does not have 16 bytes.
    #[error("an IPv6 address in a row of an assignment has {0} bytes")]
    Address(usize),
    /// The addresses are missing.
    #[error("a row of a task on a network has no addresses")]
    NoAddresses,
    /// The JSON of a row is invalid.
    #[error("a row of an assignment is not understood")]
    Json(#[from] serde_json::Error),
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireRows {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<WireRow>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireRow {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    /// JSON of a [`Row`].
    #[prost(bytes, tag = "1")]
    Other(Vec<u8>),
    #[prost(message, tag = "2")]
    Peer(Peer),
    #[prost(message, tag = "3")]
    Service(Service),
    #[prost(message, tag = "4")]
    Member(Member),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Peer {
    #[prost(string, tag = "1")]
    network_id: String,
    #[prost(string, tag = "2")]
    node_id: String,
    #[prost(string, tag = "3")]
    hostname: String,
    #[prost(string, tag = "4")]
    public_key: String,
    #[prost(string, tag = "5")]
    endpoint: String,
    #[prost(fixed32, tag = "6")]
    overlay: u32,
    #[prost(bool, tag = "7")]
    accepts_aes: bool,
    #[prost(string, optional, tag = "8")]
    drain_addr: Option<String>,
    #[prost(string, repeated, tag = "9")]
    other_endpoints: Vec<String>,
    #[prost(uint32, optional, tag = "10")]
    control_port: Option<u32>,
    #[prost(bool, tag = "11")]
    no_relay: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Service {
    #[prost(string, tag = "1")]
    network_id: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(message, repeated, tag = "4")]
    ports: Vec<Port>,
    #[prost(message, optional, tag = "5")]
    vip: Option<Addresses>,
    #[prost(btree_map = "string, string", tag = "6")]
    options: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Port {
    #[prost(uint32, tag = "1")]
    protocol: u32,
    #[prost(uint32, tag = "2")]
    published: u32,
    #[prost(uint32, tag = "3")]
    target: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Member {
    #[prost(string, tag = "1")]
    service_id: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(uint64, tag = "4")]
    slot: u64,
    #[prost(string, tag = "5")]
    node_id: String,
    #[prost(bool, tag = "6")]
    serving: bool,
    #[prost(message, optional, tag = "7")]
    at: Option<Addresses>,
    #[prost(bool, tag = "8")]
    ended: bool,
    #[prost(string, repeated, tag = "9")]
    host_names: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Addresses {
    #[prost(string, tag = "1")]
    network_id: String,
    #[prost(fixed32, tag = "2")]
    v4: u32,
    #[prost(bytes = "vec", optional, tag = "3")]
    v6: Option<Vec<u8>>,
    #[prost(string, repeated, tag = "4")]
    aliases: Vec<String>,
}

impl Row {
    /// Encodes the row. Equal rows have equal bytes.
    ///
    /// # Panics
    ///
    /// Never: a row has text keys and plain values only.
    pub fn write(&self) -> Vec<u8> {
        let kind = match self {
            Row::Peer(row) => Kind::Peer(row.into()),
            Row::Service(row) => Kind::Service(row.into()),
            Row::Member(row) => Kind::Member(row.into()),
            Row::Node { .. } | Row::Network(_) | Row::Task(_) | Row::Dependency(_) => Kind::Other(
                serde_json::to_vec(self).expect("a row has text keys and plain values only"),
            ),
        };
        let mut encoded = WireRows { rows: vec![WireRow { kind: Some(kind) }] };
        let bytes = encoded.encode_to_vec();
        for row in &mut encoded.rows {
            if let Some(Kind::Other(json)) = &mut row.kind {
                json.zeroize(); // may be a secret
            }
        }
        bytes
    }

    /// Decodes one row or several in sequence.
    ///
    /// # Errors
    ///
    /// If one is invalid.
    pub fn read_all(encoded: &[u8]) -> impl Iterator<Item = Result<Row, UnreadableRow>> {
        Row::split(encoded).map(|row| Row::read(row?))
    }

    /// Splits the encoding of several rows into single ones.
    ///
    /// # Errors
    ///
    /// If one is invalid; nothing follows it.
    pub fn split(mut encoded: &[u8]) -> impl Iterator<Item = Result<&[u8], UnreadableRow>> {
        std::iter::from_fn(move || {
            let all = std::mem::take(&mut encoded);
            if all.is_empty() {
                return None;
            }
            let length = length_of_first(all);
            Some(length.map(|length| {
                let (first, rest) = all.split_at(length);
                encoded = rest;
                first
            }))
        })
    }

    /// Decodes one row.
    ///
    /// # Errors
    ///
    /// If it is invalid.
    pub fn read(bytes: &[u8]) -> Result<Row, UnreadableRow> {
        let row = WireRows::decode(bytes)?.rows.pop().ok_or(UnreadableRow::Kind)?;
        Ok(match row.kind.ok_or(UnreadableRow::Kind)? {
            Kind::Other(json) => serde_json::from_slice(&Zeroizing::new(json))?,
            Kind::Peer(row) => Row::Peer(row.try_into()?),
            Kind::Service(row) => Row::Service(row.try_into()?),
            Kind::Member(row) => Row::Member(row.try_into()?),
        })
    }
}

/// Length of the first row with its tag and length field, bytes.
fn length_of_first(encoded: &[u8]) -> Result<usize, UnreadableRow> {
    let mut rest = encoded;
    let (tag, kind) = decode_key(&mut rest)?;
    if (tag, kind) != (1, WireType::LengthDelimited) {
        return Err(UnreadableRow::Kind);
    }
    let row = decode_varint(&mut rest)?;
    let before = encoded.len() - rest.len();
    let row = usize::try_from(row).ok().filter(|row| *row <= rest.len());
    Ok(before + row.ok_or(UnreadableRow::Length)?)
}

impl From<&PeerRow> for Peer {
    fn from(row: &PeerRow) -> Peer {
        Peer {
            network_id: row.network_id.clone(),
            node_id: row.node_id.clone(),
            hostname: row.hostname.clone(),
            public_key: row.public_key.clone(),
            endpoint: row.endpoint.to_string(),
            overlay: row.overlay.into(),
            drain_addr: row.drain_addr.map(|addr| addr.to_string()),
            other_endpoints: row.other_endpoints.iter().map(ToString::to_string).collect(),
            control_port: row.control_port.map(u32::from),
            no_relay: row.no_relay,
            accepts_aes: row.accepts_aes,
        }
    }
}

impl TryFrom<Peer> for PeerRow {
    type Error = UnreadableRow;

    fn try_from(row: Peer) -> Result<PeerRow, UnreadableRow> {
        let other_endpoints = row.other_endpoints.iter().map(|endpoint| endpoint.parse());
        Ok(PeerRow {
            endpoint: row.endpoint.parse()?,
            overlay: Ipv4Addr::from(row.overlay),
            drain_addr: row.drain_addr.map(|addr| addr.parse()).transpose()?,
            other_endpoints: other_endpoints.collect::<Result<_, _>>()?,
            control_port: row.control_port.map(u16::try_from).transpose()?,
            no_relay: row.no_relay,
            accepts_aes: row.accepts_aes,
            network_id: row.network_id,
            node_id: row.node_id,
            hostname: row.hostname,
            public_key: row.public_key,
        })
    }
}

impl From<&ServiceRow> for Service {
    fn from(row: &ServiceRow) -> Service {
        let port = |port: &PublishedPort| Port {
            protocol: port.protocol.into(),
            published: port.published.into(),
            target: port.target.into(),
        };
        Service {
            network_id: row.network_id.clone(),
            id: row.id.clone(),
            name: row.name.clone(),
            ports: row.ports.iter().map(port).collect(),
            vip: row.vip.as_ref().map(Addresses::from),
            options: row.options.clone(),
        }
    }
}

impl TryFrom<Service> for ServiceRow {
    type Error = UnreadableRow;

    fn try_from(row: Service) -> Result<ServiceRow, UnreadableRow> {
        let port = |port: Port| -> Result<PublishedPort, UnreadableRow> {
            Ok(PublishedPort {
                protocol: port.protocol.try_into()?,
                published: port.published.try_into()?,
                target: port.target.try_into()?,
            })
        };
        Ok(ServiceRow {
            ports: row.ports.into_iter().map(port).collect::<Result<_, _>>()?,
            vip: row.vip.map(NetAddresses::try_from).transpose()?,
            network_id: row.network_id,
            id: row.id,
            name: row.name,
            options: row.options,
        })
    }
}

impl From<&MemberRow> for Member {
    fn from(row: &MemberRow) -> Member {
        Member {
            service_id: row.service_id.clone(),
            id: row.id.clone(),
            name: row.name.clone(),
            host_names: row.host_names.clone(),
            slot: row.slot,
            node_id: row.node_id.clone(),
            serving: row.serving,
            ended: row.ended,
            at: Some((&row.at).into()),
        }
    }
}

impl TryFrom<Member> for MemberRow {
    type Error = UnreadableRow;

    fn try_from(row: Member) -> Result<MemberRow, UnreadableRow> {
        Ok(MemberRow {
            at: row.at.ok_or(UnreadableRow::NoAddresses)?.try_into()?,
            service_id: row.service_id,
            id: row.id,
            name: row.name,
            host_names: row.host_names,
            slot: row.slot,
            node_id: row.node_id,
            serving: row.serving,
            ended: row.ended,
        })
    }
}

impl From<&NetAddresses> for Addresses {
    fn from(at: &NetAddresses) -> Addresses {
        Addresses {
            network_id: at.network_id.clone(),
            v4: at.v4.into(),
            v6: at.v6.map(|v6| v6.octets().to_vec()),
            aliases: at.aliases.clone(),
        }
    }
}

impl TryFrom<Addresses> for NetAddresses {
    type Error = UnreadableRow;

    fn try_from(at: Addresses) -> Result<NetAddresses, UnreadableRow> {
        let v6 = |bytes: Vec<u8>| -> Result<Ipv6Addr, UnreadableRow> {
            let octets: [u8; 16] =
                bytes.as_slice().try_into().map_err(|_| UnreadableRow::Address(bytes.len()))?;
            Ok(octets.into())
        };
        Ok(NetAddresses {
            v4: at.v4.into(),
            v6: at.v6.map(v6).transpose()?,
            network_id: at.network_id,
            aliases: at.aliases,
        })
    }
}

#[cfg(test)]
mod tests;
