//! A cached address never leads to another service. A freed address goes to no other service while a
//! client may have it in its cache, and a service that returns gets its former VIP.
//!
//! This keeps its own record, so that it does not depend on what the state remembers.
use super::{Invariant, Step, Verdict};
use shoal_model::{ADDRESS_CACHE_TIME, Change, NetAddresses, Object, State, Timestamp};
use std::{collections::BTreeMap, net::IpAddr};

#[derive(Default)]
pub(super) struct CachedAddresses {
    freed: BTreeMap<IpAddr, Freed>,
}

struct Freed {
    holder: Holder,
    at: Timestamp,
}

#[derive(Clone, PartialEq, Debug)]
enum Holder {
    /// By the service's name.
    Vip(String),
    /// By the service's name.
    Task(String),
    Node,
}

/// The addresses of one object.
type Held = BTreeMap<IpAddr, Holder>;

impl Invariant for CachedAddresses {
    fn name(&self) -> &'static str {
        "cached_addresses"
    }

    fn applied(&mut self, step: &Step<'_>) -> Verdict {
        let now = step.state.latest();
        for (change, old) in step.txn.changes.iter().zip(step.old) {
            let before = old.as_ref().map(held).unwrap_or_default();
            let after = match change {
                Change::Put(new) => held(new),
                Change::Delete(..) => Held::new(),
            };
            for (address, holder) in after.iter().filter(|(own, _)| !before.contains_key(own)) {
                self.check_uncached(*address, holder, now)?;
                self.check_former_vip(step.state, *address, holder)?;
                self.freed.remove(address);
            }
            for (address, holder) in before {
                // No name leads to a node's address.
                if !after.contains_key(&address) && holder != Holder::Node {
                    self.freed.insert(address, Freed { holder, at: now });
                }
            }
        }
        Ok(())
    }
}

impl CachedAddresses {
    fn check_uncached(&self, address: IpAddr, holder: &Holder, now: Timestamp) -> Verdict {
        let Some(freed) = self.freed.get(&address) else { return Ok(()) };
        let age = now.since(freed.at);
        if freed.holder != *holder && age < ADDRESS_CACHE_TIME {
            return Err(format!("{holder:?} gets {address} {age:?} after {:?}", freed.holder));
        }
        Ok(())
    }

    /// A service may get another VIP only if none of its former ones is free in that subnet.
    fn check_former_vip(&self, state: &State, address: IpAddr, holder: &Holder) -> Verdict {
        let (Holder::Vip(_), IpAddr::V4(v4)) = (holder, address) else { return Ok(()) };
        if self.freed.get(&address).is_some_and(|freed| freed.holder == *holder) {
            return Ok(());
        }
        let mut networks = state.networks.values();
        let Some(network) = networks.find(|network| network.subnet.contains(v4)) else {
            return Ok(());
        };
        let first = network.subnet.network().to_bits() + 2;
        let hosts = first..network.subnet.broadcast().to_bits();
        let former = self.freed.iter().find(|(former, freed)| {
            freed.holder == *holder
                && matches!(former, IpAddr::V4(former) if hosts.contains(&former.to_bits()))
                // A new network may pair the address with another service's IPv6 address.
                && (network.subnet6.is_none() || freed.at > network.meta.created)
        });
        match former {
            Some((former, _)) => Err(format!("{holder:?} gets {address} instead of {former}")),
            None => Ok(()),
        }
    }
}

fn held(object: &Object) -> Held {
    match object {
        Object::Service(service) => {
            let vips = service.endpoint.iter().flat_map(|endpoint| endpoint.all_vips());
            held_by(vips, &Holder::Vip(service.name().to_owned()))
        }
        Object::Task(task) if task.times.released.is_none() => {
            let service = task.name.split('.').next().unwrap_or_default();
            held_by(task.networks.iter(), &Holder::Task(service.to_owned()))
        }
        Object::Node(node) => {
            node.overlay.address.iter().map(|own| (IpAddr::V4(*own), Holder::Node)).collect()
        }
        _ => Held::new(),
    }
}

fn held_by<'a>(addresses: impl Iterator<Item = &'a NetAddresses>, holder: &Holder) -> Held {
    let both = addresses.flat_map(|at| [Some(IpAddr::V4(at.v4)), at.v6.map(IpAddr::V6)]);
    both.flatten().map(|address| (address, holder.clone())).collect()
}
