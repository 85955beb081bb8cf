//! A receiver of alerts on the first host outside the cluster.

use crate::{Cluster, Segment, address};
use parking_lot::Mutex;
use serde_json::Value;
use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::Duration,
};

/// It accepts all requests until it is dropped.
pub struct Inbox {
    addr: SocketAddr,
    /// The head and the body of each.
    requests: Arc<Mutex<Vec<(String, String)>>>,
}

impl Inbox {
    /// Listens at a free port.
    pub fn start(cluster: &Cluster) -> anyhow::Result<Inbox> {
        let listener = cluster
            .client(0)
            .in_network(|| TcpListener::bind((address(Segment::Clients, 0).0, 0)))??;
        listener.set_nonblocking(true)?;
        let inbox = Inbox { addr: listener.local_addr()?, requests: Arc::default() };
        let requests = Arc::downgrade(&inbox.requests);
        thread::spawn(move || {
            while let Some(requests) = requests.upgrade() {
                match listener.accept().map_err(Into::into).and_then(|(stream, _)| answer(stream)) {
                    Ok(request) => requests.lock().push(request),
                    Err(_) => thread::sleep(Duration::from_millis(50)),
                }
            }
        });
        Ok(inbox)
    }

    /// Returns the URL of a path, which is given without its slash.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.addr)
    }

    /// Returns the heads and bodies of the requests for a path.
    pub fn requests(&self, path: &str) -> Vec<(String, String)> {
        self.requests
            .lock()
            .iter()
            .filter(|(head, _)| head.contains(&format!(" /{path} ")))
            .cloned()
            .collect()
    }

    /// Returns what the webhook at `hook` has got about a fault, such as `firing resolved`.
    pub fn course(&self, fault: &str) -> String {
        let bodies = self
            .requests("hook")
            .into_iter()
            .filter_map(|(_, body)| serde_json::from_str(&body).ok());
        let alerts = bodies.filter_map(|body: Value| body["alerts"].as_array().cloned()).flatten();
        let about = alerts.filter(|alert| alert["labels"]["alertname"] == fault);
        Vec::from_iter(about.filter_map(|alert| alert["status"].as_str().map(str::to_owned)))
            .join(" ")
    }
}

fn answer(mut stream: TcpStream) -> anyhow::Result<(String, String)> {
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    let (mut reader, mut head, mut body) = (BufReader::new(&stream), String::new(), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "))
        .map_or(Ok(0), str::parse)?;
    reader.take(length).read_to_string(&mut body)?;
    stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")?;
    Ok((head, body))
}
