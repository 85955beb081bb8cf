//! The routers for TCP of a table.
use super::{Builder, claimant};
use crate::{
    TcpRouter, TcpTls,
    compile::{routers::Wish, source::Source},
    rule::Protocol,
};
use std::collections::HashSet;

impl<'a> Builder<'a> {
    pub(super) fn add_tcp(&mut self, source: &Source<'a>, wish: &Wish, hosts: &[String]) {
        let confined = self.confined(source, (wish, hosts), &[], Protocol::Tcp);
        let Some((wish, hosts)) = &confined else { return };
        let mut router = TcpRouter {
            name: wish.name.clone(),
            origin: source.service.map_or("file", |service| service.name).to_owned(),
            priority: wish.priority,
            entry_points: wish.entry_points.clone(),
            ..TcpRouter::default()
        };
        match &wish.tls {
            Some(tls) if tls.passes_through => router.tls = TcpTls::Passthrough,
            Some(tls) => {
                router.tls = TcpTls::Terminate;
                self.want_certificates(source.origin, wish, tls, hosts);
            }
            None => {}
        }
        if let Err(cause) = self.open_tcp(source.origin, wish, hosts, &mut router) {
            self.note(source.origin, format!("{cause}; the TCP router {} is closed", wish.name));
        }
        let own = claimant(source, wish, self.table.tcp_routers.len());
        let lost = self.claims[1].add(&wish.rule, &wish.entry_points, wish.tls.is_some(), own);
        router.rule = self.yield_to(source.origin, wish, Protocol::Tcp, &lost);
        self.table.tcp_routers.push(router);
    }

    fn open_tcp(
        &mut self,
        origin: &str,
        wish: &Wish,
        hosts: &[String],
        router: &mut TcpRouter,
    ) -> Result<(), String> {
        wish.closed.clone().map_or(Ok(()), Err)?;
        let all = self.definitions;
        let at = |key: &'static str| move |cause: String| wish.at(key, &cause);
        if router.tls == TcpTls::Terminate {
            self.obey_tls_options(origin, wish, hosts)?;
        }
        for name in &wish.middlewares {
            let (_, ranges) = all.tcp_middlewares.get(origin, name).map_err(at("middlewares"))?;
            router.allowed.push(ranges.clone());
        }
        let (name, pool) = all.tcp_pools.get(origin, &wish.pool).map_err(at("service"))?;
        self.keep(router.pool.insert(format!("{name}@tcp")), pool);
        Ok(())
    }

    /// Leaves closed routers only where their connections could fall to an open one. Else a
    /// misspelt `entrypoints` beside ``HostSNI(`*`)`` would shut out all requests for HTTP.
    pub(super) fn confine_closed_tcp(&mut self) {
        let routers = &mut self.table.tcp_routers;
        let key = |point: &String, tls: TcpTls| (point.clone(), tls == TcpTls::None);
        let open = routers.iter().filter(|router| router.pool.is_some());
        let open: HashSet<_> =
            open.flat_map(|one| one.entry_points.iter().map(|point| key(point, one.tls))).collect();
        routers.retain_mut(|router| {
            router.entry_points.retain(|point| open.contains(&key(point, router.tls)));
            !router.entry_points.is_empty()
        });
    }
}
