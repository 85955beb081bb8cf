//! Containers that go on while the kernel kills their processes for lack of memory. No task fails, so
//! only their node knows it.
use super::finding;
use shoal_model::{Fault, Finding, NodeHealth, OomKilledContainer, Severity};

/// One finding for each container that a node reports.
pub(super) fn findings(node: &str, health: &NodeHealth) -> Vec<Finding> {
    health.oom_kills.iter().map(|container| of_container(node, container)).collect()
}

fn of_container(node: &str, container: &OomKilledContainer) -> Finding {
    let OomKilledContainer { name, service, limit, processes, since } = container;
    let (object, whose, command) = match service {
        Some(service) => (
            format!("service {service}"),
            format!("task {name}"),
            format!("`shoal service update --limit-memory SIZE {service}`"),
        ),
        None => (
            format!("container {name}"),
            "it".to_owned(),
            format!("on {node}: `shoal update --memory SIZE --memory-swap SIZE {name}`"),
        ),
    };
    let (cause, remedy) = match limit {
        Some(limit) => (
            format!("its memory limit is {} MiB", limit >> 20),
            format!("raise the limit ({command}), or run fewer or smaller processes"),
        ),
        None => (
            "it has no memory limit, so the node itself has too little".to_owned(),
            format!(
                "see `shoal stats --no-stream` on {node}, and limit what takes the memory or add some"
            ),
        ),
    };
    let noun = if *processes == 1 { "process" } else { "processes" };
    let what = format!(
        "{whose} runs out of memory on {node}: the kernel has killed {processes} {noun} in it; {cause}"
    );
    let found = finding(Severity::Warning, Fault::OomKill, &object, what, remedy);
    Finding { since: Some(*since), ..found }
}

#[cfg(test)]
mod tests {
    use super::super::reports::of_node;
    use super::*;
    use shoal_model::Timestamp;

    fn found(service: Option<&str>, limit: Option<i64>) -> Finding {
        let (name, service) = ("web.1.x".to_owned(), service.map(str::to_owned));
        let killed = OomKilledContainer { name, service, limit, processes: 3, since: Timestamp(5) };
        let health = NodeHealth { oom_kills: vec![killed], ..NodeHealth::default() };
        let [found] = of_node("beta", &health, Timestamp(9)).try_into().unwrap();
        found
    }

    #[test]
    fn killed_workers_are_named_with_their_service_and_its_limit() {
        let found = found(Some("web"), Some(64 << 20));
        assert_eq!((found.fault, &*found.object), (Fault::OomKill, "service web"));
        assert_eq!(
            found.what,
            "task web.1.x runs out of memory on beta: the kernel has killed 3 processes in it; \
             its memory limit is 64 MiB"
        );
        assert!(found.remedy.contains("--limit-memory SIZE web"), "{}", found.remedy);
    }

    #[test]
    fn without_a_limit_the_memory_of_the_node_is_blamed() {
        let found = found(None, None);
        assert_eq!(found.object, "container web.1.x");
        assert!(found.what.contains("the node itself has too little"), "{}", found.what);
    }
}
