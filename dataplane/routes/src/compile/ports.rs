//! The ports at which a service's tasks are called, as far as its own labels tell. Its nodes know no more: only
//! those with the proxy have the routes.
use super::{
    own::OwnLabels,
    pools,
    source::{Kind, Source, without_provider},
};
use crate::{HealthCheck, RequestOptions, Scheme, ServiceLabels, values};

/// A port of a service's tasks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskPort {
    /// Its number.
    pub port: u16,
    /// Whether a proxy of the cluster sends requests there. Many other ports are named and never used.
    pub is_routed: bool,
    /// Traefik's check.
    pub check: Option<TaskCheck>,
}

/// Traefik's check of one port of a service's tasks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskCheck {
    /// The port to which requests go. The check may name another one.
    pub port: u16,
    /// What the port speaks.
    pub scheme: Scheme,
    /// The check.
    pub check: HealthCheck,
}

impl TaskCheck {
    /// Names the check in the results of a task's node. If a proxy's version computes another ID,
    /// it finds no result and checks the task itself.
    pub fn id(&self) -> String {
        let text = serde_json::to_string(&(self.port, self.scheme, &self.check))
            .expect("a check has only plain values");
        format!("{:08x}", pools::short_hash(&text))
    }
}

/// The checks that a service's labels ask of its own tasks.
pub fn task_checks(service: &ServiceLabels<'_>) -> Vec<TaskCheck> {
    let routed = of_traefik(service, true).into_iter().filter(|port| port.is_routed);
    routed.filter_map(|port| port.check).collect()
}

/// Each port once, the routed ones first. `has_proxy`: whether the proxy for routes is on.
pub fn task_ports(service: &ServiceLabels<'_>, has_proxy: bool) -> Vec<TaskPort> {
    let labels = || service.labels.iter().copied();
    let plain = |port, is_routed| TaskPort { port, is_routed, check: None };
    let mut all = of_traefik(service, has_proxy);
    let (own, published) = (OwnLabels::read(labels()), &service.target_ports);
    if !own.hosts.is_empty() {
        let only = published.first().filter(|first| published.iter().all(|port| port == *first));
        all.push(plain(own.port.or(only.copied()).unwrap_or(80), has_proxy));
    }
    let of_mesh = RequestOptions::read(labels()).unwrap_or_default().ports;
    all.extend(of_mesh.into_iter().map(|port| plain(port, true)));
    all.extend(published.iter().map(|port| plain(*port, false)));
    // A start waits only for HTTP checks, because some servers log connections that say nothing.
    for port in &mut all {
        port.check.take_if(|own| own.check.tcp.is_some());
    }
    all.sort_by_key(|one| (one.port, !one.is_routed, one.check.is_none()));
    all.dedup_by_key(|one| one.port);
    all.sort_by_key(|one| !one.is_routed);
    all
}

fn of_traefik(service: &ServiceLabels<'_>, has_proxy: bool) -> Vec<TaskPort> {
    let (source, mut all) = (Source::of_service(service, Some(true)), Vec::new());
    // Traefik demands a port also of a service that only defines middlewares, and makes up a router for it.
    let has_routers =
        service.labels.iter().any(|(key, _)| key.to_ascii_lowercase().contains(".routers."));
    for (routers, kind) in [(Kind::Router, Kind::Pool), (Kind::TcpRouter, Kind::TcpPool)] {
        for pool in source.all(kind) {
            let Some(port) = pool.get("loadbalancer.server.port", values::port) else { continue };
            let is_named = |name| without_provider(name).eq_ignore_ascii_case(&pool.name);
            let is_used =
                source.all(routers).any(|router| router.text("service").is_none_or(is_named));
            let scheme = pool.get("loadbalancer.server.scheme", values::scheme).unwrap_or_default();
            let check = if kind == Kind::Pool {
                pools::health_check(pool, scheme)
            } else {
                pools::tcp_check(pool, pools::proxy_protocol(pool, "loadbalancer.proxyprotocol"))
            };
            // A transport may add the PROXY protocol, and only the proxies know the transports.
            let has_transport =
                kind == Kind::TcpPool && pool.text("loadbalancer.serverstransport").is_some();
            let check =
                check.filter(|_| !has_transport).map(|check| TaskCheck { port, scheme, check });
            all.push(TaskPort { port, is_routed: has_proxy && has_routers && is_used, check });
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_routed_only_if_a_proxy_sends_requests_there() {
        let ports = |labels: &[(&str, &str)], has_proxy| {
            let service = ServiceLabels {
                name: "web",
                labels: labels.to_vec(),
                target_ports: vec![22],
                ..ServiceLabels::default()
            };
            let all = task_ports(&service, has_proxy).into_iter();
            Vec::from_iter(
                all.filter(|one| one.is_routed).map(|one| (one.port, one.check.is_some())),
            )
        };
        let port = ("traefik.http.services.a.loadBalancer.server.port", "81");
        let check = ("traefik.http.services.a.loadbalancer.healthcheck.path", "/up");
        let to = |pool| ("traefik.http.routers.a.service", pool);
        assert_eq!(ports(&[port, check, to("a@swarm")], true), [(81, true)]);
        assert_eq!(ports(&[port, to("a")], false), []);
        assert_eq!(ports(&[port, to("api@internal")], true), []);
        assert_eq!(ports(&[port], true), []);
        assert_eq!(ports(&[("shoal.http.host", "a.test")], true), [(22, false)]);
        assert_eq!(ports(&[("shoal.http.ports", "9,8")], false), [(8, false), (9, false)]);
    }
}
