use super::*;
use shoal_identity::{NODE_VALIDITY, NodeCertificate, NodeKey, RootCa};
use shoal_lb::FlowSettings;
use shoal_model::{NodeDescription, Role, Timestamp};
use shoal_network::{DataPlane, NodePlane, NodePlaneConfig};
use std::sync::Arc;
use tokio::{net::TcpListener, sync::watch, time::sleep};

fn certificate() -> NodeCertificate {
    let now = Timestamp(1_700_000_000_000_000_000);
    let (ca, key) = (RootCa::create(now).unwrap(), NodeKey::create().unwrap());
    let csr = key.csr_pem().unwrap();
    let pem = ca.sign_node(&csr, "node", Role::Worker, "c", now, NODE_VALIDITY).unwrap();
    NodeCertificate::new(key, &pem, ca.certificate().clone()).unwrap()
}

#[tokio::test]
async fn a_manager_that_does_not_answer_holds_up_only_the_search_for_a_network() {
    let plane = NodePlane::new(NodePlaneConfig {
        uses_bbr: false,
        data_root: "/nowhere".into(),
        exec_root: "/nowhere".into(),
        bpf_root: "/nowhere".into(),
        flows: FlowSettings::default(),
        edge: shoal_network::EdgeConfig::default(),
        cgroup: "/nowhere".into(),
        net_program: Vec::new(),
        resolvers: Vec::new(),
        domain_resolvers: Vec::new(),
        dns_listen: Vec::new(),
        served: Vec::new(),
        host_gateway: Vec::new(),
        plugins: Default::default(),
    });
    let unresponsive = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (certificate, managers) = (Arc::new(certificate()), [unresponsive.local_addr().unwrap()]);
    let certificate = watch::Sender::new(certificate).subscribe();
    let description = NodeDescription::default();
    plane.set_managers(Arc::new(SessionConfig::new(
        certificate,
        &managers,
        description,
        String::new(),
    )));
    // This runtime has only one thread.
    tokio::select! {
        found = plane.overlay("app") => panic!("no manager has answered: {found:?}"),
        () = sleep(Duration::from_millis(20)) => {}
    }
}
