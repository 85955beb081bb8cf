//! No request fails without a fault that explains it.

use super::{Violation, each, entry};
use crate::{
    history::{Entry, Event, Harm, Millis, Path},
    world::name,
};

/// After its end a harm explains failures until the cluster has settled, but no longer than this.
const RECOVERY: Millis = 60_000;
/// The time for traffic to leave a dead host, which may have been the leader.
const FAILOVER: Millis = 12_000;

struct Excuse {
    harm: Harm,
    begin: Millis,
    healed: Millis,
    over: Millis,
}

pub(super) fn check(history: &[Entry]) -> Vec<Violation> {
    let settled = history.iter().filter(|entry| matches!(entry.event, Event::Settled));
    let settled = Vec::from_iter(settled.map(|entry| entry.end));
    let excuses = Vec::from_iter(history.iter().filter_map(|entry| {
        let Event::Harm(harm) = entry.event else { return None };
        let next = settled.iter().copied().find(|at| *at >= entry.end).unwrap_or(Millis::MAX);
        Some(Excuse {
            harm,
            begin: entry.begin,
            healed: entry.end,
            over: next.min(entry.end + RECOVERY),
        })
    }));
    each(history, |request| {
        let Event::Request { path, node, error: Some(error) } = &request.event else { return None };
        let present = Vec::from_iter(
            excuses.iter().filter(|one| one.begin <= request.end && request.begin <= one.over),
        );
        let is_control = matches!(path, Path::Api | Path::Command);
        let is_explained = present.iter().any(|excuse| match excuse.harm {
            Harm::Any => true,
            Harm::Control => is_control,
            Harm::Database => *path == Path::Database,
            Harm::Traffic => !is_control,
            Harm::Entrance(at) => {
                at == *node && matches!(path, Path::Database | Path::Published | Path::Route)
            }
            Harm::Proxy(at) => at == *node && matches!(path, Path::Route | Path::Mesh),
            Harm::Tables(at) => at == *node && !is_control,
            Harm::Host(at) => {
                let is_noticed =
                    request.begin > excuse.begin + FAILOVER && request.end < excuse.healed;
                // With a second daemon away there may be no leader who could notice.
                let has_second = present.iter().any(|other| {
                    other.harm != excuse.harm && matches!(other.harm, Harm::Control | Harm::Host(_))
                });
                at == *node || is_control || *path == Path::Database || !is_noticed || has_second
            }
        });
        let took = request.end - request.begin;
        (!is_explained && *path != Path::Closed)
            .then(|| format!("{path:?} at {} fails after {took} ms: {error}", name(*node)))
    })
}

#[test]
fn a_harm_explains_only_its_own_paths_nodes_and_time() {
    let cases = [
        (Harm::Any, Path::Vip, 45, 50, true),
        (Harm::Any, Path::Vip, 9, 50, false),
        (Harm::Any, Path::Vip, 51, 50, false),
        (Harm::Any, Path::Vip, 101, 150, false),
        (Harm::Control, Path::Api, 20, 50, true),
        (Harm::Control, Path::Route, 20, 50, false),
        (Harm::Database, Path::Mesh, 20, 50, false),
        (Harm::Entrance(0), Path::Route, 20, 50, true),
        (Harm::Entrance(1), Path::Route, 20, 50, false),
        (Harm::Entrance(0), Path::Vip, 20, 50, false),
        (Harm::Proxy(0), Path::Published, 20, 50, false),
        (Harm::Tables(1), Path::Vip, 20, 50, false),
        (Harm::Traffic, Path::Api, 20, 50, false),
        (Harm::Host(0), Path::Published, 30, 50, true),
        (Harm::Host(1), Path::Published, 12, 50, true),
        (Harm::Host(1), Path::Published, 30, 50, false),
    ];
    for (harm, path, at, settled, is_explained) in cases {
        let failed = Event::Request { path, node: 0, error: Some(String::new()) };
        let history = [
            entry(10, 40, Event::Harm(harm)),
            entry(40, settled, Event::Settled),
            entry(at, at, failed),
        ];
        assert_eq!(check(&history).is_empty(), is_explained, "{harm:?} {path:?} {at}");
    }
}
