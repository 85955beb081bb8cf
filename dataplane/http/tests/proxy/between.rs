//! Requests between services. Each test moves its thread into a network namespace of its own, where its
//! tasks and its callers are, so it needs root.
mod balance;
mod bounds;
mod calls;
mod life;
mod other_protocols;
mod overload;
mod verdicts;

use crate::{as_sent, clients::*, echo::echoing, fixture::*, logins};
use rustix::{
    process::Signal,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use shoal_http::{Launch, Proxy};
use shoal_routes::*;
use std::{
    fs::File,
    io::Read,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsFd,
    process::{Command, Stdio},
    sync::Arc,
};
use tokio::{sync::broadcast, task::JoinHandle, time::timeout};

/// A new network namespace with `lo`.
fn namespace() -> File {
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", "ip link set lo up && echo && read end"]);
    let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let netns = File::open(format!("/proc/{}/ns/net", holder.id())).unwrap();
    holder.wait().unwrap();
    netns
}

fn enter(netns: &File) {
    move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
}

/// A proxy with the service `app`, which is the destination 1, and the caller `web`.
struct Between {
    proxy: Arc<Proxy>,
    launch: Launch,
    mesh: Mesh,
    /// Where `web` reaches `app`.
    at: SocketAddr,
    netns: File,
    reports: broadcast::Receiver<Arc<Traffic>>,
    running: JoinHandle<()>,
    directory: tempfile::TempDir,
}

impl Between {
    async fn new<const N: usize>() -> (Between, [Task; N]) {
        Between::launched(|_| {}).await
    }

    async fn launched<const N: usize>(change: fn(&mut Launch)) -> (Between, [Task; N]) {
        let (netns, directory) = (namespace(), tempfile::tempdir().unwrap());
        enter(&netns);
        let (traffic, reports) = broadcast::channel(256);
        let at = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut launch = Launch {
            is_mesh: true,
            wants_spans: true,
            traffic: Some(traffic),
            ..launch(directory.path(), at.ip())
        };
        change(&mut launch);
        let proxy = Proxy::new(launch.clone());
        let running = tokio::spawn(proxy.clone().run());
        let mut f =
            Between { proxy, launch, mesh: Mesh::new(), at, netns, reports, running, directory };
        let mut tasks = [(); N].map(|()| Task::deaf());
        for task in &mut tasks {
            task.listen(None).await;
        }
        let vip = Ipv4Addr::new(10, 0, 0, 2).into();
        f.app().destinations =
            vec![Destination { number: 1, vip, port: TASK_PORT, tasks: "net".into() }];
        f.serve("app", &tasks.each_ref()).await;
        f.pid().await;
        f.at = f.add("web").await;
        (f, tasks)
    }

    async fn pid(&self) -> u32 {
        let mut status = self.proxy.status();
        let runs = timeout(PATIENCE, status.wait_for(|status| status.pid.is_some())).await.is_ok();
        assert!(runs, "{:?}", status.borrow());
        status.borrow().pid.unwrap()
    }

    /// Adds a caller whose id, service and name are the same. Returns where it reaches `app`.
    async fn add(&self, name: &str) -> SocketAddr {
        self.add_in(name, &self.netns).await
    }

    async fn add_in(&self, name: &str, netns: &File) -> SocketAddr {
        enter(netns);
        let listener =
            socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None).unwrap();
        enter(&self.netns);
        listener.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into()).unwrap();
        listener.listen(1024).unwrap();
        let port = listener.local_addr().unwrap().as_socket().unwrap().port();
        let caller = Caller { id: name.into(), service: name.into(), name: name.into() };
        self.proxy
            .add_caller(caller, listener.into(), netns.try_clone().unwrap().into())
            .await
            .unwrap();
        SocketAddr::new(local_address(1, false), port)
    }

    fn service(&mut self, name: &str) -> &mut MeshService {
        let new = MeshService { name: name.into(), ..MeshService::default() };
        self.mesh.entry(name.into()).or_insert(new)
    }

    fn app(&mut self) -> &mut MeshService {
        self.service("app")
    }

    fn tasks(&mut self, service: &str) -> &mut ServiceTasks {
        self.service(service).tasks.entry("net".into()).or_default()
    }

    /// A task's id is its address.
    async fn serve(&mut self, service: &str, tasks: &[&Task]) {
        self.tasks(service).serving = tasks.iter().map(|task| (task.id(), task.address)).collect();
        self.send().await;
    }

    /// Sets the labels of `app`, with their names after `shoal.http.`.
    async fn label(&mut self, labels: &[(&str, &str)]) {
        let whole =
            labels.iter().map(|(key, value)| (format!("shoal.http.{key}"), value.to_string()));
        self.app().labels = whole.collect();
        self.send().await;
    }

    async fn send(&self) {
        self.proxy.set_mesh(self.mesh.clone()).await;
    }

    async fn client(&self, is_http2: bool) -> Client {
        Client::over(tcp(self.at).await, is_http2).await
    }

    /// The value of the metric's row that begins so.
    async fn metric(&self, row: &str) -> u64 {
        let (text, row) = (self.proxy.metrics().await.unwrap(), format!("shoal_mesh_{row} "));
        text.lines().find_map(|line| line.strip_prefix(&row)).map_or(0, |n| n.parse().unwrap())
    }

    async fn refused(&self, reason: &str) -> u64 {
        self.metric(&format!("refused_total{{caller=\"web\",reason=\"{reason}\"}}")).await
    }

    async fn counted(&mut self, service: &str, requests: u64) -> (ServiceTraffic, Vec<Span>) {
        counted(&mut self.reports, service, requests).await
    }
}

impl Drop for Between {
    fn drop(&mut self) {
        self.running.abort();
        if let Some(pid) = self.proxy.status().borrow().pid {
            signal(pid, Signal::KILL);
        }
        let log = std::fs::read_to_string(&self.launch.log).unwrap_or_default();
        assert!(std::thread::panicking() || !log.contains("panicked"), "{log}");
        eprint!("{log}");
    }
}

#[tokio::test]
async fn a_request_and_its_response_pass_unchanged_in_the_version_that_the_caller_speaks() {
    let (f, [task]) = Between::new().await;
    let sent = [("x-forwarded-for", "192.0.2.1"), ("tracestate", "a=b"), ("give-x-own", "1")];
    let lines = "x-forwarded-for: 192.0.2.1\ntracestate: a=b\ngive-x-own: 1\n\n";
    for (is_http2, start) in [
        (false, "GET //a/../%7e?q=%20\nhost: app.test\n"),
        (true, "GET http://app.test//a/../%7e?q=%20\n"),
    ] {
        let answer = f.client(is_http2).await.ask("GET app//a/../%7e?q=%20", &sent).await;
        assert_eq!(answer.text(), format!("{start}{lines}"));
        let mut names: Vec<_> = answer.headers.keys().map(|name| name.as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, ["content-length", "date", "task", "x-own"]);
    }
    assert_echoes(&mut websocket(f.at).await).await;
    assert_eq!(task.requests(), 3);
}

#[tokio::test]
async fn targets_names_many_headers_and_a_switch_with_a_body_arrive_unchanged() {
    let (mut f, []) = Between::new().await;
    f.serve("app", &[&echoing().await]).await;
    as_sent::assert_heads_arrive(f.at).await;
}

#[tokio::test]
async fn a_login_stays_with_the_connection_of_the_caller() {
    let (mut f, []) = Between::new().await;
    let tasks = [echoing().await, echoing().await];
    f.serve("app", &tasks.each_ref()).await;
    logins::assert_logins_stay(f.at, &tasks, false).await;
}

#[tokio::test]
async fn the_first_request_of_a_connection_may_come_later_than_a_head_may_take() {
    let (f, [_task]) = Between::launched(impatient).await;
    let clients = [f.client(false).await, f.client(true).await];
    tokio::time::sleep(3500 * MS).await;
    for mut client in clients {
        assert_eq!(client.ask("GET app/", &[]).await.status, 200);
    }
}

#[tokio::test]
async fn a_caller_that_half_closes_after_its_request_gets_the_response() {
    let (f, [_task]) = Between::new().await;
    let answer = half_closed(f.at, "GET / HTTP/1.0\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.0 200 OK"), "{answer}");
}

#[tokio::test]
async fn a_caller_of_http_1_0_is_told_that_a_body_without_a_length_ends_its_connection() {
    let (f, [_task]) = Between::new().await;
    let answer = raw(f.at, "GET /long HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await;
    let option = answer.lines().find_map(|line| line.strip_prefix("Connection: "));
    assert_eq!(option, Some("close"));
}

#[tokio::test]
async fn a_response_without_a_date_gets_none() {
    let (mut f, []) = Between::new().await;
    let task = bounds::answering("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na").await;
    f.serve("app", &[&task]).await;
    let answer = raw(f.at, "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
    assert_eq!(answer, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nConnection: close\r\n\r\na");
}

#[tokio::test]
async fn a_caller_reaches_only_what_its_own_namespace_reaches() {
    let (f, [task]) = Between::new().await;
    assert_eq!(f.client(false).await.ask("GET app/", &[]).await.status, 200);
    let apart = namespace();
    let at = f.add_in("apart", &apart).await;
    enter(&apart);
    let mut client = Client::one(at).await;
    enter(&f.netns);
    assert_eq!(client.ask("GET app/", &[]).await.status, 502);
    assert_eq!(task.requests(), 1);
}

#[tokio::test]
async fn a_destination_of_ipv6_leads_to_the_tasks_addresses_of_ipv6() {
    let (mut f, [_task]) = Between::new().await;
    let (local, mut task) = (local_address(2, true), Task::deaf());
    let add = ["address", "add", &local.to_string(), "dev", "lo", "nodad"];
    assert!(Command::new("ip").args(add).status().unwrap().success());
    task.address = Ipv6Addr::LOCALHOST.into();
    task.listen(None).await;
    let vip = "fd00::2".parse().unwrap();
    f.app().destinations.push(Destination { number: 2, vip, port: TASK_PORT, tasks: "six".into() });
    f.app().tasks.entry("six".into()).or_default().serving.insert(task.id(), task.address);
    f.send().await;
    let mut client = Client::one(SocketAddr::new(local, f.at.port())).await;
    assert_eq!(client.ask("GET app/", &[]).await.header("task"), "::1");
    assert_ne!(f.client(false).await.ask("GET app/", &[]).await.header("task"), "::1");
}

#[tokio::test]
async fn a_policy_holds_for_each_request_also_on_a_connection_that_was_open_before_it() {
    let (mut f, tasks) = Between::new::<2>().await;
    let mut client = f.client(false).await;
    assert_eq!(client.ask("DELETE app/", &[]).await.status, 200);
    let rule = |from: &str, port| Access { from: from.into(), port, ..Access::default() };
    let (methods, prefixes) = (vec!["GET".into()], vec!["/public".into()]);
    let reading = Access { methods, prefixes, ..rule("web", Some(TASK_PORT)) };
    f.app().access = Some(vec![reading, rule("web", Some(1)), rule("admin", None)]);
    f.send().await;
    for (line, status) in [
        ("GET app/public/a", 200),
        ("DELETE app/public/a", 403),
        ("GET app/", 403),
        ("GET app/public/../a", 403),
    ] {
        assert_eq!(client.ask(line, &[]).await.status, status, "{line}");
    }
    assert_eq!(f.refused("policy").await, 3);
    for (caller, status) in [("admin", 200), ("stranger", 403)] {
        assert_eq!(
            Client::one(f.add(caller).await).await.ask("PUT app/", &[]).await.status,
            status
        );
    }
    let mut itself = Client::one(f.add(&tasks[1].id()).await).await;
    for _ in 0..4 {
        assert_eq!(itself.ask("PUT app/", &[]).await.header("task"), tasks[1].id());
    }
}

#[tokio::test]
async fn a_sampled_trace_gets_a_span_that_is_the_tasks_parent() {
    let (mut f, [task]) = Between::new().await;
    let (trace, parent, mut client) = ("ab".repeat(16), "0c".repeat(8), f.client(false).await);
    let [other, sampled] = ["00", "01"].map(|flags| format!("00-{trace}-{parent}-{flags}"));
    let answer = client.ask("GET app/", &[("traceparent", &other)]).await;
    assert!(answer.saw(&format!("traceparent: {other}")));
    let answer =
        client.ask("GET app/a?secret", &[("traceparent", &sampled), ("status", "500")]).await;
    let [span] = &f.counted("app", 2).await.1[..] else { panic!("not one span") };
    assert!(span.id != parent && answer.saw(&format!("traceparent: 00-{trace}-{}-01", span.id)));
    assert_eq!([&span.trace, &span.parent, &span.task], [&trace, &parent, &task.id()]);
    assert_eq!(
        [&span.caller, &span.service, &span.method, &span.path],
        ["web", "app", "GET", "/a"]
    );
    assert_eq!((span.status, span.is_error, span.attempts), (500, true, 1));
    assert!(span.start > 0 && span.end > span.start);
}
