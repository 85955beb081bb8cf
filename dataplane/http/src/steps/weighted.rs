//! Shares requests among pools by their weights. Those without a healthy server are passed over.
use crate::{cores::headers, process::health::Health, upstream::Pool, worker::Worker};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use shoal_routes::Cookie;
use std::rc::Rc;

pub(crate) struct Weighted {
    members: Vec<Member>,
    sticky: Option<Cookie>,
    /// What each member is owed. It earns its weight in each round, and pays for all when chosen.
    credits: Mutex<Vec<i64>>,
}

struct Member {
    pool: String,
    weight: i64,
    /// The value of the cookie that names it.
    cookie: String,
}

impl Weighted {
    pub(super) fn new(pools: Vec<(String, u32)>, sticky: Option<Cookie>) -> Weighted {
        let credits = Mutex::new(vec![0; pools.len()]);
        let members = pools.into_iter().map(|(pool, weight)| {
            let hash = digest(&SHA256, pool.as_bytes());
            let cookie = hash.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
            Member { pool, weight: weight.into(), cookie }
        });
        Weighted { members: members.collect(), sticky, credits }
    }

    /// The pool of a request, and `Set-Cookie` if its client does not have that pool's yet.
    pub(super) fn choose(
        &self,
        worker: &Worker,
        request: &HeaderMap,
    ) -> Option<(Rc<Pool>, Option<HeaderValue>)> {
        let pools = self.members.iter().enumerate();
        let mut pools: Vec<_> =
            pools.filter_map(|(at, own)| Some((at, worker.pool_named(&own.pool)?))).collect();
        let is_up = |(_, pool): &(usize, Rc<Pool>)| {
            pool.plan.members.iter().any(|member| member.health() == Health::Good)
        };
        // If none is up, the request may still wait in one for a task that is starting.
        if pools.iter().any(is_up) {
            pools.retain(is_up);
        }
        let sent = self.sticky.as_ref().and_then(|own| headers::cookie(request, &own.name));
        let is_named = |at: usize| sent == Some(self.members[at].cookie.as_bytes());
        if let Some((_, pool)) = pools.iter().find(|(at, _)| is_named(*at)) {
            return Some((pool.clone(), None));
        }
        let (mut credits, mut total) = (self.credits.lock(), 0);
        for (at, _) in &pools {
            credits[*at] += self.members[*at].weight;
            total += self.members[*at].weight;
        }
        let (at, pool) = pools.into_iter().rev().max_by_key(|(at, _)| credits[*at])?;
        credits[at] -= total;
        let cookie = self.sticky.as_ref().and_then(|Cookie { name, attributes }| {
            headers::value(&format!("{name}={}{attributes}", self.members[at].cookie)).ok()
        });
        Some((pool, cookie))
    }
}
