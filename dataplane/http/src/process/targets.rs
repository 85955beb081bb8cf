//! The targets of a snapshot's pools. Only pools that are new or gone are read for the next snapshot.
use super::snapshot::PoolPlan;
use crate::{cores::common::Common, upstream::Target};
use std::{collections::HashMap, sync::Arc};

#[derive(Default)]
pub(crate) struct Targets {
    /// By their addresses in memory.
    pools: HashMap<usize, Arc<PoolPlan>>,
    uses: HashMap<Arc<Target>, Use>,
}

#[derive(Clone, Default)]
struct Use {
    /// How many members of the pools have the target.
    members: usize,
    common: Arc<Common>,
}

impl Targets {
    /// The targets of these pools alone.
    pub(super) fn with_pools<'a>(&self, pools: impl Iterator<Item = &'a Arc<PoolPlan>>) -> Targets {
        let pools: HashMap<_, _> =
            pools.map(|pool| (Arc::as_ptr(pool).addr(), Arc::clone(pool))).collect();
        let mut uses = self.uses.clone();
        let new = pools.iter().filter(|(at, _)| !self.pools.contains_key(at));
        for member in new.flat_map(|(_, pool)| &pool.members) {
            uses.entry(Arc::clone(&member.target)).or_default().members += 1;
        }
        let gone = self.pools.iter().filter(|(at, _)| !pools.contains_key(at));
        for member in gone.flat_map(|(_, pool)| &pool.members) {
            match uses.get_mut(&member.target) {
                Some(Use { members: count @ 2.., .. }) => *count -= 1,
                _ => drop(uses.remove(&member.target)),
            }
        }
        Targets { pools, uses }
    }

    pub(super) fn get(&self, target: &Target) -> Option<&Arc<Target>> {
        self.uses.get_key_value(target).map(|(own, _)| own)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&Target, &Common)> {
        self.uses.iter().map(|(target, used)| (&**target, &*used.common))
    }

    /// What the workers share about a target. It stays the same object from snapshot to snapshot.
    pub(crate) fn common(&self, target: &Target) -> Option<Arc<Common>> {
        self.uses.get(target).map(|used| used.common.clone())
    }

    pub(crate) fn contains(&self, target: &Target) -> bool {
        self.uses.contains_key(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{process::snapshot::Member, upstream::Host};

    fn target(port: u16) -> Target {
        let (host, scheme) = (Host::Outside("a".to_owned()), Default::default());
        Target { host, port, scheme, skips_verification: false }
    }

    fn pool(ports: &[u16]) -> Arc<PoolPlan> {
        let member = |port: &u16| Member {
            target: Arc::new(target(*port)),
            service: None,
            preferred_below: 0,
            cookie: String::new(),
            is_withdrawn: false,
            check: None,
        };
        Arc::new(PoolPlan { members: ports.iter().map(member).collect(), ..PoolPlan::default() })
    }

    #[test]
    fn a_target_stays_until_its_last_pool_is_gone() {
        let (a, b, c) = (pool(&[1, 2, 2]), pool(&[2, 3]), pool(&[3]));
        let mut targets = Targets::default();
        for (pools, ports) in [
            (vec![&a, &b, &b], vec![1, 2, 3]),
            (vec![&b], vec![2, 3]),
            (vec![&c], vec![3]),
            (vec![&a], vec![1, 2]),
            (vec![], vec![]),
        ] {
            targets = targets.with_pools(pools.into_iter());
            assert_eq!(Vec::from_iter((1..4).filter(|at| targets.contains(&target(*at)))), ports);
        }
    }
}
