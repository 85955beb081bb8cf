//! Numbered datagrams, which tell a loss from a late answer: nothing sends them again, and a busy
//! machine only delays them.

use crate::{http::TIMEOUT, in_network_of, patiently, wait_for};
use anyhow::ensure;
use std::{
    collections::BTreeMap,
    net::{SocketAddr, UdpSocket},
    thread,
    time::{Duration, Instant},
};

/// Pause between two datagrams on a path.
const INTERVAL: Duration = Duration::from_millis(10);
/// Source ports of a path, so that its flows reach several tasks and several of the overlay's
/// workers.
const FLOWS: usize = 8;
/// No more is sent while this many answers are missing. So a process that waits for a CPU does not
/// overflow its queue, the shortest of which has 128 packets.
const MAX_UNANSWERED: usize = 100;

/// Clients and echo servers, which one thread serves.
#[derive(Debug, Default)]
pub struct Datagrams {
    servers: Vec<UdpSocket>,
    flows: Vec<Flow>,
}

/// What became of the datagrams.
#[derive(Debug, Default)]
pub struct Delivery {
    /// Number of datagrams that were answered.
    pub answered: u64,
    /// The others: when each was sent, and its destination.
    pub lost: Vec<(Duration, SocketAddr)>,
    /// The longest wait for an answer.
    pub longest: Duration,
}

#[derive(Debug)]
struct Flow {
    socket: UdpSocket,
    to: SocketAddr,
    /// What follows the number in each datagram.
    body: Vec<u8>,
    number: u16,
    /// When each was sent, by its number.
    unanswered: BTreeMap<u16, Instant>,
}

impl Datagrams {
    /// Adds an echo server in the network namespace of a process.
    pub fn serve(&mut self, pid: u32, port: u16) -> anyhow::Result<()> {
        self.servers.push(bind(pid, port)?);
        Ok(())
    }

    /// Adds a path from the network namespace of a process to an echo server.
    pub fn add_path(&mut self, pid: u32, to: SocketAddr) -> anyhow::Result<()> {
        self.add_flows(pid, to, &[])
    }

    /// Adds queries of a container for the IPv4 address of a name without dots.
    pub fn add_queries(&mut self, pid: u32, name: &str) -> anyhow::Result<()> {
        // The number is the query's id (RFC 1035, 4.1).
        let head = [1, 0, 0, 1, 0, 0, 0, 0, 0, 0, u8::try_from(name.len())?];
        let body = [&head[..], name.as_bytes(), &[0, 0, 1, 0, 1]].concat();
        self.add_flows(pid, ([127, 0, 0, 11], 53).into(), &body)
    }

    fn add_flows(&mut self, pid: u32, to: SocketAddr, body: &[u8]) -> anyhow::Result<()> {
        for _ in 0..FLOWS {
            let (socket, body) = (bind(pid, 0)?, body.to_vec());
            self.flows.push(Flow { socket, to, body, number: 0, unanswered: BTreeMap::new() });
        }
        Ok(())
    }

    /// Waits until each flow has had an answer. Nodes get their tables at different times.
    pub fn wait_for_paths(&self) -> anyhow::Result<()> {
        let mut silent = Vec::from_iter(&self.flows);
        wait_for("an answer to each flow", patiently(), || {
            self.echo();
            silent.retain(|flow| flow.receive().is_none());
            silent.iter().for_each(|flow| flow.send());
            ensure!(silent.is_empty(), "none from {}", silent[0].to);
            Ok(())
        })
    }

    /// Sends on all paths as long as `goes_on`, and then waits for the last answers.
    pub fn send_while(mut self, goes_on: impl Fn() -> bool) -> Delivery {
        let (start, mut delivery) = (Instant::now(), Delivery::default());
        for turn in (0..FLOWS).cycle().take_while(|_| goes_on()) {
            if self.unanswered() < MAX_UNANSWERED {
                for flow in self.flows.iter_mut().skip(turn).step_by(FLOWS) {
                    flow.number += 1;
                    flow.unanswered.insert(flow.number, Instant::now());
                    flow.send();
                }
            }
            self.collect(&mut delivery);
        }
        // Turns are counted, so that the time for which this thread does not run is added.
        for _ in 0..TIMEOUT.as_millis() / INTERVAL.as_millis() {
            if self.unanswered() > 0 {
                self.collect(&mut delivery);
            }
        }
        for flow in &self.flows {
            delivery.lost.extend(flow.unanswered.values().map(|sent| (*sent - start, flow.to)));
        }
        delivery.lost.sort();
        delivery
    }

    fn unanswered(&self) -> usize {
        self.flows.iter().map(|flow| flow.unanswered.len()).sum()
    }

    /// Pauses, and then takes the answers that have arrived.
    fn collect(&mut self, delivery: &mut Delivery) {
        thread::sleep(INTERVAL);
        self.echo();
        for flow in &mut self.flows {
            while !flow.unanswered.is_empty()
                && let Some(number) = flow.receive()
            {
                if let Some(sent) = flow.unanswered.remove(&number) {
                    delivery.answered += 1;
                    delivery.longest = delivery.longest.max(sent.elapsed());
                }
            }
        }
    }

    fn echo(&self) {
        let mut number = [0; 2];
        for server in &self.servers {
            while let Ok((_, from)) = server.recv_from(&mut number) {
                // After an error the answer is missing, and counts as lost.
                server.send_to(&number, from).ok();
            }
        }
    }
}

impl Flow {
    fn send(&self) {
        let datagram = [&self.number.to_be_bytes()[..], &self.body].concat();
        // After an error the answer is missing, and counts as lost.
        self.socket.send_to(&datagram, self.to).ok();
    }

    fn receive(&self) -> Option<u16> {
        let mut number = [0; 2];
        self.socket.recv(&mut number).ok()?;
        Some(u16::from_be_bytes(number))
    }
}

fn bind(pid: u32, port: u16) -> anyhow::Result<UdpSocket> {
    let socket = in_network_of(pid, || UdpSocket::bind(("0.0.0.0", port)))??;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
