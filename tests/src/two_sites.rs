//! A service that prefers near tasks, with one task in the caller's site and one in another.

use crate::{Cluster, Delay, Page, RunningTask, WEB_IMAGE, patiently, wait_for, web_image};
use anyhow::ensure;
use std::time::Duration;

/// The round trip between the sites.
const APART: Duration = Duration::from_millis(40);
/// The only node of the other site.
const FAR_NODE: usize = 2;

/// A way by which requests reach the service from the first node.
#[derive(Clone, Copy, Debug)]
pub enum Entrance {
    /// Balanced by connection.
    Vip,
    /// Balanced by request.
    Mesh,
    /// Through the ingress proxy.
    Route,
    /// Through the routing mesh.
    PublishedPort,
}

impl Entrance {
    /// Every entrance.
    pub const ALL: [Entrance; 4] =
        [Entrance::Vip, Entrance::Mesh, Entrance::Route, Entrance::PublishedPort];
}

/// The service `web` on a cluster of three nodes with one client.
pub struct TwoSites<'a> {
    cluster: &'a Cluster,
    /// The calling task, on the first node.
    pub caller: RunningTask,
    /// The task on the second node.
    pub near: RunningTask,
    _distance: Delay<'a>,
}

impl<'a> TwoSites<'a> {
    /// Deploys the service, and waits until every entrance prefers the near task.
    pub fn deploy(cluster: &'a Cluster) -> anyhow::Result<TwoSites<'a>> {
        cluster.load_image(&web_image()?)?;
        let distance = cluster.delay(FAR_NODE, APART / 2)?;
        let script = format!(
            "shoal network create -d overlay app
             shoal http enable --ca own
             shoal service create -d --name caller --network app \
                 --constraint node.hostname==node1 {WEB_IMAGE}
             shoal service create -d --name web --network app --mode global -p 8080:80 \
                 --constraint node.hostname!=node1 --label shoal.lb.prefer=near \
                 --label shoal.http.ports=81 --label shoal.http.host=web.internal {WEB_IMAGE} \
                 sh -c 'httpd -p 81 -h /www; httpd -p 80 -h /www; exec sleep 1000000'"
        );
        cluster.node(0).shell(&script)?.ok()?;
        let caller = cluster.wait_for_tasks("caller", 1, patiently())?.remove(0);
        let mut tasks = cluster.wait_for_tasks("web", 2, patiently())?;
        tasks.sort_by_key(|task| task.node);
        let sites = TwoSites { cluster, caller, near: tasks.remove(0), _distance: distance };
        wait_for("measured round trips", patiently(), || {
            // A busy machine can spoil a measurement, and the check repeats it.
            cluster.node(0).shoal(&["overlay", "check"])?.ok()?;
            for entrance in Entrance::ALL {
                ensure!(sites.near_responses(entrance, 20)? == 20, "{entrance:?}");
            }
            Ok(())
        })?;
        Ok(sites)
    }

    /// Sends requests, which must all succeed, and counts the responses of the near task.
    pub fn near_responses(&self, entrance: Entrance, count: usize) -> anyhow::Result<usize> {
        let inside = |port: u16| {
            let script = format!("for i in $(seq {count}); do wget -qO- http://web:{port}/; done");
            self.cluster.exec(&self.caller, &script)
        };
        let outside = |site: &str| {
            let node = format!("::{}:", self.cluster.node(0).addr());
            let urls = format!("{site}/?[1-{count}]");
            let curl = ["curl", "-q", "-sSfk", "--noproxy", "*", "--connect-to", &node, &urls];
            self.cluster.client(0).run(&curl)
        };
        let outcome = match entrance {
            Entrance::Vip => inside(80),
            Entrance::Mesh => inside(81),
            Entrance::Route => outside("https://web.internal"),
            Entrance::PublishedPort => outside("http://web.internal:8080"),
        };
        let pages: Vec<Page> = outcome?.ok()?.lines().map(Page::parse).collect::<Result<_, _>>()?;
        ensure!(
            pages.len() == count,
            "{entrance:?}: {} of {count} requests succeeded",
            pages.len()
        );
        Ok(pages.iter().filter(|page| self.near.container.starts_with(&page.task)).count())
    }
}
