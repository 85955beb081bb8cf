//! Bounds the logs that outlive their tasks.
use clap::Args;
use shoal_common::{parse_size, spawn_blocking, tick};
use shoal_containers::{KeptLogs, Runtime};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(30);

/// How long the logs of removed tasks stay.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct KeptLogArguments {
    /// How long to keep the logs of removed tasks; 0s disables this
    #[arg(long, value_name = "DURATION", default_value = "168h", value_parser = crate::image_gc::duration)]
    ended_logs_max_age: Duration,
    /// Maximum disk space for the logs of removed tasks
    #[arg(long, value_name = "SIZE", default_value = "1g", value_parser = size)]
    ended_logs_max_size: u64,
}

pub(crate) fn size(text: &str) -> Result<u64, &'static str> {
    parse_size(text, 1024.0).ok_or("expected a size such as 500m")
}

impl From<KeptLogArguments> for KeptLogs {
    fn from(given: KeptLogArguments) -> KeptLogs {
        let label = "com.docker.swarm.service.name";
        KeptLogs { label, max_age: given.ended_logs_max_age, max_size: given.ended_logs_max_size }
    }
}

/// Never returns.
pub(crate) async fn trim(runtime: Runtime) {
    loop {
        let runtime = runtime.clone();
        drop(spawn_blocking(move || runtime.trim_kept_logs()).await);
        tick(INTERVAL).await;
    }
}
