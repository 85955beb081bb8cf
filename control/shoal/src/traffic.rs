//! What the daemon makes of its proxies' reports: metrics, and spans for a collector.
//!
//! One tokio task for each membership reads the reports. It ends with that membership's data plane.
use crate::{metrics::PairCounters, spans::SpanQueue};
use parking_lot::Mutex;
use shoal_routes::Traffic;
use std::{sync::Arc, time::Instant};
use tokio::sync::broadcast::{Receiver, error::RecvError};

/// The readers of the reports.
pub(crate) struct TrafficReaders {
    pub(crate) pairs: Mutex<PairCounters>,
    /// `None` without a collector.
    pub(crate) spans: Option<SpanQueue>,
}

impl TrafficReaders {
    pub(crate) fn new(spans: Option<SpanQueue>) -> Arc<TrafficReaders> {
        Arc::new(TrafficReaders { pairs: Mutex::default(), spans })
    }

    /// Never waits for anything but the next report.
    pub(crate) async fn read(self: Arc<Self>, mut reports: Receiver<Arc<Traffic>>) {
        loop {
            match reports.recv().await {
                Ok(report) => {
                    self.pairs.lock().add(&report, Instant::now());
                    if let Some(queue) = &self.spans {
                        queue.offer(&report.spans);
                    }
                }
                Err(RecvError::Lagged(lost)) => {
                    tracing::warn!(
                        lost,
                        "reports of the proxies are missing in metrics and traces"
                    );
                }
                Err(RecvError::Closed) => return,
            }
        }
    }
}
