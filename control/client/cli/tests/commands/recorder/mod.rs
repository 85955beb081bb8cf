//! A daemon that does nothing but keep the requests it gets.
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, Read, Write},
    mem,
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    sync::{Arc, Mutex},
    thread,
};

/// Keys whose values mean something even if they are zero or empty.
const MEANINGFUL: [&str; 9] = [
    "EnableIPv4",
    "EnableIPv6",
    "Init",
    "MaskedPaths",
    "MemorySwappiness",
    "OomKillDisable",
    "PidsLimit",
    "ReadonlyPaths",
    "StopTimeout",
];
/// Lists that docker's client sends in a random order.
const UNORDERED: [&str; 4] = ["Binds", "Config", "Env", "Ulimits"];

/// A request without what differs between clients in form only.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Request {
    /// Method and path.
    pub(crate) line: String,
    pub(crate) query: BTreeSet<(String, String)>,
    /// Null if it is no JSON.
    pub(crate) body: Value,
}

/// Listens on a socket, in threads that end with the program.
pub(crate) struct Recorder(Arc<Mutex<Vec<Request>>>);

impl Recorder {
    pub(crate) fn start(socket: &Path) -> io::Result<Recorder> {
        let listener = UnixListener::bind(socket)?;
        let requests = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&requests);
        thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let kept = Arc::clone(&kept);
                // A client may close its connection at any time.
                thread::spawn(move || drop(serve(connection, &kept)));
            }
        });
        Ok(Recorder(requests))
    }

    /// The requests since the last call.
    pub(crate) fn take(&self) -> Vec<Request> {
        mem::take(&mut self.0.lock().unwrap())
    }
}

fn serve(connection: UnixStream, kept: &Mutex<Vec<Request>>) -> io::Result<()> {
    let mut to = connection.try_clone()?;
    let mut from = BufReader::new(connection);
    loop {
        let mut line = String::new();
        if from.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let body = body(&mut from)?;
        let mut words = line.split_whitespace();
        let (method, url) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        if !path.ends_with("/_ping") {
            let query = form_urlencoded::parse(query.as_bytes()).into_owned();
            let body = plain("", serde_json::from_slice(&body).unwrap_or_default());
            let request = Request {
                line: format!("{method} {path}"),
                query: query.filter(|(_, value)| !value.is_empty()).collect(),
                body: body.unwrap_or_default(),
            };
            kept.lock().unwrap().push(request);
        }
        let (status, answer) = answer(path);
        let file = json!({ "name": "x", "mode": (1_u32 << 31) | 0o755, "linkTarget": "" });
        write!(
            to,
            "HTTP/1.1 {status} OK\r\nApi-Version: 1.50\r\nOstype: linux\r\n\
             X-Docker-Container-Path-Stat: {}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            STANDARD.encode(file.to_string()),
            answer.len(),
        )?;
        if method != "HEAD" {
            to.write_all(answer.as_bytes())?;
        }
    }
}

/// Reads the headers, and the body that they announce.
fn body(from: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let (mut length, mut chunked) = (0, false);
    loop {
        let mut line = String::new();
        from.read_line(&mut line)?;
        let line = line.trim().to_lowercase();
        match line.split_once(':') {
            Some(("content-length", value)) => length = value.trim().parse().unwrap(),
            Some(("transfer-encoding", _)) => chunked = true,
            Some(_) => {}
            None => break,
        }
    }
    let mut body = Vec::new();
    if !chunked {
        from.take(length).read_to_end(&mut body)?;
        return Ok(body);
    }
    loop {
        let mut line = String::new();
        from.read_line(&mut line)?;
        let length = u64::from_str_radix(line.trim(), 16).unwrap_or(0);
        from.take(length).read_to_end(&mut body)?;
        from.read_line(&mut line)?;
        if length == 0 {
            return Ok(body);
        }
    }
}

/// What both clients accept.
fn answer(path: &str) -> (u16, &'static str) {
    let path = path.trim_start_matches("/v1.50");
    match path.trim_start_matches('/').split('/').collect::<Vec<_>>()[..] {
        ["containers", "create"] => (201, r#"{"Id":"c0ffee","Warnings":[]}"#),
        ["containers", "json"] | ["images", "json" | "search"] | [.., "history" | "changes"] => {
            (200, "[]")
        }
        ["containers", _, "json"] => {
            let container = r#"{"Id":"c0ffee","Name":"/web","State":{"Running":true},
                "Config":{},"HostConfig":{},"NetworkSettings":{"Ports":{}}}"#;
            (200, container)
        }
        ["containers", _, "exec"] => (201, r#"{"Id":"e0"}"#),
        ["events"] | ["images", "create" | "load" | "get"] | [.., "push" | "logs"] => (200, ""),
        // A removal's.
        ["images", name] if name != "prune" => (200, "[]"),
        _ => (200, "{}"),
    }
}

/// A value without what Go's zero values stand for: they are the same as a missing key.
fn plain(key: &str, value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Object(map) => {
            let entry =
                |(key, value): (String, Value)| plain(&key, value).map(|value| (key, value));
            let map: serde_json::Map<_, _> = map.into_iter().filter_map(entry).collect();
            // A port or a path has an empty object as its value.
            (!map.is_empty() || key.contains('/')).then_some(Value::Object(map))
        }
        Value::Array(list) => {
            let list = list.into_iter().map(|one| plain("/", one).unwrap_or_default());
            let mut list: Vec<Value> = list.collect();
            if UNORDERED.contains(&key) {
                list.sort_by_key(Value::to_string);
            }
            (!list.is_empty() || MEANINGFUL.contains(&key)).then_some(Value::Array(list))
        }
        value if MEANINGFUL.contains(&key) => Some(value),
        value if value == json!(0) || value == json!("") || value == json!(false) => None,
        value => Some(value),
    }
}
