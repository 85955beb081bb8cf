//! Gives canaries their shares of a route's requests and connections.
use super::{Pool, stable_hash};
use crate::{cores::headers, worker::Worker};
use http::HeaderMap;
use std::{net::IpAddr, rc::Rc};

/// The pool that gets a request for `pool`. The header counts first, then a cookie that names a task, then
/// the weights.
pub(crate) fn choose(
    worker: &Worker,
    pool: Rc<Pool>,
    request: &HeaderMap,
    visitor: Option<IpAddr>,
) -> Rc<Pool> {
    if pool.plan.canaries.is_empty() {
        return pool;
    }
    // The indices are those of the pool's own table.
    let present = match pool.generation == worker.generation() {
        true => pool,
        false => worker.pool_named(&pool.plan.name).unwrap_or(pool),
    };
    if present.generation != worker.generation() {
        return present;
    }
    let (plan, now) = (&present.plan, worker.now());
    let canaries = || plan.canaries.iter().map(|(share, at)| (share, worker.pool(*at)));
    let is_sent =
        |(name, value): &(String, String)| request.get_all(name).iter().any(|v| v == value);
    let cookie = plan.sticky.as_ref().and_then(|own| headers::cookie(request, &own.name));
    let has_task = |pool: &Pool| {
        cookie.is_some_and(|sent| pool.plan.members.iter().any(|m| m.cookie.as_bytes() == sent))
    };
    let by_header = canaries().find(|(share, _)| share.header.as_ref().is_some_and(is_sent));
    let by_cookie = || canaries().find(|(share, pool)| share.weight > 0 && has_task(pool));
    let by_weight = || {
        if has_task(&present) {
            return None;
        }
        let mut rest = match visitor.filter(|_| plan.has_affinity) {
            Some(visitor) => (stable_hash(visitor) % 100) as i32,
            None => rand::random_range(0..100),
        };
        canaries().find(|(share, _)| {
            rest -= i32::from(share.weight);
            rest < 0
        })
    };
    let chosen = by_header.or_else(by_cookie).or_else(by_weight).map(|(_, pool)| pool);
    chosen.filter(|pool| pool.is_usable(now)).unwrap_or(present)
}
