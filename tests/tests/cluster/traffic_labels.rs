//! Walks the declared effects of the traffic labels with real packets.

use crate::fixture::{own_swarm, sh, sh_fails};
use anyhow::ensure;
use shoal_labels::{
    AFFINITY, ALGORITHM, ALLOW_CLIENTS, ALLOW_FROM, CANARY_OF, CHECK, DENY_CLIENTS, Effect,
    FrontendKind, GROUP, HTTP_MAX_REQUESTS, PREFER, PREFER_LOCAL, SECOND_CHECK, TRAFFIC_LABELS,
    TrafficLabel, WAIT,
};
use shoal_tests::{Cluster, LbDrop, RunningTask, WEB_IMAGE, patiently, wait_for};
use std::{
    net::{Ipv4Addr, SocketAddr, TcpStream},
    thread,
    time::Duration,
};

/// Requests in a row. All reach the same of three tasks by chance once in thousands.
const COUNT: usize = 9;
/// Serves its host name as the page, and has a file of that name. [`SLOW_PAGE`] takes half a second.
const SERVER: &str = "mkdir /site; hostname >/site/index.html; touch /site/$(hostname); \
    mkdir /site/cgi-bin; printf \"#!/bin/sh\\nsleep 0.5; cat /crlf; hostname\" >/site/cgi-bin/slow; \
    printf \"\\r\\n\" >/crlf; \
    chmod +x /site/cgi-bin/slow; httpd -p 80 -h /site; httpd -f -p 81 -h /site";
const SLOW_PAGE: &str = "/cgi-bin/slow";
const CONNECT_TIME: Duration = Duration::from_secs(1);
const BASE_CHECK: &str = "http:80/";
const FAILING_CHECK: &str = "http:80/missing";
/// Added to each direction of the callers' node, so that only its own task is near.
const DISTANCE: Duration = Duration::from_millis(8);
/// A connection that does not wait is refused long before this.
const HELD: Duration = Duration::from_millis(500);

/// The pages that were served, up to the first failed request.
type Pages = Vec<String>;

/// A value for a label, and what it promises.
struct Case {
    service: &'static str,
    value: &'static str,
    holds: fn(FrontendKind, &Pages) -> bool,
}

fn all_from(host: &str, pages: &Pages) -> bool {
    pages.len() == COUNT && pages.iter().all(|page| page == host)
}

/// A frontend that rejects its client does so by silence, and these waits need not add up.
fn at_once(kinds: &[FrontendKind], check: impl Fn(&FrontendKind) + Sync) {
    thread::scope(|scope| {
        let check = &check;
        for kind in kinds {
            scope.spawn(move || check(kind));
        }
    });
}

fn case(label: &str) -> Case {
    let of_web = |value, holds| Case { service: "web", value, holds };
    let rejects: fn(FrontendKind, &Pages) -> bool = |_, pages| pages.is_empty();
    match label {
        ALGORITHM => of_web("round-robin", |_, pages| {
            let has_turns = pages.iter().zip(pages.iter().skip(3)).all(|(one, later)| one == later);
            pages.len() == COUNT && has_turns && pages[0] != pages[1]
        }),
        AFFINITY => {
            of_web("client-ip", |_, pages| pages.first().is_some_and(|one| all_from(one, pages)))
        }
        PREFER_LOCAL => of_web("true", |_, pages| all_from("node3", pages)),
        PREFER => of_web("near", |_, pages| all_from("node3", pages)),
        CHECK => of_web("http:80/node2", |kind, pages| match kind {
            FrontendKind::HostPort => pages.is_empty(),
            _ => all_from("node2", pages),
        }),
        CANARY_OF => Case {
            service: "next",
            value: "web -l shoal.lb.canary-weight=100",
            holds: |_, pages| all_from("next", pages),
        },
        ALLOW_FROM => of_web("nobody", rejects),
        ALLOW_CLIENTS => of_web("203.0.113.0/24", rejects),
        DENY_CLIENTS => of_web("0.0.0.0/0", rejects),
        other => panic!("{other} needs a case"),
    }
}

/// `web` has a task on each node, and a frontend of each kind. Callers enter at the third node.
struct Scene {
    cluster: Cluster,
    caller: RunningTask,
    task_address: Ipv4Addr,
}

impl Scene {
    fn new() -> Scene {
        let cluster = own_swarm(3);
        cluster.expect_drops(LbDrop::Denied);
        cluster.expect_drops(LbDrop::ClientRefused);
        let create = "shoal service create -d --network app --stop-grace-period 0s";
        let script = format!(
            "shoal http enable --ca own; shoal network create -d overlay app
             {create} --name web --mode global --hostname '{{{{.Node.Hostname}}}}' -p 8080:80 \
                -p mode=host,published=9090,target=80 -l {CHECK}={BASE_CHECK} \
                -l shoal.lb.check.interval=200ms -l shoal.lb.second-name=web-read \
                -l shoal.lb.second-check={BASE_CHECK} -l shoal.http.ports=81 -l traefik.enable=true \
                -l traefik.http.routers.web.entrypoints=web \
                -l 'traefik.http.routers.web.rule=PathPrefix(`/`)' \
                -l traefik.http.services.web.loadbalancer.server.port=80 {WEB_IMAGE} sh -c '{SERVER}'
             {create} --name caller --constraint node.hostname==node3 {WEB_IMAGE}"
        );
        sh(cluster.node(0), &script);
        let task = cluster.wait_for_tasks("web", 3, patiently()).unwrap().remove(0);
        let task_address = task.address_on(&cluster.network_id("app").unwrap()).unwrap();
        let caller = cluster.wait_for_tasks("caller", 1, patiently()).unwrap().remove(0);
        Scene { cluster, caller, task_address }
    }

    fn pages(&self, kind: FrontendKind) -> anyhow::Result<Pages> {
        match kind {
            FrontendKind::Vip => self.inside("web"),
            FrontendKind::SecondName => self.inside("web-read"),
            FrontendKind::TaskAddress => self.inside(&self.task_address.to_string()),
            FrontendKind::MeshPort => self.inside("web:81"),
            FrontendKind::PublishedPort => self.outside(8080),
            FrontendKind::HostPort => self.outside(9090),
            FrontendKind::Route => self.outside(80),
        }
    }

    fn inside(&self, host: &str) -> anyhow::Result<Pages> {
        let script = format!(
            "for i in $(seq {COUNT}); do timeout 2 wget -qO- http://{host}/ || break; done"
        );
        let output = self.cluster.exec(&self.caller, &script)?;
        Ok(output.stdout.lines().map(str::to_owned).collect())
    }

    fn outside(&self, port: u16) -> anyhow::Result<Pages> {
        let entry = SocketAddr::from((self.cluster.node(2).addr(), port));
        let client = self.cluster.client(0);
        // Rejected clients get no response, and a request would wait much longer for one.
        if client.in_network(|| TcpStream::connect_timeout(&entry, CONNECT_TIME))?.is_err() {
            return Ok(Pages::new());
        }
        let get = |_| client.http_get(&format!("http://{entry}/")).ok();
        let served = (0..COUNT).map_while(get).take_while(|response| response.status == 200);
        Ok(served.map(|response| response.body.trim().to_owned()).collect())
    }

    #[track_caller]
    fn expect(&self, what: &str, kind: FrontendKind, is_expected: impl Fn(&Pages) -> bool) {
        wait_for(&format!("{what} at the {}", kind.noun()), patiently(), || {
            let pages = self.pages(kind)?;
            ensure!(is_expected(&pages), "{pages:?}");
            Ok(())
        })
        .unwrap();
    }

    fn walk(&self, label: &TrafficLabel, Case { service, value, holds }: Case) {
        let name = label.name;
        let applies = |kind: &FrontendKind| label.effect(*kind) == Effect::Applies;
        for kind in FrontendKind::ALL.into_iter().filter(applies) {
            let is_plain = |pages: &Pages| pages.len() == COUNT && !holds(kind, pages);
            self.expect(&format!("traffic without {name}"), kind, is_plain);
        }
        let update = "shoal service update -d";
        let [set, reset] = match (service, name) {
            ("web", CHECK) => {
                [value, BASE_CHECK].map(|check| format!("{update} --label-add {name}={check} web"))
            }
            ("web", _) => [
                format!("{update} --label-add {name}={value} web"),
                format!("{update} --label-rm {name} web"),
            ],
            _ => [
                format!(
                    "shoal service create -d --name {service} --hostname {service} --network app \
                     --stop-grace-period 0s -l {name}={value} {WEB_IMAGE} sh -c '{SERVER}'"
                ),
                format!("shoal service rm {service}"),
            ],
        };
        sh(self.cluster.node(0), &set);
        let has_effect = |&kind: &FrontendKind| {
            self.expect(&format!("the effect of {name}"), kind, |pages| holds(kind, pages));
        };
        let kinds = Vec::from_iter(FrontendKind::ALL.into_iter().filter(applies));
        if name == ALGORITHM {
            // Frontends would take each other's turns.
            kinds.iter().for_each(has_effect);
        } else {
            at_once(&kinds, has_effect);
        }
        for kind in FrontendKind::ALL.into_iter().filter(|kind| !applies(kind)) {
            self.expect(&format!("traffic despite {name}"), kind, |pages| pages.len() == COUNT);
        }
        sh(self.cluster.node(0), &reset);
    }

    fn walk_at_a_distance(&self, label: &TrafficLabel) {
        let _delay = self.cluster.delay(2, DISTANCE).unwrap();
        let measure = || self.cluster.node(2).shoal(&["overlay", "check"]).unwrap();
        measure();
        thread::scope(|scope| {
            let walk = scope.spawn(|| self.walk(label, case(label.name)));
            // A measurement that began before the delay keeps its shortest round trip.
            while !walk.is_finished() {
                measure();
            }
        });
    }

    fn set_checks(&self, check: &str) {
        let labels = format!("--label-add {CHECK}={check} --label-add {SECOND_CHECK}={check}");
        sh(self.cluster.node(0), &format!("shoal service update -d {labels} web"));
    }

    /// One request, without a limit on its time.
    fn is_served(&self, kind: FrontendKind, path: &str) -> bool {
        let node = self.cluster.node(2).addr();
        let get = |url: String| {
            let script = format!("wget -qO- {url}{path}");
            self.cluster.exec(&self.caller, &script).unwrap().stdout.starts_with("node")
        };
        let visit = |port: u16| {
            let response = self.cluster.client(0).http_get(&format!("http://{node}:{port}{path}"));
            response.is_ok_and(|response| response.status == 200)
        };
        match kind {
            FrontendKind::Vip => get("web".to_owned()),
            FrontendKind::SecondName => get("web-read".to_owned()),
            FrontendKind::TaskAddress => get(self.task_address.to_string()),
            FrontendKind::MeshPort => get("web:81".to_owned()),
            FrontendKind::PublishedPort => visit(8080),
            FrontendKind::HostPort => visit(9090),
            FrontendKind::Route => visit(80),
        }
    }

    /// Requests that arrive while no task is ready are served once one is.
    fn walk_wait(&self, label: &TrafficLabel) {
        let manager = self.cluster.node(0);
        let applies = |kind: &FrontendKind| label.effect(*kind) == Effect::Applies;
        let kinds = Vec::from_iter(FrontendKind::ALL.into_iter().filter(applies));
        self.set_checks(FAILING_CHECK);
        at_once(&kinds, |&kind| {
            self.expect(&format!("no traffic without {WAIT}"), kind, Pages::is_empty);
        });
        sh(manager, &format!("shoal service update -d --label-add {WAIT}=2m web"));
        wait_for("the label on the callers' node", patiently(), || {
            let listed = sh(self.cluster.node(2), "shoal lb inspect web");
            ensure!(listed.contains(WAIT), "{listed}");
            Ok(())
        })
        .unwrap();
        thread::scope(|scope| {
            let request = |&kind| (kind, scope.spawn(move || self.is_served(kind, "/")));
            thread::sleep(HELD);
            let requests = Vec::from_iter(kinds.iter().map(request));
            thread::sleep(HELD);
            self.set_checks(BASE_CHECK);
            for (kind, request) in requests {
                assert!(request.join().unwrap(), "a request waits at the {}", kind.noun());
            }
        });
        sh(manager, &format!("shoal service update -d --label-rm {WAIT} web"));
    }

    /// Of two slow requests at once, a limit of one rejects the second.
    fn walk_max_requests(&self, label: &TrafficLabel) {
        let update = |change: &str| {
            sh(self.cluster.node(0), &format!("shoal service update -d {change} web"))
        };
        let expect = |kind: FrontendKind| {
            let expected = if label.effect(kind) == Effect::Applies { 1 } else { 2 };
            wait_for(&format!("{expected} responses at the {}", kind.noun()), patiently(), || {
                let served = thread::scope(|scope| {
                    let requests =
                        [(); 2].map(|()| scope.spawn(|| self.is_served(kind, SLOW_PAGE)));
                    requests
                        .into_iter()
                        .map(|request| usize::from(request.join().unwrap()))
                        .sum::<usize>()
                });
                ensure!(served == expected, "{served} were served");
                Ok(())
            })
            .unwrap();
        };
        update(&format!("--label-add {HTTP_MAX_REQUESTS}=1"));
        at_once(&FrontendKind::ALL, |&kind| expect(kind));
        update(&format!("--label-rm {HTTP_MAX_REQUESTS}"));
    }

    /// A group excludes the mesh port, so this comes last.
    fn walk_group(&self, label: &TrafficLabel) {
        let script = format!(
            "shoal service update -d --label-rm shoal.http.ports --label-add {GROUP}=pool web
             shoal service create -d --name member --hostname member --network app \
                --stop-grace-period 0s -l {GROUP}=pool -l {CHECK}={BASE_CHECK} \
                -l shoal.lb.second-name=web-read -l {SECOND_CHECK}={BASE_CHECK} \
                {WEB_IMAGE} sh -c '{SERVER}'"
        );
        sh(self.cluster.node(0), &script);
        let reaches_member = |pages: &Pages| pages.iter().any(|page| page == "member");
        wait_for("the member at the group's VIP", patiently(), || {
            let pages = self.inside("pool")?;
            ensure!(reaches_member(&pages), "{pages:?}");
            Ok(())
        })
        .unwrap();
        for kind in FrontendKind::ALL.into_iter().filter(|kind| *kind != FrontendKind::Vip) {
            match label.effect(kind) {
                Effect::Applies => self.expect("the member", kind, reaches_member),
                Effect::Exempt(_) => self.expect("only the service's tasks", kind, |pages| {
                    pages.len() == COUNT && !reaches_member(pages)
                }),
                Effect::Rejected => {}
            }
        }
    }
}

#[test]
fn each_label_works_at_the_frontends_that_its_row_declares() {
    let scene = Scene::new();
    let manager = scene.cluster.node(0);
    let tasks = || sh(manager, "shoal service ps -q web | sort");
    let first_tasks = tasks();
    let mut labels = Vec::from_iter(&TRAFFIC_LABELS);
    labels.sort_by_key(|label| label.name == GROUP);
    for label in labels {
        if FrontendKind::ALL.into_iter().any(|kind| label.effect(kind) == Effect::Rejected) {
            let add = format!("shoal service update -d --label-add {}=name web", label.name);
            sh_fails(manager, &add, "cannot be combined");
        }
        match label.name {
            PREFER => scene.walk_at_a_distance(label),
            WAIT => scene.walk_wait(label),
            HTTP_MAX_REQUESTS => scene.walk_max_requests(label),
            GROUP => scene.walk_group(label),
            // It applies at no frontend. The tests of exits show that its tasks still serve.
            shoal_labels::EGRESS_VIA => {}
            name => scene.walk(label, case(name)),
        }
    }
    assert_eq!(tasks(), first_tasks, "a label replaces no task");
}
