//! Load balancer options of services, from their labels. Pure.
use shoal_lb::{Algorithm, AllowedPort, CanaryEntry, PolicyEntry, ServiceEntry};
use shoal_model::{HTTP_PORTS_LABEL, NodeTable, OUTSIDE, TableService, is_guest};
use shoal_routes::RequestOptions;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the services with options. If any service has a policy, it returns all services, since
/// the programs then need to know each task's service. `ingress_tasks` has the keys of each
/// service's serving ingress tasks.
pub(crate) fn service_entries(
    table: &NodeTable,
    ingress_tasks: &BTreeMap<&str, Vec<u32>>,
    preferred: impl Fn(&TableService) -> BTreeSet<String>,
) -> Vec<ServiceEntry> {
    let names = Names::new(table);
    let mut canaries: BTreeMap<&str, Vec<CanaryEntry>> = BTreeMap::new();
    for service in &table.services {
        let Some(canary) = &service.options.canary else { continue };
        let Some(of) = names.find(service, &canary.of).filter(|of| of.id != service.id) else {
            continue;
        };
        // A published port enforces only the policy of its own service.
        let reachable = ingress_tasks.get(service.id.as_str()).filter(|_| admits_outside(service));
        canaries.entry(&of.id).or_default().push(CanaryEntry {
            service: service.id.clone(),
            weight: canary.weight,
            ingress_tasks: reachable.cloned().unwrap_or_default(),
        });
    }
    let any_policy = table.services.iter().any(|service| service.options.checks_callers());
    let entries = table.services.iter().map(|service| {
        let options = &service.options;
        ServiceEntry {
            id: service.id.clone(),
            tasks: match any_policy {
                true => service.tasks.iter().map(|task| task.id.clone()).collect(),
                false => Vec::new(),
            },
            algorithm: match options.algorithm {
                shoal_model::Algorithm::LeastOfTwo => Algorithm::LeastOfTwo,
                shoal_model::Algorithm::RoundRobin => Algorithm::RoundRobin,
                shoal_model::Algorithm::Random => Algorithm::Random,
                shoal_model::Algorithm::Hash => Algorithm::Hash,
            },
            affinity: options.affinity.unwrap_or(0),
            prefer_local: options.prefer_local,
            preferred: preferred(service),
            wait_seconds: options.wait_seconds.unwrap_or(0),
            canaries: canaries.remove(service.id.as_str()).unwrap_or_default(),
            policy: policy_entry(service, &names),
        }
    });
    entries.filter(|entry| any_policy || entry.has_options() || entry.wait_seconds != 0).collect()
}

/// Who may connect to a service. `None`: everybody.
pub(crate) fn policy_entry(service: &TableService, names: &Names<'_>) -> Option<PolicyEntry> {
    let Some(listed) = &service.options.allow_from else {
        return service.options.watches_callers.then(watched);
    };
    let callers = listed.iter().filter_map(|name| names.find(service, name));
    Some(PolicyEntry {
        services: callers.map(|caller| caller.id.clone()).collect(),
        outside: admits_outside(service),
        ports: allowed_ports(service, names),
        watches: false,
    })
}

/// Whether a service's policy allows the clients of published ports and routes.
pub(crate) fn admits_outside(service: &TableService) -> bool {
    service.options.allow_from.as_ref().is_none_or(|from| from.iter().any(|name| name == OUTSIDE))
}

/// The policy of a service whose callers are recorded.
fn watched() -> PolicyEntry {
    PolicyEntry { outside: true, watches: true, ..PolicyEntry::default() }
}

/// The ports that a service's policy opens to single services.
fn allowed_ports(service: &TableService, names: &Names<'_>) -> Vec<AllowedPort> {
    let mut allowed = Vec::new();
    for entry in &service.options.limited {
        let Some(from) = names.find(service, &entry.from) else { continue };
        let ports = entry.port.map_or_else(|| http_ports(service), |port| vec![port]);
        let by_proxy = entry.is_by_request();
        allowed.extend(ports.into_iter().map(|port| AllowedPort {
            from: from.id.clone(),
            port,
            by_proxy,
        }));
    }
    allowed
}

/// The ports whose requests are balanced one by one.
pub(crate) fn http_ports(service: &TableService) -> Vec<u16> {
    let ports = service.options.requests.get_key_value(HTTP_PORTS_LABEL);
    let label = ports.into_iter().map(|(label, value)| (label.as_str(), value.as_str()));
    RequestOptions::read(label).map(|options| options.ports).unwrap_or_default()
}

/// Services by name. It does not contain services that have no network in common with this node.
/// Tasks of this node cannot be their clients. Single containers have no services' rights, whatever
/// their names are. Guests are named by managers, so policies may admit them.
pub(crate) struct Names<'a>(BTreeMap<&'a str, &'a TableService>);

impl<'a> Names<'a> {
    pub(crate) fn new(table: &'a NodeTable) -> Names<'a> {
        let services = table
            .services
            .iter()
            .filter(|service| !service.is_container() || is_guest(&service.id));
        Names(services.map(|service| (service.name.as_str(), service)).collect())
    }

    /// The service with this full name.
    pub(crate) fn get(&self, name: &str) -> Option<&'a TableService> {
        self.0.get(name).copied()
    }

    /// Finds the service that a label of the service `of` names: first in the same stack, then in
    /// the whole cluster.
    pub(crate) fn find(&self, of: &TableService, name: &str) -> Option<&'a TableService> {
        of.options.candidates(name).find_map(|name| self.0.get(name.as_str()).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::ServiceOptions;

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
    fn a_canary_gets_clients_of_a_published_port_only_if_its_policy_admits_them() {
        for (policy, expected) in [("api", vec![]), ("api,outside", vec![7])] {
            let labels = [("shoal.lb.canary-of", "web"), ("shoal.policy.allow-from", policy)];
            let next = service("web-next", &labels);
            let table = table(vec![service("web", &[]), next.clone()]);
            let keys = BTreeMap::from([(next.id.as_str(), vec![7])]);
            let entries = service_entries(&table, &keys, |_| BTreeSet::new());
            assert_eq!(entries[0].canaries[0].ingress_tasks, expected);
        }
    }

    #[test]
    fn services_that_ask_for_nothing_are_not_mentioned() {
        let table = table(vec![service("web", &[]), service("api", &[])]);
        assert_eq!(service_entries(&table, &BTreeMap::new(), |_| BTreeSet::new()), []);
    }

    #[test]
    fn a_canary_belongs_to_the_service_it_names() {
        let canary = [("shoal.lb.canary-of", "web"), ("shoal.lb.canary-weight", "10")];
        let table = table(vec![service("web", &[]), service("web-next", &canary)]);
        let keys = BTreeMap::from([("id-web-next", vec![7])]);
        let services = service_entries(&table, &keys, |_| BTreeSet::new());
        let canary =
            CanaryEntry { service: "id-web-next".into(), weight: 10, ingress_tasks: vec![7] };
        assert_eq!((services.len(), services[0].id.as_str()), (1, "id-web"));
        assert_eq!(services[0].canaries, [canary]);
    }

    #[test]
    fn methods_and_paths_are_allowed_to_the_proxy_alone_at_each_http_port() {
        let policy = ("shoal.policy.allow-from", "web GET,web:9090,later:1");
        let api = service("api", &[policy, ("shoal.http.ports", "80,81")]);
        let services =
            service_entries(&table(vec![api, service("web", &[])]), &BTreeMap::new(), |_| {
                BTreeSet::new()
            });
        let policy = services[0].policy.as_ref().unwrap();
        let ports = Vec::from_iter(policy.ports.iter().map(|p| (&*p.from, p.port, p.by_proxy)));
        assert_eq!(ports, [("id-web", 80, true), ("id-web", 81, true), ("id-web", 9090, false)]);
        assert!(policy.services.is_empty());
    }

    #[test]
    fn a_name_is_looked_for_in_the_stack_first() {
        let stack = ("com.docker.stack.namespace", "shop");
        let table = table(vec![
            service("api", &[]),
            service("shop_api", &[stack]),
            service("shop_db", &[stack, ("shoal.policy.allow-from", "api,outside,later")]),
        ]);
        let services = service_entries(&table, &BTreeMap::new(), |_| BTreeSet::new());
        let policy = PolicyEntry {
            services: vec!["id-shop_api".into()],
            outside: true,
            ..PolicyEntry::default()
        };
        assert_eq!(services[2].policy, Some(policy));
    }
}
