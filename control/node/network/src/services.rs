//! Translates the plans of a service's VIPs and published ports into the load balancer's table. Pure.
use crate::{nearness::Here, tables::addresses};
use shoal_decisions::traffic::{Access, Backend, FrontendKind, Permit, Plan, Resolver, WhenEmpty};
use shoal_lb::{
    Algorithm, AllowedPort, BackendEntry, CanaryEntry, LbTable, PolicyEntry, ServiceEntry, VipEntry,
};
use shoal_model::{HTTP_PORTS_LABEL, NetAddresses, NodeTable, TableService};
use shoal_routes::RequestOptions;
use std::collections::{BTreeMap, BTreeSet};

/// Translates the plans of one table.
pub(crate) struct Translator<'a> {
    resolver: Resolver<'a>,
    here: &'a Here<'a>,
    ingress: Option<&'a str>,
    /// The keys of the tasks that the routing mesh can reach, by their IDs.
    keys: BTreeMap<String, u32>,
    /// If any service has a policy, the programs need to know each task's service.
    has_policy: bool,
}

impl<'a> Translator<'a> {
    /// `lb` must have its ingress tasks.
    pub(crate) fn new(table: &'a NodeTable, here: &'a Here<'a>, lb: &LbTable) -> Translator<'a> {
        Translator {
            resolver: Resolver::new(table),
            here,
            ingress: table.networks.iter().find(|network| network.ingress).map(|own| &*own.id),
            keys: lb.ingress_tasks.iter().map(|entry| (entry.task.clone(), entry.key)).collect(),
            has_policy: table.services.iter().any(|service| service.options.checks_callers()),
        }
    }

    /// Adds a service's VIPs, and its options if it has any.
    pub(crate) fn add_vips(&self, lb: &mut LbTable, service: &'a TableService) {
        let Plan {
            access,
            backends,
            starting,
            silent: _,
            mut preferred,
            canaries,
            affinity,
            when_empty,
        } = self.resolve(service, FrontendKind::Vip);
        // The kernel reports every waiting connection, and `SleeperWatch` decides what it wakes.
        let WhenEmpty { missing: _, wakes: _, wait_seconds } = when_empty;
        for vip in service.vips_of(FrontendKind::Vip) {
            let backends = [&backends, starting.on(&vip.network_id)].concat();
            lb.vips.extend(self.vip_entries(service, vip, &backends));
        }
        for vip in service.member_vips() {
            let own = self.resolve(service, FrontendKind::TaskAddress);
            let backends = [&own.backends, own.starting.on(&vip.network_id)].concat();
            lb.member_vips.extend(self.vip_entries(service, vip, &backends));
        }
        if service.second_vips().next().is_some() {
            // The rest of this plan is the same, and both names share one entry of options.
            let second = self.resolve(service, FrontendKind::SecondName);
            for vip in service.second_vips() {
                lb.second_vips.extend(self.vip_entries(service, vip, &second.backends));
            }
            let is_main = |id: &String| backends.iter().any(|backend| backend.task.id == *id);
            preferred.extend(second.preferred.into_iter().filter(|id| !is_main(id)));
        }
        let at_ports = if canaries.is_empty() {
            Vec::new()
        } else {
            self.resolve(service, FrontendKind::PublishedPort).canaries
        };
        let canaries = canaries.iter().map(|share| {
            let has_ports = at_ports.iter().any(|other| other.service.id == share.service.id);
            CanaryEntry {
                service: share.service.id.clone(),
                weight: share.canary.weight,
                ingress_tasks: if has_ports { self.port_keys(share.service) } else { Vec::new() },
            }
        });
        let tasks = self.here.states.of(service).tasks().filter(|_| self.has_policy);
        let entry = ServiceEntry {
            id: service.id.clone(),
            tasks: tasks.map(|task| task.id.clone()).collect(),
            algorithm: match service.options.algorithm {
                shoal_model::Algorithm::LeastOfTwo => Algorithm::LeastOfTwo,
                shoal_model::Algorithm::RoundRobin => Algorithm::RoundRobin,
                shoal_model::Algorithm::Random => Algorithm::Random,
                shoal_model::Algorithm::Hash => Algorithm::Hash,
            },
            affinity: affinity.unwrap_or(0),
            prefer_local: service.options.prefer_local,
            // The load balancer finds the local tasks itself.
            preferred: if service.options.near_limit.is_some() {
                preferred
            } else {
                BTreeSet::new()
            },
            wait_seconds: wait_seconds.unwrap_or(0),
            is_direct: service.options.transport == shoal_model::Transport::Direct,
            canaries: canaries.collect(),
            policy: policy_entry(service, access),
        };
        if self.has_policy || entry.has_options() || entry.wait_seconds != 0 || entry.is_direct {
            lb.services.push(entry);
        }
    }

    /// The keys of the tasks behind a service's published ports.
    pub(crate) fn port_keys(&self, service: &'a TableService) -> Vec<u32> {
        // Ports take the rest from the entry of `add_vips`.
        let Plan {
            access: _,
            backends,
            starting: _,
            silent: _,
            preferred,
            canaries: _,
            affinity: _,
            when_empty: _,
        } = self.resolve(service, FrontendKind::PublishedPort);
        let key = |id: &String| self.keys.get(id).copied();
        let all = backends.iter().map(|backend| &backend.task.id);
        let near: Vec<u32> =
            all.clone().filter(|id| preferred.contains(*id)).filter_map(key).collect();
        if near.is_empty() { all.filter_map(key).collect() } else { near }
    }

    fn resolve(&self, service: &'a TableService, kind: FrontendKind) -> Plan<'a> {
        self.resolver.resolve(service, kind, self.here)
    }

    /// One entry for each address family.
    fn vip_entries(
        &self,
        service: &TableService,
        vip: &NetAddresses,
        backends: &[Backend<'_>],
    ) -> Vec<VipEntry> {
        // Each service has its own network in place of `ingress`.
        let is_shared = self.ingress != Some(&vip.network_id);
        let entry = |address: std::net::IpAddr| {
            let reached = backends.iter().filter(|one| is_shared || one.service.id == service.id);
            let backends = reached.filter_map(|Backend { task, .. }| {
                let at = task.networks.iter().find(|at| at.network_id == vip.network_id)?;
                let own = addresses(at).find(|own| own.is_ipv4() == address.is_ipv4())?;
                Some(BackendEntry { task: task.id.clone(), address: own })
            });
            VipEntry {
                service: service.id.clone(),
                network: vip.network_id.clone(),
                address,
                backends: backends.collect(),
            }
        };
        addresses(vip).map(entry).collect()
    }
}

/// Who may connect to a service. `None`: everybody.
pub(crate) fn policy_entry(service: &TableService, access: Access<'_>) -> Option<PolicyEntry> {
    let outside = access.admits_outside();
    let mut entry =
        PolicyEntry { services: Vec::new(), outside, ports: Vec::new(), watches: false };
    match access {
        Access::Open => return None,
        Access::Watched => entry.watches = true,
        Access::Listed { callers, .. } => {
            for Permit { caller, limit } in callers {
                let Some(limit) = limit else {
                    entry.services.push(caller.id.clone());
                    continue;
                };
                let ports = limit.port.map_or_else(|| http_ports(service), |port| vec![port]);
                entry.ports.extend(ports.into_iter().map(|port| AllowedPort {
                    from: caller.id.clone(),
                    port,
                    by_proxy: limit.is_by_request(),
                }));
            }
        }
    }
    Some(entry)
}

/// The ports whose requests are balanced one by one.
pub(crate) fn http_ports(service: &TableService) -> Vec<u16> {
    let ports = service.options.requests.get_key_value(HTTP_PORTS_LABEL);
    let label = ports.into_iter().map(|(label, value)| (label.as_str(), value.as_str()));
    RequestOptions::read(label).map(|options| options.ports).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{Endpoints, lb_table, tests::node};
    use shoal_model::ServiceOptions;

    fn entries(table: &NodeTable) -> Vec<ServiceEntry> {
        lb_table(table, &node(), &Endpoints::new()).services
    }

    fn service(name: &str, labels: &[(&str, &str)]) -> TableService {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        TableService {
            id: format!("id-{name}"),
            name: name.into(),
            vips: vec![],
            ports: vec![],
            options: ServiceOptions::from_accepted_labels(&labels),
            tasks: vec![],
        }
    }

    fn table(services: Vec<TableService>) -> NodeTable {
        NodeTable { services: services.into(), ..NodeTable::default() }
    }

    #[test]
    fn services_that_ask_for_nothing_are_not_mentioned() {
        let table = table(vec![service("web", &[]), service("api", &[])]);
        assert_eq!(entries(&table), []);
    }

    #[test]
    fn a_canary_belongs_to_the_service_it_names() {
        let canary = [("shoal.lb.canary-of", "web"), ("shoal.lb.canary-weight", "10")];
        let table = table(vec![service("web", &[]), service("web-next", &canary)]);
        let services = entries(&table);
        let canary =
            CanaryEntry { service: "id-web-next".into(), weight: 10, ingress_tasks: vec![] };
        assert_eq!((services.len(), services[0].id.as_str()), (1, "id-web"));
        assert_eq!(services[0].canaries, [canary]);
    }

    #[test]
    fn methods_and_paths_are_allowed_to_the_proxy_alone_at_each_http_port() {
        let policy = ("shoal.policy.allow-from", "web GET,web:9090,later:1");
        let api = service("api", &[policy, ("shoal.http.ports", "80,81")]);
        let services = entries(&table(vec![api, service("web", &[])]));
        let policy = services[0].policy.as_ref().unwrap();
        let ports = Vec::from_iter(policy.ports.iter().map(|p| (&*p.from, p.port, p.by_proxy)));
        assert_eq!(ports, [("id-web", 80, true), ("id-web", 81, true), ("id-web", 9090, false)]);
        assert!(policy.services.is_empty());
    }

    #[test]
    fn a_policy_that_names_a_group_admits_its_members_in_the_same_stack() {
        let member = [("shoal.lb.group", "db"), ("shoal.lb.check", "tcp:1")];
        let foreign = [member[0], member[1], ("com.docker.stack.namespace", "other")];
        let table = table(vec![
            service("a", &member),
            service("b", &member),
            service("c", &foreign),
            service("store", &[("shoal.policy.allow-from", "DB")]),
        ]);
        assert_eq!(entries(&table)[3].policy.as_ref().unwrap().services, ["id-a", "id-b"]);
    }

    #[test]
    fn a_name_is_looked_for_in_the_stack_first() {
        let stack = ("com.docker.stack.namespace", "shop");
        let table = table(vec![
            service("api", &[]),
            service("shop_api", &[stack]),
            service("shop_db", &[stack, ("shoal.policy.allow-from", "api,outside,later")]),
        ]);
        let services = entries(&table);
        let policy = PolicyEntry {
            services: vec!["id-shop_api".into()],
            outside: true,
            ..PolicyEntry::default()
        };
        assert_eq!(services[2].policy, Some(policy));
    }
}
