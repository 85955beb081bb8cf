//! Finds ids with equal hashes and addresses with several owners. Pure.
use crate::{LbTable, TableError};
use shoal_maps::id;
use std::{
    borrow::Cow,
    collections::{HashMap, HashSet, hash_map::Entry},
    fmt,
    net::IpAddr,
};

/// Kinds of objects. Within one kind all hashes must differ.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Network,
    Task,
    Service,
}

/// Owner of an address.
#[derive(Clone, Copy)]
pub(crate) enum Claimant<'a> {
    Node,
    Task(&'a str),
    Service(&'a str),
}

impl fmt::Display for Claimant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claimant::Node => f.write_str("a node"),
            Claimant::Task(task) => write!(f, "task {task}"),
            Claimant::Service(service) => write!(f, "service {service}"),
        }
    }
}

/// Ids and addresses of a table so far.
pub(crate) struct Ids<'a> {
    names: HashMap<(Kind, u64), Cow<'a, str>>,
    /// Most entries are on the network of the entry before them.
    last_network: Option<(&'a str, u64)>,
    addresses: HashMap<IpAddr, Claimant<'a>>,
    /// Service and network of the VIPs.
    pub(crate) vips: HashSet<(u64, u64)>,
}

impl<'a> Ids<'a> {
    /// Reserves memory for the ids and addresses of a table.
    pub(crate) fn new(table: &LbTable) -> Ids<'a> {
        let (endpoints, vips) = (table.endpoints.len(), table.vips.len());
        Ids {
            names: HashMap::with_capacity(endpoints + vips),
            last_network: None,
            addresses: HashMap::with_capacity(endpoints + vips),
            vips: HashSet::with_capacity(vips),
        }
    }

    pub(crate) fn network(&mut self, object: &'a str) -> Result<u64, TableError> {
        let hash = match self.last_network {
            Some((last, hash)) if last == object => hash,
            _ => self.of(Kind::Network, object.into())?,
        };
        self.last_network = Some((object, hash));
        Ok(hash)
    }

    pub(crate) fn task(&mut self, object: &'a str) -> Result<u64, TableError> {
        self.of(Kind::Task, object.into())
    }

    pub(crate) fn service(&mut self, object: impl Into<Cow<'a, str>>) -> Result<u64, TableError> {
        self.of(Kind::Service, object.into())
    }

    fn of(&mut self, kind: Kind, object: Cow<'a, str>) -> Result<u64, TableError> {
        let hash = id(&object);
        match self.names.entry((kind, hash)) {
            Entry::Vacant(vacant) => {
                vacant.insert(object);
                Ok(hash)
            }
            Entry::Occupied(known) if *known.get() == object => Ok(hash),
            Entry::Occupied(known) => {
                let kind = match kind {
                    Kind::Network => "network",
                    Kind::Task => "task",
                    Kind::Service => "service",
                };
                Err(TableError::SameHash {
                    first: format!("{kind} {}", known.get()),
                    second: format!("{kind} {object}"),
                })
            }
        }
    }

    /// Assigns an address to its owner.
    ///
    /// # Errors
    /// When the address has an owner already.
    pub(crate) fn claim(
        &mut self,
        address: IpAddr,
        claimant: Claimant<'a>,
    ) -> Result<(), TableError> {
        match self.addresses.insert(address, claimant) {
            None => Ok(()),
            Some(first) => Err(TableError::AddressTwice {
                address,
                first: first.to_string(),
                second: claimant.to_string(),
            }),
        }
    }
}
