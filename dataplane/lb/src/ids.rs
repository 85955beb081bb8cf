//! Finds ids with equal hashes and addresses with several owners. Pure.
use crate::{LbTable, TableError};
use shoal_maps::id;
use std::{
    borrow::Cow,
    collections::{HashMap, HashSet, hash_map::Entry},
    fmt,
    net::IpAddr,
};

/// The name of a service to which a VIP belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum VipName {
    Main,
    Second,
    Member,
}

impl VipName {
    /// A service may have a VIP for each name and address family on one network. Each needs its
    /// own slots, and so its own service ID in the maps.
    pub(crate) fn service_id(self, service: &str, is_v6: bool) -> Cow<'_, str> {
        match (self, is_v6) {
            (VipName::Main, false) => service.into(),
            (VipName::Main, true) => format!("{service}/6").into(),
            (VipName::Second, false) => format!("{service}/second").into(),
            (VipName::Second, true) => format!("{service}/second/6").into(),
            (VipName::Member, false) => format!("{service}/member").into(),
            (VipName::Member, true) => format!("{service}/member/6").into(),
        }
    }
}

/// All hashes that stand for a service in the maps.
pub fn service_hashes(service: &str) -> impl Iterator<Item = u64> {
    let names = [VipName::Main, VipName::Second, VipName::Member].into_iter();
    names.flat_map(move |name| [false, true].map(|is_v6| id(&name.service_id(service, is_v6))))
}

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
