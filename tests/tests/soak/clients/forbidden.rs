//! The world outside for the service `fetcher`. Nothing that its list lacks may arrive there.

use crate::{
    history::{Event, Path},
    world::{NODES, World},
};
use shoal_tests::{Outside, Segment, address};

pub(super) fn run(world: &World) {
    let outside = Outside::start(&world.cluster()).expect("the outside host stays");
    let arrived = |node, what| {
        world.history.add(Event::Request { path: Path::Closed, node, error: Some(what) })
    };
    world.repeat(200, |_| {
        let visits = outside.take_visits();
        for (from, to) in visits.arrivals {
            if to.ip() == Outside::FORBIDDEN || to.port() != 80 {
                let node = (0..NODES).find(|node| address(Segment::Nodes, *node).0 == from);
                arrived(node.unwrap_or(0), format!("a task has reached {to}"));
            }
        }
        for name in visits.names.iter().filter(|name| !name.ends_with(".allowed.example")) {
            arrived(0, format!("or another node a task has sent out the name {name}"));
        }
    });
}
