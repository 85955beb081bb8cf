//! Waits for the requests of other services to a stopping task. A proxy closes each connection to it as soon as
//! that is idle, and other clients may never do so. The callers' nodes are asked which is which.
use crate::runner::RunnerContext;
use futures_util::future::join_all;
use shoal_network::{CallerNode, Ends};
use shoal_node_server::MAX_IDENTIFIED;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Pause between two rounds of questions.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// For a node's answer, with the connection to it.
const ANSWER: Duration = Duration::from_secs(5);

type ByNode = BTreeMap<CallerNode, Vec<Ends>>;

/// Returns when the task has no connection from a proxy between services, or after `limit`.
pub(crate) async fn wait_until_answered(context: &RunnerContext, task: &str, limit: Duration) {
    let wait =
        wait(|| context.plane.connections_to(task), |node, all| of_others(context, node, all));
    let _ = timeout(limit, wait).await;
}

/// A connection is waited for until it closes, or its node says that it is no proxy's.
async fn wait<L: Future<Output = ByNode>, A: Future<Output = Vec<Ends>>>(
    list: impl Fn() -> L,
    of_others: impl Fn(CallerNode, Vec<Ends>) -> A,
) {
    // No proxy connects any more, so later connections do not count.
    let awaited = parking_lot::Mutex::new(list().await);
    let keep = |stays: &dyn Fn(&Ends) -> bool| {
        awaited.lock().retain(|_, all| {
            all.retain(stays);
            !all.is_empty()
        });
    };
    let watch = async {
        while !awaited.lock().is_empty() {
            sleep(POLL_INTERVAL).await;
            let open = BTreeSet::from_iter(list().await.into_values().flatten());
            keep(&|ends| open.contains(ends));
        }
    };
    let ask = async {
        loop {
            let nodes = awaited.lock().clone();
            let questions =
                Vec::from_iter(nodes.into_iter().map(|(node, all)| of_others(node, all)));
            let others = BTreeSet::from_iter(join_all(questions).await.into_iter().flatten());
            keep(&|ends| !others.contains(ends));
            sleep(ASK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = watch => {}
        () = ask => {}
    }
}

/// Those of the connections that surely are no proxy's. A proxy works on while its daemon does not answer.
async fn of_others(context: &RunnerContext, node: CallerNode, mut all: Vec<Ends>) -> Vec<Ends> {
    all.truncate(MAX_IDENTIFIED);
    let of_proxy = match node {
        CallerNode::Own => context.plane.identify(None, &all).await,
        CallerNode::Other(node, addr) => {
            let own = context.certificate.borrow().clone();
            match timeout(
                ANSWER,
                shoal_node_server::identify(&context.dialer, &own, &node, addr, &all),
            )
            .await
            {
                Ok(Ok(answer)) => answer,
                failure => {
                    tracing::debug!(node, ?failure, "a node does not name its proxy's connections");
                    Vec::new()
                }
            }
        }
    };
    all.into_iter().zip(of_proxy).filter_map(|(ends, is)| (!is).then_some(ends)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        cell::Cell,
        future::{pending, ready},
        net::SocketAddr,
    };

    #[tokio::test]
    async fn a_connection_is_waited_for_until_it_closes_or_its_node_disowns_it() {
        let (at, looks) = (SocketAddr::from(([10, 0, 0, 1], 80)), Cell::new(0));
        let list = || {
            let is_open = looks.replace(looks.get() + 1) < 4;
            ready(ByNode::from_iter(is_open.then(|| (CallerNode::Own, vec![(at, at)]))))
        };
        wait(list, |_, _| pending()).await;
        assert_eq!(looks.take(), 5);
        wait(list, |_, all| ready(all)).await;
        assert!(looks.take() <= 2);
    }
}
