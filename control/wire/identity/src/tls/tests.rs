//! Which certificates both sides of a connection accept.

use super::{
    roots::{anchors, store},
    verifiers::{ManagersOnly, NodesOnly},
};
use crate::{NODE_VALIDITY, NodeCertificate, NodeKey, RootCa, Trust};
use rustls::{
    HandshakeKind, NamedGroup,
    client::danger::ServerCertVerifier,
    pki_types::{ServerName, UnixTime},
    server::danger::ClientCertVerifier,
};
use shoal_model::{Role, Timestamp};
use std::{sync::Arc, time::Duration};
use tokio_rustls::{TlsAcceptor, TlsConnector};

const BEGIN: Timestamp = Timestamp(1_800_000_000_000_000_000);
const DAY: Duration = Duration::from_secs(24 * 3600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

fn node(ca: &RootCa, role: Role, cluster: &str, from: Timestamp) -> NodeCertificate {
    let key = NodeKey::create().unwrap();
    let csr = key.csr_pem().unwrap();
    let pem = ca.sign_node(&csr, "node", role, cluster, from, NODE_VALIDITY).unwrap();
    NodeCertificate::new(key, &pem, ca.certificate().clone()).unwrap()
}

fn after(d: Duration) -> UnixTime {
    let time = BEGIN.after(d).0 / 1_000_000_000;
    UnixTime::since_unix_epoch(Duration::from_secs(time.try_into().unwrap()))
}

/// A server's verdict on a client, in cluster `c`.
fn server_verdict(ca: &RootCa, client: &NodeCertificate, now: UnixTime) -> String {
    let server = node(ca, Role::Manager, "c", BEGIN);
    let verifier = NodesOnly::new(&server, Arc::new(shoal_common::tls::provider())).unwrap();
    let (leaf, others) = client.shown().split_first().unwrap();
    match verifier.verify_client_cert(leaf, others, now) {
        Ok(_) => "ok".to_owned(),
        Err(error) => format!("{error:?}"),
    }
}

/// A client's verdict on a server, in cluster `c`.
fn client_verdict(ca: &RootCa, server: &NodeCertificate, now: UnixTime) -> String {
    peer_verdict(&ca.certificate().clone().into(), server, None, now)
}

/// The verdict of a client that may expect a certain manager.
fn peer_verdict(
    trust: &Trust,
    server: &NodeCertificate,
    wanted: Option<&str>,
    now: UnixTime,
) -> String {
    let verifier = ManagersOnly {
        roots: anchors(trust, store).unwrap(),
        cluster_id: Some("c".to_owned()),
        node_id: wanted.map(str::to_owned),
        workers: false,
        provider: Arc::new(shoal_common::tls::provider()),
    };
    let name = ServerName::try_from("ignored").unwrap();
    let (leaf, others) = server.shown().split_first().unwrap();
    match verifier.verify_server_cert(leaf, others, &name, &[], now) {
        Ok(_) => "ok".to_owned(),
        Err(error) => format!("{error:?}"),
    }
}

#[tokio::test]
async fn nodes_agree_on_x25519_in_one_round_trip() {
    let now = i64::try_from(UnixTime::now().as_secs()).unwrap();
    let now = Timestamp(now * 1_000_000_000);
    let ca = RootCa::create(now).unwrap();
    let [manager, worker] = [Role::Manager, Role::Worker].map(|role| node(&ca, role, "c", now));
    let trust: Trust = ca.certificate().clone().into();
    let connector = TlsConnector::from(super::client_config(&trust, Some(&worker)).unwrap());
    let acceptor = TlsAcceptor::from(super::server_config(&manager).unwrap());
    let (near, far) = tokio::io::duplex(65_536);
    let name = ServerName::try_from("ignored").unwrap();
    let (client, _server) =
        tokio::try_join!(connector.connect(name, near), acceptor.accept(far)).unwrap();
    let connection = client.get_ref().1;
    assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519);
    assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
}

#[test]
fn both_sides_check_root_cluster_dates_and_role() {
    let ca = RootCa::create(BEGIN).unwrap();
    let other = RootCa::create(BEGIN).unwrap();
    let worker = node(&ca, Role::Worker, "c", BEGIN);
    let manager = node(&ca, Role::Manager, "c", BEGIN);
    let elsewhere = node(&ca, Role::Manager, "d", BEGIN);
    let foreign = node(&other, Role::Manager, "c", BEGIN);
    let late = node(&ca, Role::Manager, "c", BEGIN.after(20 * YEAR));
    let unset = UnixTime::since_unix_epoch(DAY);
    // Certificate, time, the server's verdict, the client's verdict.
    let table = [
        (&worker, after(DAY), "ok", "it is a worker's"),
        (&manager, after(DAY), "ok", "ok"),
        (&elsewhere, after(DAY), "another cluster", "another cluster"),
        (&foreign, after(DAY), "UnknownIssuer", "no root trusted here has signed it"),
        // A server lets it in, to renew it and for nothing else.
        (&manager, after(91 * DAY), "ok", "Expired"),
        // Signed by a clock that was ahead.
        (&late, after(DAY), "ok", "ok"),
        // A clock that is behind even the root excuses nothing else.
        (&manager, unset, "ok", "ok"),
        (&worker, unset, "ok", "it is a worker's"),
        (&elsewhere, unset, "another cluster", "another cluster"),
        (&foreign, unset, "UnknownIssuer", "no root trusted here has signed it"),
        // Valid itself, but its root has expired.
        (&late, after(20 * YEAR + DAY), "root certificate", "root certificate"),
    ];
    for (certificate, now, server, client) in table {
        let verdict = server_verdict(&ca, certificate, now);
        assert!(verdict.contains(server), "server: {verdict}, expected {server}");
        let verdict = client_verdict(&ca, certificate, now);
        assert!(verdict.contains(client), "client: {verdict}, expected {client}");
    }
}

#[test]
fn a_certain_manager_is_not_mistaken_for_another() {
    let ca = RootCa::create(BEGIN).unwrap();
    let manager = node(&ca, Role::Manager, "c", BEGIN);
    let trust = Trust::from(ca.certificate().clone());
    let verdict = |wanted| peer_verdict(&trust, &manager, Some(wanted), after(DAY));
    assert_eq!(verdict("node"), "ok");
    assert!(verdict("other").contains("it is node node's"), "{}", verdict("other"));
}

/// A certificate issued during a rotation, with the cross-signed root.
fn crossed(old: &RootCa, new: &RootCa, role: Role, trust: Trust) -> NodeCertificate {
    let key = NodeKey::create().unwrap();
    let csr = key.csr_pem().unwrap();
    let leaf = new.sign_node(&csr, "node", role, "c", BEGIN, NODE_VALIDITY).unwrap();
    let chain = leaf + &old.cross_sign(new.certificate(), BEGIN).unwrap();
    NodeCertificate::new(key, &chain, trust).unwrap()
}

#[test]
fn while_the_root_is_rotated_every_stage_believes_every_other_and_afterwards_the_old_is_none() {
    let [old, new] = [(); 2].map(|()| RootCa::create(BEGIN).unwrap());
    let [first, second] = [&old, &new].map(|ca| Trust::from(ca.certificate().clone()));
    let both = Trust::both(old.certificate().clone(), new.certificate().clone());
    let manager = |ca: &RootCa| node(ca, Role::Manager, "c", BEGIN);
    // Presented certificates: before the rotation, during it, and after another renewal.
    let shown = [manager(&old), crossed(&old, &new, Role::Manager, both.clone()), manager(&new)];
    let table = [(&first, [true, true, false]), (&both, [true; 3]), (&second, [false, true, true])];
    for (trust, expected) in table {
        let base = [&old, &new].map(|ca| node(ca, Role::Manager, "c", BEGIN));
        let own = base.iter().find_map(|own| own.trusting(trust.clone()).ok()).unwrap();
        let verifier = NodesOnly::new(&own, Arc::new(shoal_common::tls::provider())).unwrap();
        for (certificate, believed) in shown.iter().zip(expected) {
            let verdict = peer_verdict(trust, certificate, None, after(DAY));
            assert_eq!(verdict == "ok", believed, "client: {verdict}");
            let (leaf, others) = certificate.shown().split_first().unwrap();
            let verdict = verifier.verify_client_cert(leaf, others, after(DAY));
            assert_eq!(verdict.is_ok(), believed, "server: {verdict:?}");
        }
    }
}

#[test]
fn an_expired_root_is_no_reason_to_refuse_what_the_other_has_signed() {
    let old = RootCa::create(BEGIN).unwrap();
    let new = RootCa::create(BEGIN.after(19 * YEAR)).unwrap();
    let both = Trust::both(old.certificate().clone(), new.certificate().clone());
    let late = BEGIN.after(20 * YEAR);
    let [of_old, of_new] = [&old, &new].map(|ca| node(ca, Role::Manager, "c", late));
    assert_eq!(peer_verdict(&both, &of_new, None, after(20 * YEAR + DAY)), "ok");
    assert_ne!(peer_verdict(&both, &of_old, None, after(20 * YEAR + DAY)), "ok");
}

#[test]
fn a_rotation_that_began_with_a_clock_ahead_locks_no_node_out() {
    let ahead = BEGIN.after(10 * DAY);
    let old = RootCa::create(BEGIN).unwrap();
    let new = RootCa::create(ahead).unwrap();
    let leaf = node(&new, Role::Manager, "c", BEGIN);
    let chain = leaf.pem().to_owned() + &old.cross_sign(new.certificate(), ahead).unwrap();
    let shown = NodeCertificate::new(leaf.key().clone(), &chain, leaf.trust().clone()).unwrap();
    for ca in [&old, &new] {
        assert_eq!(client_verdict(ca, &shown, after(DAY)), "ok");
        assert_eq!(server_verdict(ca, &shown, after(DAY)), "ok");
        assert!(client_verdict(ca, &shown, after(91 * DAY)).contains("Expired"));
    }
}

#[test]
fn a_root_that_was_created_in_1970_works_once_the_clock_is_set() {
    let ca = RootCa::create(Timestamp(0)).unwrap();
    assert_eq!(client_verdict(&ca, &node(&ca, Role::Manager, "c", BEGIN), after(DAY)), "ok");
    let first = node(&ca, Role::Worker, "c", Timestamp(0));
    assert_eq!(server_verdict(&ca, &first, after(DAY)), "ok");
}
