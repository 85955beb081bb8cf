//! A name server outside the cluster, to which the nodes forward queries.

use ring::signature::{Ed25519KeyPair, KeyPair as _};
use std::{
    net::{Ipv4Addr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, SystemTime},
};

/// Types of records (RFC 1035 and RFC 4034).
const A: u16 = 1;
const RRSIG: u16 = 46;
const DNSKEY: u16 = 48;
/// Time to live of all records, in seconds.
const TTL: u32 = 60;
/// DNSSEC's number of Ed25519 (RFC 8080).
const ED25519: u8 = 15;
/// The record of EDNS with the flag "DNSSEC OK", for messages of up to 1,232 bytes.
const DNSSEC_OK: [u8; 11] = [0, 0, 41, 4, 208, 0, 0, 0x80, 0, 0, 0];

/// The answer to queries of one type, for any name.
struct Answer {
    kind: u16,
    data: Vec<u8>,
    /// Data of the RRSIG record. Only clients that ask for signatures get it.
    signature: Option<Vec<u8>>,
}

/// A name server that answers every query with the same address, until it is dropped.
pub(crate) struct Serving {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Serving {
    pub(crate) fn start(socket: UdpSocket, address: Ipv4Addr) -> Self {
        let answer = Answer { kind: A, data: address.octets().to_vec(), signature: None };
        Self::with(socket, vec![answer])
    }

    /// Serves the address as that of a signed zone. Also returns the zone's public key.
    pub(crate) fn signed(socket: UdpSocket, zone: &str, address: Ipv4Addr) -> (Self, Vec<u8>) {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
        let public = pair.public_key().as_ref().to_vec();
        // Flags 257 (a zone's key that signs keys), protocol 3.
        let key = [&[1, 1, 3, ED25519], &public[..]].concat();
        let signed = |(kind, data): (u16, &[u8])| Answer {
            kind,
            data: data.to_vec(),
            signature: Some(sign(&pair, key_tag(&key), zone, kind, data)),
        };
        let answers = [(A, &address.octets()[..]), (DNSKEY, &key[..])].map(signed);
        (Self::with(socket, answers.into()), public)
    }

    fn with(socket: UdpSocket, answers: Vec<Answer>) -> Self {
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let mut packet = [0; 512];
            while !stopped.load(Ordering::SeqCst) {
                let Ok((length, client)) = socket.recv_from(&mut packet) else { continue };
                socket.send_to(&respond(&packet[..length], &answers), client).unwrap();
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        // A panic in the thread was already printed. The test fails because answers are missing.
        self.thread.take().map(JoinHandle::join);
    }
}

/// Returns the response to a query (RFC 1035, 4.1).
fn respond(query: &[u8], answers: &[Answer]) -> Vec<u8> {
    /// A name that points to that of the question.
    const ASKED: [u8; 2] = [0xc0, 12];
    let mut end = 12;
    while query[end] != 0 {
        end += usize::from(query[end]) + 1;
    }
    let kind = u16::from_be_bytes([query[end + 1], query[end + 2]]);
    let (question, edns) = query.split_at(end + 5);
    let wants_signatures = edns.get(7).is_some_and(|flags| flags & 0x80 != 0);
    let mut records = Vec::new();
    for answer in answers.iter().filter(|answer| answer.kind == kind) {
        records.push(record(&ASKED, kind, &answer.data));
        let signature = answer.signature.as_ref().filter(|_| wants_signatures);
        records.extend(signature.map(|data| record(&ASKED, RRSIG, data)));
    }
    let mut response = question.to_vec();
    // A response, recursion available, no error.
    response[2] |= 0x80;
    response[3] = 0x80;
    let count = u8::try_from(records.len()).unwrap();
    response[6..12].copy_from_slice(&[0, count, 0, 0, 0, u8::from(wants_signatures)]);
    response.extend(records.concat());
    if wants_signatures {
        response.extend(DNSSEC_OK);
    }
    response
}

/// Returns a record of the class IN.
fn record(name: &[u8], kind: u16, data: &[u8]) -> Vec<u8> {
    let length = u16::try_from(data.len()).unwrap().to_be_bytes();
    [name, &kind.to_be_bytes(), &[0, 1], &TTL.to_be_bytes(), &length, data].concat()
}

/// Returns the data of the RRSIG record for a record with the zone's own name (RFC 4034, 3.1).
fn sign(pair: &Ed25519KeyPair, tag: u16, zone: &str, kind: u16, data: &[u8]) -> Vec<u8> {
    const HOUR: u32 = 3_600;
    let length = |length: usize| u8::try_from(length).unwrap();
    let labels = zone.split('.').chain([""]);
    let name: Vec<u8> =
        labels.flat_map(|label| [length(label.len())].into_iter().chain(label.bytes())).collect();
    let now = u32::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
    let mut signed = kind.to_be_bytes().to_vec();
    signed.extend([ED25519, length(zone.split('.').count())]);
    signed.extend([TTL, now + HOUR, now - HOUR].into_iter().flat_map(u32::to_be_bytes));
    signed.extend(tag.to_be_bytes());
    signed.extend(&name);
    let signature = pair.sign(&[&signed[..], &record(&name, kind, data)].concat());
    [&signed[..], signature.as_ref()].concat()
}

/// Returns the number by which a signature names its key (RFC 4034, appendix B).
fn key_tag(key: &[u8]) -> u16 {
    let sum: u32 = key.chunks(2).map(|two| u32::from(two[0]) << 8 | u32::from(two[1])).sum();
    u16::try_from((sum + (sum >> 16)) & 0xffff).unwrap()
}
