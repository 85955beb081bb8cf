//! The client in the caller's container. It takes orders as lines of JSON, so that no process starts
//! while CPU time is measured, and keeps its connections from one to the next.

use super::task::{BODY, OF_THE_CONNECTION};
use anyhow::{Context as _, anyhow, ensure};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use shoal_tests::{in_network_of, patiently};
use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Write as _},
    net::{self, Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tonic::{
    Request,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

const ORDERS: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 7_000);
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: app\r\nUser-Agent: bench\r\nAccept: */*\r\n\r\n";
/// Calls of gRPC that are in progress at a time.
const CALLS: usize = 16;

/// It fails if one of its requests does. Times are answered in microseconds.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// Fails unless a new connection goes through a proxy.
    Probe(SocketAddr),
    /// Each connection sends a request as soon as its last one is answered.
    Busy { to: SocketAddr, connections: usize, each: usize },
    /// One request at a time, to each address in turn. Answers with the times, by address.
    InTurn { to: Vec<SocketAddr>, each: usize },
    /// Each connection sends at this interval. Answers with the times.
    Paced { to: SocketAddr, connections: usize, each: usize, interval: Duration },
    /// Calls on one connection. Answers with the number of calls by the tasks' slots.
    Grpc { to: SocketAddr, length: Duration },
}

/// The benchmark's end.
pub(super) struct Caller(BufReader<net::TcpStream>);

impl Caller {
    /// The one in the container of this process.
    pub(super) fn of(pid: u32) -> anyhow::Result<Caller> {
        let stream = in_network_of(pid, || net::TcpStream::connect(ORDERS))??;
        stream.set_read_timeout(Some(patiently()))?;
        Ok(Caller(BufReader::new(stream)))
    }

    pub(super) fn ask<T: DeserializeOwned>(&mut self, order: &Order) -> anyhow::Result<T> {
        let (order, mut answer) = (serde_json::to_string(order)?, String::new());
        self.0.get_mut().write_all(format!("{order}\n").as_bytes())?;
        self.0.read_line(&mut answer).with_context(|| format!("no answer to {order}"))?;
        serde_json::from_str::<Result<T, String>>(&answer)?.map_err(|why| anyhow!("{order}: {why}"))
    }
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn call() -> anyhow::Result<()> {
    let (mut stream, _) = TcpListener::bind(ORDERS).await?.accept().await?;
    stream.set_nodelay(true)?;
    let (orders, mut answers) = stream.split();
    let (mut orders, mut kept) = (tokio::io::BufReader::new(orders).lines(), Kept::default());
    while let Some(order) = orders.next_line().await? {
        let answer = kept.obey(serde_json::from_str(&order)?).await.map_err(|e| format!("{e:#}"));
        answers.write_all(format!("{}\n", json!(answer)).as_bytes()).await?;
    }
    Ok(())
}

#[derive(Default)]
struct Kept {
    idle: BTreeMap<SocketAddr, Vec<Connection>>,
    channel: Option<Channel>,
}

impl Kept {
    async fn obey(&mut self, order: Order) -> anyhow::Result<Value> {
        Ok(match order {
            Order::Probe(to) => {
                let mut connection = Connection::open(to).await?;
                connection.get().await?;
                let response = String::from_utf8_lossy(&connection.response);
                ensure!(!response.contains(OF_THE_CONNECTION), "the task itself has answered");
                Value::Null
            }
            Order::Busy { to, connections, each } => {
                self.together(to, connections, each, None).await?;
                Value::Null
            }
            Order::Paced { to, connections, each, interval } => {
                json!(self.together(to, connections, each, Some(interval)).await?)
            }
            Order::InTurn { to, each } => {
                let mut times = vec![Vec::new(); to.len()];
                // Each follows each of the others equally often.
                let round = (0..to.len()).chain([0]).chain((1..to.len()).rev());
                for way in round.cycle().take(each * to.len()) {
                    let mut connection = self.take(to[way]).await?;
                    times[way].push(connection.get().await?);
                    self.idle.entry(to[way]).or_default().push(connection);
                }
                json!(times)
            }
            Order::Grpc { to, length } => json!(self.grpc(to, length).await?),
        })
    }

    async fn take(&mut self, to: SocketAddr) -> anyhow::Result<Connection> {
        match self.idle.get_mut(&to).and_then(Vec::pop) {
            Some(connection) => Ok(connection),
            None => Connection::open(to).await,
        }
    }

    async fn together(
        &mut self,
        to: SocketAddr,
        connections: usize,
        each: usize,
        interval: Option<Duration>,
    ) -> anyhow::Result<Vec<f64>> {
        let (start, mut clients) = (Instant::now(), JoinSet::new());
        for number in 0..connections {
            let mut connection = self.take(to).await?;
            clients.spawn(async move {
                let mut times = Vec::new();
                for request in 0..each {
                    if let Some(interval) = interval {
                        let intervals = request as f64 + number as f64 / connections as f64;
                        sleep_until(start + interval.mul_f64(intervals)).await;
                    }
                    times.push(connection.get().await?);
                }
                anyhow::Ok((connection, times))
            });
        }
        let mut all = Vec::new();
        for client in clients.join_all().await {
            let (connection, times) = client?;
            self.idle.entry(to).or_default().push(connection);
            all.extend(times);
        }
        Ok(all)
    }

    async fn grpc(
        &mut self,
        to: SocketAddr,
        length: Duration,
    ) -> anyhow::Result<BTreeMap<u32, u32>> {
        let endpoint = Endpoint::from_shared(format!("http://{to}"))?;
        let channel = self.channel.get_or_insert_with(|| endpoint.connect_lazy());
        let (end, mut clients) = (Instant::now() + length, JoinSet::new());
        for _ in 0..CALLS {
            let mut client = Grpc::new(channel.clone());
            clients.spawn(async move {
                let mut slots: Vec<u32> = Vec::new();
                while Instant::now() < end {
                    client.ready().await?;
                    let path = "/bench.Task/Slot".parse()?;
                    let answer = client.unary(Request::new(()), path, ProstCodec::default());
                    slots.push(answer.await?.into_inner());
                }
                anyhow::Ok(slots)
            });
        }
        let mut calls = BTreeMap::new();
        for slots in clients.join_all().await {
            slots?.into_iter().for_each(|slot| *calls.entry(slot).or_default() += 1);
        }
        Ok(calls)
    }
}

struct Connection {
    stream: TcpStream,
    response: Vec<u8>,
}

impl Connection {
    async fn open(to: SocketAddr) -> anyhow::Result<Connection> {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        Ok(Connection { stream, response: Vec::with_capacity(2 * BODY.len()) })
    }

    /// Returns microseconds.
    async fn get(&mut self) -> anyhow::Result<f64> {
        let start = Instant::now();
        self.response.clear();
        self.stream.write_all(REQUEST).await?;
        while !self.response.ends_with(&BODY) {
            let count = self.stream.read_buf(&mut self.response).await?;
            let is_right = count > 0 && self.response.starts_with(b"HTTP/1.1 200");
            ensure!(is_right, "the response is {:?}", String::from_utf8_lossy(&self.response));
        }
        Ok(start.elapsed().as_secs_f64() * 1e6)
    }
}
