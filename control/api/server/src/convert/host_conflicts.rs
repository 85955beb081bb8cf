//! What a deployment is told about hosts that several services ask for. Both sides hear of it, since
//! the older service loses the host when it is created again.
use shoal_model::api::HostConflict;
use shoal_routes::{LostHost, RouteTable, TakenHost};

/// Neither tells nor names the services that the client may not see.
pub(crate) fn host_conflicts(
    table: &RouteTable,
    may_see: &dyn Fn(&str) -> bool,
) -> Vec<HostConflict> {
    let shown =
        |name: &str| if may_see(name) { name.to_owned() } else { "another stack".to_owned() };
    let mut all = Vec::new();
    let mut tell = |service: &str, host: &str, is_lost: bool, text: String| {
        if may_see(service) {
            let message = format!("{service}: {text}");
            all.push(HostConflict {
                service: service.to_owned(),
                host: host.to_owned(),
                is_lost,
                message,
            });
        }
    };
    for LostHost { origin, host, holder } in &table.lost_hosts {
        let text = format!(
            "gets no requests for {host}, because {} already serves that hostname",
            shown(holder)
        );
        tell(origin, host, true, text);
        let text = format!(
            "{} also asks for the hostname {host}, and takes it over if this service is removed, as by `down`",
            shown(origin)
        );
        tell(holder, host, false, text);
    }
    for TakenHost { origin, host, owner, .. } in &table.taken_hosts {
        if table.lost_hosts.iter().all(|lost| lost.origin != *origin || lost.host != *host) {
            let text =
                format!("shares the hostname {host} with {}, which had it first", shown(owner));
            tell(origin, host, false, text);
            let text = format!("{} also has a route for the hostname {host}", shown(origin));
            tell(owner, host, false, text);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_are_told_and_a_deployer_learns_no_other_name() {
        let lost = LostHost {
            origin: "test_web".into(),
            host: "a.test".into(),
            holder: "shop_web".into(),
        };
        let table = RouteTable { lost_hosts: vec![lost], ..RouteTable::default() };
        let told = host_conflicts(&table, &|_| true);
        let sides = Vec::from_iter(told.iter().map(|side| (side.service.as_str(), side.is_lost)));
        assert_eq!(sides, [("test_web", true), ("shop_web", false)]);
        let told = host_conflicts(&table, &|name| name == "test_web");
        assert!(told.len() == 1 && !told[0].message.contains("shop"), "{told:?}");
    }
}
