//! Generated requests go through this proxy and through Traefik to a task that echoes their bytes.
//! The two may differ only as the manual says.
use crate::{echo::*, fixture::*};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::json;
use shoal_routes::{EntryPoint, Middleware};
use std::{collections::BTreeSet, env, ffi::OsStr, fs, net::SocketAddr, path::Path};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

const REQUESTS: usize = 600;
/// That of an entry point that leaves paths alone.
const RAW_PORT: u16 = 18082;
const MANUAL: &str = include_str!("../../../../docs/ingress/traefik.md");

const METHODS: &[&str] = &["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "get"];
const SEGMENTS: &[&str] =
    &["a", "", ".", "..", "B.c", "a;b=c", "a:b@c", "!$&'()*+,=", "[1]", "%20", "%25", "%C3%A9"];
const ENCODED_SEGMENTS: &[&str] = &["a", "a%2Fb", "%3F%23", "%2f", "%7e%41", "%5C", "%FF"];
const RAW_SEGMENTS: &[&str] = &["\"", "<a>", "`", "{|}", "^", "a\\b", "\u{c3}\u{a9}", "\u{e9}"];
const FIELDS: &[&str] = &[
    "Cookie: a=b; c=d|Cookie: e=f",
    "X-Twice: 2|Accept: */*|X-Twice: 1",
    "X-Empty:",
    "X-Blanks: \t a \t b  ",
    "X-Bytes: \u{e9}\u{ff}\"\\",
    "X_under.score~: 1",
    "User-Agent: a/1",
    "Authorization: Bearer a",
    "Range: bytes=0-1|If-None-Match: \"a\"",
    "Connection: keep-alive, X-Hop|X-Hop: 1|Keep-Alive: timeout=5",
    "Proxy-Authorization: Basic YTpi|Proxy-Connection: keep-alive",
    "Te: trailers, deflate",
    "X-Forwarded-For: 192.0.2.1|X-Real-Ip: 192.0.2.1|x-forwarded-proto: https",
    "X-Forwarded-Host: other.test|X-Forwarded-Prefix: /a|Via: 1.1 a",
];
const SWITCHES: &[&str] = &[
    "Connection: Upgrade|Upgrade: websocket|Sec-WebSocket-Key: a|sec-websocket-version: 13",
    "Connection: upgrade|Upgrade: tcp",
    "Upgrade: websocket",
];
const BODIES: &[&str] = &[
    "|",
    "Content-Length: 5||a\0\u{ff}<\n",
    "Content-Length: 2|Content-Length: 2||ab",
    "Expect: 100-continue|Content-Length: 2||ab",
    "Transfer-Encoding: chunked||1;a=b|a|00A|0123456789|0||",
    "Expect: 100-Continue|Transfer-Encoding: Chunked||2|ab|0||",
];
/// Both refuse these.
const FAULTS: &[fn(&mut Case)] = &[
    |case| case.path += "%zz",
    |case| case.path += "a b",
    |case| case.query = "?\x7f".into(),
    |case| case.add("Host: other.test"),
    |case| case.add("X : a"),
    |case| case.add("X: a\0"),
    |case| case.body = "Content-Length: 1|Content-Length: 2||ab",
    |case| case.body = "Transfer-Encoding: gzip, chunked||0||",
];

/// The start of its row in the manual, the starts of the facts that it changes, and how it is brought about.
type Difference = (&'static str, &'static [&'static str], fn(&mut Case));
const ALL: &[&str] = &[""];

const DIFFERENCES: &[Difference] = &[
    ("names such as `SOAPAction`", &["soapaction", "x-a"], |case| case.add("SOAPAction: a|x-a: b")),
    ("no `Accept-Encoding`", &["accept-encoding"], |case| case.fields.clear()),
    ("`Pragma: no-cache`", &["cache-control"], |case| case.add("Pragma: no-cache")),
    ("two `User-Agent`", &["user-agent"], |case| case.add("User-Agent: b|User-Agent: c")),
    ("`Forwarded` from", &["forwarded"], |case| case.add("Forwarded: for=192.0.2.1")),
    ("`Content-Length: 0`", &["content-length"], |case| case.body = "Content-Length: 0||"),
    ("trailers", &["x-sum", "trailer"], |case| {
        case.body = "Trailer: X-Sum|Transfer-Encoding: chunked||1|a|0|X-Sum: 1||";
    }),
    ("`Upgrade: h2c`", &["connection", "upgrade", "switch"], |case| {
        case.switch = Some("Connection: Upgrade|Upgrade: h2c");
    }),
    ("another `Expect`", ALL, |case| case.body = "Expect: more||"),
    ("`;` in a query", &["query"], |case| case.query = "?a;b".into()),
    ("`#` in a path", ALL, |case| case.path += "#a"),
    ("`%2F` and a raw", &["path"], |case| case.path = "/a%2Fb/\"".into()),
    ("`%7e` or a raw", &["path"], |case| (case.port, case.path) = (RAW_PORT, "/%7e/<".into())),
    ("`%00`, or `..` beside", ALL, |case| case.path += "/%00"),
    ("`%00`, or `..` beside", ALL, |case| case.path += "/..%2Fa"),
    ("a header folded", ALL, |case| case.add("X-Folded: a| b")),
    ("a head of more than", ALL, |case| case.add_many(1100)),
    ("a head of more than", ALL, |case| case.add(&format!("X: {}", "x".repeat(200_000)))),
];

/// In headers and bodies, `|` ends a line.
struct Case {
    port: u16,
    method: &'static str,
    host: &'static str,
    is_absolute: bool,
    path: String,
    query: String,
    fields: Vec<String>,
    switch: Option<&'static str>,
    body: &'static str,
}

impl Case {
    fn new(random: &mut StdRng) -> Case {
        let kinds = [
            (PORT, SEGMENTS),
            (RAW_PORT, SEGMENTS),
            (PORT, ENCODED_SEGMENTS),
            (PORT, RAW_SEGMENTS),
        ];
        let (port, segments) = *kinds.choose(random).unwrap();
        let path = (0..random.random_range(1..5)).flat_map(|_| ["/", pick(segments, random)]);
        let path = path.collect();
        let query = (0..random.random_range(0..12)).map(|_| random.random_range('!'..='\u{a0}'));
        let query: String = query.filter(|one| !";\x7f".contains(*one)).collect();
        let fields = FIELDS.iter().filter(|_| random.random_bool(0.2));
        let fields = fields.chain(&["Accept-Encoding: br"]).map(|text| text.to_string()).collect();
        let mut case = Case {
            port,
            method: pick(METHODS, random),
            host: pick(&["app.test", "APP.test:8080", "app.test.", "buffered.test"], random),
            is_absolute: random.random_bool(0.1),
            path,
            query: if random.random_bool(0.7) { format!("?{query}") } else { String::new() },
            fields,
            switch: random.random_bool(0.2).then(|| pick(SWITCHES, random)),
            body: pick(BODIES, random),
        };
        if random.random_bool(0.1) {
            case.add_many(random.random_range(90..300));
        }
        case
    }

    fn add(&mut self, fields: &str) {
        self.fields.push(fields.into());
    }

    fn add_many(&mut self, count: usize) {
        self.fields.extend((0..count).map(|number| format!("X-{}: {number}", number % 80)));
    }

    fn text(&self) -> String {
        let Case { method, host, path, query, body, .. } = self;
        let start = if self.is_absolute { format!("http://{host}") } else { String::new() };
        let fields = self.switch.into_iter().chain(self.fields.iter().map(String::as_str));
        let fields: String = fields.flat_map(|field| [field, "|"]).collect();
        let rest = format!("|Host: {host}|{fields}{body}").replace('|', "\r\n");
        format!("{method} {start}{path}{query} HTTP/1.1{rest}")
    }

    /// The status, and all that the task has got. Only among headers of one name does the order count.
    async fn facts(&self, proxy: SocketAddr) -> BTreeSet<String> {
        let answer = Line::to((proxy.ip(), self.port).into()).await.ask(&self.text()).await;
        let Message { first, fields, body } = answer.echoed();
        let (path, query) = first.split_at(first.find('?').unwrap_or(first.len()));
        let mut facts = BTreeSet::from([
            format!("status {}", answer.status()),
            format!("switch {}", answer.fields.contains(&"Interim: 101".into())),
            format!("path {path}"),
            format!("query {query}"),
            format!("body {body}"),
        ]);
        let mut counts = std::collections::HashMap::new();
        for field in &fields {
            let name = field.split(':').next().unwrap().to_lowercase();
            let place = counts.entry(name.clone()).and_modify(|count| *count += 1).or_insert(1);
            facts.insert(format!("{name} {place} {field}"));
        }
        facts
    }
}

fn pick(all: &[&'static str], random: &mut StdRng) -> &'static str {
    all.choose(random).unwrap()
}

async fn shoal(task: &Task) -> Fixture {
    let mut f = Fixture::new(&[task]).await;
    let buffering = Middleware::Buffering { max_request: 0, max_response: 0 };
    f.route("buffered", "app", vec![buffering]).await;
    let raw = EntryPoint { port: RAW_PORT, raw_paths: true, ..EntryPoint::default() };
    f.settings.entry_points.insert("raw".into(), raw);
    f.table.routers.iter_mut().for_each(|router| router.entry_points.push("raw".into()));
    f.send().await;
    f
}

async fn traefik(program: &OsStr, directory: &Path, task: &Task) -> (Child, SocketAddr) {
    let (file, address) = (directory.join("routes.yml"), address());
    let url = format!("http://{}:{TASK_PORT}", task.address);
    let routes = json!({ "http": {
        "routers": {
            "app": { "rule": "Host(`app.test`)", "service": "app" },
            "buffered": { "rule": "Host(`buffered.test`)", "service": "app", "middlewares": ["m"] },
        },
        "middlewares": { "m": { "buffering": { "memRequestBodyBytes": 1000 } } },
        "services": { "app": { "loadBalancer": { "servers": [{ "url": url }] } } },
    }});
    fs::write(&file, routes.to_string()).unwrap();
    let mut command = Command::new(program);
    command.env_clear().current_dir(directory).kill_on_drop(true).args([
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        "--log.level=FATAL",
        "--entryPoints.raw.http.sanitizePath=false",
        &format!("--entryPoints.raw.address={address}:{RAW_PORT}"),
        &format!("--entryPoints.web.address={address}:{PORT}"),
        &format!("--providers.file.filename={}", file.display()),
    ]);
    let process = command.spawn().unwrap();
    for at in [PORT, RAW_PORT].map(|port| SocketAddr::new(address, port)) {
        let request = "GET / HTTP/1.1\r\nHost: app.test\r\n\r\n";
        until("Traefik", async || TcpStream::connect(at).await.is_ok()).await;
        until("its routes", async || Line::to(at).await.ask(request).await.status() == "200").await;
    }
    (process, (address, PORT).into())
}

#[tokio::test]
async fn a_task_gets_what_it_gets_from_traefik_but_for_the_differences_in_the_manual() {
    let program = env::var_os("SHOAL_TRAEFIK").expect("SHOAL_TRAEFIK names Traefik's program");
    let task = echoing().await;
    let f = shoal(&task).await;
    let (_process, at) = traefik(&program, f.directory.path(), &task).await;
    let (mut random, mut wrong, mut shown) = (StdRng::seed_from_u64(1), vec![], BTreeSet::new());
    for number in 0..REQUESTS {
        let mut case = Case::new(&mut random);
        // About every second request has neither a known difference nor a fault.
        let turn = number % (2 * (DIFFERENCES.len() + FAULTS.len()));
        let known = DIFFERENCES.get(turn);
        let mut changes = DIFFERENCES.iter().map(|known| &known.2).chain(FAULTS);
        let change = changes.nth(turn).inspect(|change| change(&mut case));
        let (ours, theirs) = tokio::join!(case.facts(f.at), case.facts(at));
        assert!(change.is_some() || ours.contains("status 200"), "{:?}: {ours:?}", case.text());
        shown.extend((ours != theirs).then_some(turn));
        let is_new = |fact: &&String| {
            known.is_none_or(|(_, starts, _)| !starts.iter().any(|start| fact.starts_with(start)))
        };
        let [ours, theirs] = [ours.difference(&theirs), theirs.difference(&ours)]
            .map(|facts| facts.filter(is_new).collect::<Vec<_>>());
        if ours != theirs {
            wrong.push(format!("{:?}\n  Shoal: {ours:?}\n  Traefik: {theirs:?}", case.text()));
        }
    }
    for (turn, (row, ..)) in DIFFERENCES.iter().enumerate() {
        if !shown.contains(&turn) {
            wrong.push(format!("no longer a difference: {row}"));
        }
        if !MANUAL.contains(&format!("\n| {row}")) {
            wrong.push(format!("not in the manual: {row}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
