//! Features that plug into a manager.
use crate::support::{config, loopback};
use shoal_common::boxed;
use shoal_manager::{
    InitRequest, Manager,
    feature::{ManagerFeature, ManagerPart, ManagerStart, NewTerm, Reply},
};
use shoal_model::{
    ControlCall, ErrorKind, Finding, Timestamp, alerts::AlertCall, floating::AddressCall,
};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

#[derive(Default)]
struct Probe {
    stopped: CancellationToken,
}

fn for_manager() -> Arc<dyn ManagerPart> {
    Arc::new(Probe::default())
}

fn for_term(_: &NewTerm) -> Arc<dyn ManagerPart> {
    for_manager()
}

#[boxed]
impl ManagerPart for Probe {
    async fn run(self: Arc<Self>, _manager: Manager, stop: CancellationToken) {
        stop.cancelled().await;
        self.stopped.cancel();
    }

    async fn call(self: Arc<Self>, _manager: &Manager, call: ControlCall) -> Option<Reply> {
        matches!(call, ControlCall::Alert(_)).then(|| Ok("handled".to_owned()))
    }

    fn findings(&self, _manager: &Manager, _now: Timestamp) -> Vec<Finding> {
        vec![Finding { object: "probe".to_owned(), ..Finding::default() }]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_feature_gets_its_calls_adds_its_findings_and_stops_with_the_manager() {
    for start in [ManagerStart::EachTerm(for_term), ManagerStart::Always(for_manager)] {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path(), loopback());
        config.features.push(ManagerFeature { name: "probe", start });
        let manager = Manager::init(config, InitRequest::default()).await.unwrap();

        let own = manager.control().call(ControlCall::Alert(AlertCall::List)).await;
        assert_eq!(own.unwrap(), "handled");
        let other = manager.control().call(ControlCall::Address(AddressCall::List)).await;
        assert_eq!(other.unwrap_err().kind, ErrorKind::FailedPrecondition);
        let findings = manager.cluster_status().unwrap().findings;
        assert_eq!(findings.iter().filter(|finding| finding.object == "probe").count(), 1);

        let probe = manager.part::<Probe>().unwrap();
        assert!(!probe.stopped.is_cancelled());
        manager.shutdown().await;
        probe.stopped.cancelled().await;
    }
}
