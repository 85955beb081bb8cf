//! Prometheus metrics at `/metrics`. Each scrape reads the sources: BPF maps, the last status of
//! the `shoal net` process, the state of agent and manager.
mod access;
mod api;
mod balancer;
mod build;
mod cluster;
mod disks;
mod findings;
mod histogram;
mod lookups;
mod node;
#[cfg(test)]
mod page;
mod repairs;
mod requests;
mod responses;
mod usage;
mod written;

use crate::membership::Membership;
use build::of_build;
use cluster::of_manager;
use findings::of_status;
use node::of_agent;
use prometheus::{
    CounterVec, GaugeVec, IntCounterVec, IntGaugeVec, Opts, Registry, core::Collector,
};
use requests::{of_pairs, of_spans};
use shoal_agent::Agent;
use shoal_api::{metrics_router, serve_metrics, task_usage, with_service_names};
use shoal_common::spawn;
use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    net::TcpListener,
    runtime::Handle,
    task::{JoinHandle, block_in_place},
    time::sleep,
};
use written::Written;

pub(crate) use api::ForApi;
pub(crate) use requests::PairCounters;

/// Delay before another attempt to serve metrics, while another program uses the address.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Starts to serve metrics. The daemon does not depend on it: while another program uses the
/// address, it is tried again.
pub(crate) async fn serve(address: SocketAddr, membership: Arc<Membership>) -> JoinHandle<()> {
    let mut listening = listen(address).await;
    spawn(async move {
        let listener = loop {
            match listening {
                Some(listener) => break listener,
                None => sleep(RETRY_DELAY).await,
            }
            listening = listen(address).await;
        };
        serve_metrics(listener, metrics_router(move || text(&membership))).await;
    })
}

async fn listen(address: SocketAddr) -> Option<TcpListener> {
    match TcpListener::bind(address).await {
        Ok(listener) => Some(listener),
        Err(error) => {
            tracing::error!(
                %error, %address,
                "cannot serve metrics; trying again: free the address, or choose another \
                 --metrics-addr"
            );
            None
        }
    }
}

/// All metrics in the text exposition format.
fn text(membership: &Membership) -> String {
    let (registry, mut written) = (Registry::new(), Written::default());
    let gathered = membership.with_agent(|agent| of_agent(&registry, &mut written, agent));
    let used = membership.with_agent(|agent| {
        let read =
            block_in_place(|| Handle::current().block_on(task_usage(membership.runtime(), None)));
        usage::of_tasks(&Families(&registry), &agent.assignment().unwrap_or_default().tasks, &read)
    });
    let of_cluster = membership.with_manager(|manager| of_manager(&registry, manager));
    let findings = Some(of_status(&Families(&registry), &membership.local_status()));
    let api_end = block_in_place(|| membership.api_tls()?.end());
    let api = Some(access::certificate(&Families(&registry), api_end));
    let build = Some(of_build(&Families(&registry)));
    let repairs = Some(repairs::of_repairs(&Families(&registry)));
    let (traffic, now) = (membership.traffic(), Instant::now());
    let pairs = Some(of_pairs(&Families(&registry), &mut traffic.pairs.lock(), now));
    let spans =
        Some(of_spans(&Families(&registry), traffic.spans.as_ref().map(|all| &*all.counts)));
    let disks = Some(disks::space(
        &Families(&registry),
        &block_in_place(|| disks::read(membership.data_root())),
    ));
    for result in [gathered, used, disks, of_cluster, findings, api, build, repairs, pairs, spans]
        .into_iter()
        .flatten()
    {
        if let Err(error) = result {
            tracing::warn!("metrics are not complete: {error:#}");
        }
    }
    let own = written.with(&registry).unwrap_or_else(|error| {
        tracing::warn!(%error, "metrics cannot be written");
        String::new()
    });
    let of_proxy = membership.with_agent(Agent::proxy_metrics);
    let of_proxy = of_proxy.and_then(|text| block_in_place(|| Handle::current().block_on(text)));
    with_service_names(&(own + &of_proxy.unwrap_or_default()))
}

/// What families are registered with.
trait Register {
    fn register(&self, family: Box<dyn Collector>) -> prometheus::Result<()>;
}

impl Register for Registry {
    fn register(&self, family: Box<dyn Collector>) -> prometheus::Result<()> {
        Registry::register(self, family)
    }
}

/// Metric families of one scrape.
struct Families<'a>(&'a dyn Register);

impl Families<'_> {
    fn counter(&self, name: &str, help: &str, labels: &[&str]) -> anyhow::Result<IntCounterVec> {
        let family = IntCounterVec::new(Opts::new(name, help), labels)?;
        self.0.register(Box::new(family.clone()))?;
        Ok(family)
    }

    /// A counter of seconds.
    fn time(&self, name: &str, help: &str, labels: &[&str]) -> anyhow::Result<CounterVec> {
        let family = CounterVec::new(Opts::new(name, help), labels)?;
        self.0.register(Box::new(family.clone()))?;
        Ok(family)
    }

    /// A gauge in seconds.
    fn seconds(&self, name: &str, help: &str, labels: &[&str]) -> anyhow::Result<GaugeVec> {
        let family = GaugeVec::new(Opts::new(name, help), labels)?;
        self.0.register(Box::new(family.clone()))?;
        Ok(family)
    }

    /// A gauge from 0 to 1.
    fn fraction(&self, name: &str, help: &str, labels: &[&str]) -> anyhow::Result<GaugeVec> {
        self.seconds(name, help, labels)
    }

    fn gauge(&self, name: &str, help: &str, labels: &[&str]) -> anyhow::Result<IntGaugeVec> {
        let family = IntGaugeVec::new(Opts::new(name, help), labels)?;
        self.0.register(Box::new(family.clone()))?;
        Ok(family)
    }
}
