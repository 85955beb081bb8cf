//! Moves the programs' timers, so that none expires while a test's thread has no CPU.
use aya::maps::Array;
use shoal_maps::{AttemptEntry, EjectedKey, Ejection, FlowKey, attempt_index};
use shoal_packet_tests::{Frame, Tables};
use shoal_test_support::PATIENCE;

const TCP: u8 = 6;
/// How much later a timer expires, ns.
const EXTENSION: u64 = PATIENCE.as_secs() * 1_000_000_000;

/// Gives the backend more than the usual half second to answer a SYN that was just sent.
pub(crate) fn extend_attempt(tables: &mut Tables, syn: &Frame) {
    let key = FlowKey {
        source: syn.source.ip().into(),
        destination: syn.destination.ip().into(),
        source_port: syn.source.port().to_be_bytes(),
        destination_port: syn.destination.port().to_be_bytes(),
        protocol: TCP,
        pad: [0; 3],
    };
    let index = attempt_index(&key);
    let map = tables.object.map_mut("ATTEMPTS").expect("a map");
    let mut attempts: Array<_, AttemptEntry> = Array::try_from(map).expect("ATTEMPTS");
    let mut entry = attempts.get(&index, 0).expect("ATTEMPTS");
    assert_eq!(entry.key, key, "there is no attempt");
    entry.attempt.since += EXTENSION;
    attempts.set(index, &entry, 0).expect("ATTEMPTS");
}

/// If a backend's port was ejected, keeps it ejected for more than the usual two seconds.
pub(crate) fn extend_ejection(tables: &mut Tables, task: u64, port: u16) {
    if let Some(until) = tables.ejected(task, port) {
        set_ejection_end(tables, task, port, until + EXTENSION);
    }
}

/// Makes a backend's ejected port half-open.
pub(crate) fn expire_ejection(tables: &mut Tables, task: u64, port: u16) {
    let past = tables.now() - 1;
    set_ejection_end(tables, task, port, past);
}

fn set_ejection_end(tables: &mut Tables, task: u64, port: u16, until: u64) {
    let key = EjectedKey::of_port(task, port.to_be_bytes());
    let ejection = tables.ejection(task, port).expect("an ejection");
    let mut ejections = tables.hash::<EjectedKey, Ejection>("EJECTIONS");
    ejections.insert(&key, &Ejection { until, ..ejection }, 0).expect("EJECTIONS");
}
