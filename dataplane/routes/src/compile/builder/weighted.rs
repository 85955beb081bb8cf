//! A router's weighted service, which becomes its last step.
use crate::{
    Middleware, Pool,
    compile::definitions::{Definitions, Steps},
};

/// Appends the step and its pools. Returns a pool with the servers of all, for those who ask where
/// the router leads.
pub(super) fn unfold<'a>(
    all: &'a Definitions<'_>,
    origin: &str,
    name: &str,
    into: &mut Steps<'a>,
) -> Result<Pool, String> {
    let (_, weighted) = all.weighted.get(origin, name)?;
    let mut joined = Pool::default();
    for (member, _) in &weighted.members {
        let (key, pool) = all.plain_pool(origin, member)?;
        joined.servers.extend(pool.servers.iter().cloned());
        into.pools.push((key, pool));
    }
    let (pools, sticky) = (weighted.members.clone(), weighted.sticky.clone());
    into.steps.push((name.to_owned(), Middleware::Weighted { pools, sticky }));
    Ok(joined)
}
