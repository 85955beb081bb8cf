//! Messages between hosts: a length, then postcard. The store's transport uses them, too.

use crate::far::{Link, Way};
use parking_lot::{Mutex, MutexGuard};
use rand::{SeedableRng as _, rngs::SmallRng};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_common::boxed;
use shoal_store::{RaftCall, Transport, TransportError};
use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{sleep_until, timeout},
};
use turmoil::net::TcpStream;

/// Port of the managers.
pub(crate) const PORT: u16 = 2377;

/// Longest message in bytes: a call of the store with its envelope.
const MAX_MESSAGE: u32 = 2 * shoal_store::MAX_CALL_BYTES as u32;

/// Timeout for an answer, in place of TCP keep-alive: turmoil's TCP does not retransmit lost
/// segments. Longer than any disk hangs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Most idle connections to one manager.
const IDLE: usize = 4;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// A call of another store.
    Raft { from: String, call: String, request: Vec<u8> },
    /// Creates objects, each in a proposal of its own, all at once.
    Make(Vec<String>),
    /// Counts the objects of each client, after a barrier.
    Count,
    /// A change of the cluster.
    Order(Order),
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    /// Add a manager.
    Add(String),
    /// Remove a manager.
    Remove(String),
    /// Transfer leadership.
    TransferLeadership,
    /// Encrypt everything with a new data key.
    RotateKey,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    Raft(Result<Vec<u8>, String>),
    Made(Vec<Result<u64, Failure>>),
    Counted(Result<BTreeMap<String, u64>, Failure>),
    Done(Result<(), Failure>),
}

/// Why a request failed.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The state refused it.
    Refused,
    /// Another manager leads.
    Leader(String),
    /// Anything else.
    Other(String),
}

pub(crate) async fn send(stream: &mut TcpStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_vec(message).map_err(io::Error::other)?;
    let mut frame = u32::try_from(bytes.len()).map_err(io::Error::other)?.to_be_bytes().to_vec();
    frame.extend_from_slice(&bytes);
    stream.write_all(&frame).await
}

pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut TcpStream) -> io::Result<T> {
    let length = stream.read_u32().await?;
    if length > MAX_MESSAGE {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}

/// Connections to managers, by name.
#[derive(Default)]
pub(crate) struct Connections(Mutex<BTreeMap<String, Vec<TcpStream>>>);

impl Connections {
    fn idle(&self) -> MutexGuard<'_, BTreeMap<String, Vec<TcpStream>>> {
        self.0.lock()
    }

    /// Sends a request over a connection that no other request uses meanwhile.
    pub(crate) async fn ask(&self, manager: &str, request: &Request) -> io::Result<Answer> {
        let idle = self.idle().get_mut(manager).and_then(Vec::pop);
        let mut stream = match idle {
            Some(stream) => stream,
            None => TcpStream::connect((manager, PORT)).await?,
        };
        let answer = async {
            send(&mut stream, request).await?;
            receive(&mut stream).await
        };
        let answer = answer.await;
        let mut all = self.idle();
        let idle = all.entry(manager.to_owned()).or_default();
        match &answer {
            // The other idle connections are probably broken, too.
            Err(_) => idle.clear(),
            Ok(_) if idle.len() < IDLE => idle.push(stream),
            Ok(_) => {}
        }
        answer
    }
}

/// The store's transport.
pub(crate) struct Calls {
    own: String,
    connections: Arc<Connections>,
    /// For managers that are far apart: their round trip, and a seed for jitter and loss.
    far: Option<(Duration, u64)>,
    links: Mutex<BTreeMap<String, Arc<Mutex<Link>>>>,
}

impl Calls {
    pub(crate) fn new(own: String, far: Option<(Duration, u64)>) -> Calls {
        Calls { own, connections: Arc::default(), far, links: Mutex::default() }
    }

    async fn ask(&self, manager: &str, request: Request) -> io::Result<Answer> {
        let Some((round_trip, seed)) = self.far else {
            return timeout(IDLE_TIMEOUT, self.connections.ask(manager, &request)).await?;
        };
        let link = {
            let mut links = self.links.lock();
            let random = SmallRng::seed_from_u64(seed ^ links.len() as u64);
            let new = || Arc::new(Mutex::new(Link::new(round_trip, random)));
            links.entry(manager.to_owned()).or_insert_with(new).clone()
        };
        let (connections, manager) = (self.connections.clone(), manager.to_owned());
        // A task of its own, since a call that was sent arrives even if its caller gives up.
        let call = tokio::spawn(async move {
            let arrival = link.lock().arrival(Way::Out);
            sleep_until(arrival).await;
            let answer = timeout(IDLE_TIMEOUT, connections.ask(&manager, &request)).await;
            let answer = answer.unwrap_or_else(|elapsed| Err(elapsed.into()));
            let answer = answer.inspect_err(|_| link.lock().close())?;
            let arrival = link.lock().arrival(Way::Back);
            sleep_until(arrival).await;
            Ok(answer)
        });
        call.await?
    }
}

#[boxed]
impl Transport for Calls {
    async fn call(
        &self,
        node_id: &str,
        _addr: &str,
        call: RaftCall,
        request: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError> {
        let call = call.as_str().to_owned();
        let request = Request::Raft { from: self.own.clone(), call, request };
        let answer = self.ask(node_id, request).await;
        match answer.map_err(|error| TransportError::Unreachable(error.into()))? {
            Answer::Raft(answer) => answer.map_err(TransportError::Refused),
            _ => Err(TransportError::Refused("the answer is of another kind".to_owned())),
        }
    }
}
