//! An external certificate authority, over real TLS.

use crate::cfssl::{Behaviour, Cfssl};
use crate::common::{TestCluster, now};
use shoal_identity::{ExternalCa, ExternalUrl, Identity, NodeCertificate, NodeKey};
use shoal_model::Role;
use shoal_test_support::timing;
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

/// A worker of the cluster, with the name the tests use.
fn worker(cluster: &TestCluster) -> Identity {
    let node_id = "node1".to_owned();
    Identity { node_id, role: Role::Worker, cluster_id: cluster.id.clone() }
}

fn client(server: &Cfssl, cluster: &TestCluster, own: Option<&NodeCertificate>) -> ExternalCa {
    let url = ExternalUrl::parse(&server.url).unwrap();
    ExternalCa::new(url, &[cluster.ca.certificate().clone()], own).unwrap()
}

#[tokio::test]
async fn a_requested_certificate_is_accepted_and_any_other_is_refused() {
    let (cluster, other) = (TestCluster::new(), TestCluster::new());
    let server = Cfssl::start(&cluster.ca, &[&cluster.ca]).await;
    let own = cluster.node(Role::Manager);
    let ca = client(&server, &cluster, Some(&own));
    ca.reach().await.unwrap();
    let key = NodeKey::create().unwrap();
    let csr = key.csr_pem().unwrap();
    let (node, root) = (worker(&cluster), cluster.ca.certificate());
    let pem = ca.sign_node(&csr, &node, root, now()).await.unwrap();
    let made = NodeCertificate::new(key, &pem, root.clone()).unwrap();
    assert_eq!(*made.identity(), node);

    let stranger = NodeKey::create().unwrap().csr_pem().unwrap();
    let table = [
        (Behaviour::By(other.ca.clone()), "has not signed it"),
        (Behaviour::For("node2"), "it is issued to node node2 as swarm-worker"),
        (Behaviour::AsManager, "it is issued to node node1 as swarm-manager"),
        (Behaviour::Key(stranger), "it is for another key than the request's"),
        (Behaviour::EndsIn(Duration::from_secs(3_000)), "it expires within an hour"),
        (Behaviour::Answers(500, "no"), "unexpected status code 500 Internal Server Error: no"),
        (Behaviour::Answers(200, "{"), "its response cannot be decoded"),
        (
            Behaviour::Answers(
                200,
                r#"{"success":false,"errors":[{"code":5,"message":"not you"}]}"#,
            ),
            "did not sign: not you",
        ),
        (
            Behaviour::Answers(200, r#"{"success":true,"result":{"certificate":"x"}}"#),
            "it is not one certificate in PEM form",
        ),
    ];
    for (behaviour, reason) in table {
        server.behave(behaviour);
        let error = ca.sign_node(&csr, &node, root, now()).await.unwrap_err();
        let error = shoal_identity::chain(&error);
        assert!(error.contains(reason), "{error}, expected {reason}");
        assert!(error.contains(&server.url), "{error} names the CA");
    }
}

#[tokio::test]
async fn a_ca_that_does_not_answer_causes_a_timeout() {
    let cluster = TestCluster::new();
    let server = Cfssl::start(&cluster.ca, &[&cluster.ca]).await;
    server.behave(Behaviour::Hangs);
    let own = cluster.node(Role::Manager);
    let ca = client(&server, &cluster, Some(&own));
    let csr = NodeKey::create().unwrap().csr_pem().unwrap();
    let begun = Instant::now();
    let root = cluster.ca.certificate();
    let error = ca.sign_node(&csr, &worker(&cluster), root, now()).await.unwrap_err().to_string();
    assert!(error.contains("cannot be reached: no response within 5s"), "{error}");
    timing::at_most(begun.elapsed(), Duration::from_secs(8), "giving up on the CA");
}

#[tokio::test]
async fn both_sides_check_who_the_other_is() {
    let (cluster, other) = (TestCluster::new(), TestCluster::new());
    let own = cluster.node(Role::Manager);
    let csr = NodeKey::create().unwrap().csr_pem().unwrap();
    let (node, root) = (worker(&cluster), cluster.ca.certificate());
    // A server of another root.
    let foreign = Cfssl::start(&other.ca, &[&cluster.ca]).await;
    let error = client(&foreign, &cluster, Some(&own)).reach().await.unwrap_err().to_string();
    assert!(error.contains("cannot be reached: invalid peer certificate"), "{error}");
    // A server that requires a client certificate.
    let server = Cfssl::start(&cluster.ca, &[&cluster.ca]).await;
    for shown in [None, Some(other.node(Role::Manager))] {
        let ca = client(&server, &cluster, shown.as_ref());
        assert!(ca.sign_node(&csr, &node, root, now()).await.is_err());
    }
    assert_eq!(server.asked.load(Ordering::Relaxed), 0, "no request was answered");
    // A host that its certificate does not name.
    let url = server.url.replace("127.0.0.1", "localhost");
    let ca =
        ExternalCa::new(ExternalUrl::parse(&url).unwrap(), std::slice::from_ref(root), Some(&own))
            .unwrap();
    let error = ca.reach().await.unwrap_err().to_string();
    assert!(error.contains("not valid for name"), "{error}");
    // No server.
    let url = ExternalUrl::parse("https://127.0.0.1:1/").unwrap();
    let error =
        ExternalCa::new(url, std::slice::from_ref(root), None).unwrap().reach().await.unwrap_err();
    assert!(error.to_string().contains("Connection refused"), "{error}");
}
