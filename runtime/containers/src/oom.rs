//! Notices processes that the kernel kills for lack of memory while their container goes on, as the
//! workers of php-fpm and gunicorn.
//!
//! One tokio task for the runtime reads the host's counter of such kills, and the containers' own
//! counters only when that has changed. It ends with the runtime. Unlike a cgroup's notifications
//! this is the same for both versions, also finds the kills of a host that is out of memory as a
//! whole, and needs no descriptor for each container.

use std::fs;
use std::sync::Weak;
use std::time::Duration;

use chrono::{DateTime, Utc};

use crate::cgroup::oom_count;
use crate::runtime::{Container, Shared, blocking};

/// Time between two readings of the host's counter.
const INTERVAL: Duration = Duration::from_millis(500);
/// Number of times that the containers' counters are read after a change. The kernel counts for the
/// host first, and a container may not be known as running yet.
const READINGS: u32 = 10;

/// Processes of a container's last run that the kernel has killed for lack of memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OomKills {
    /// Their number.
    pub count: u64,
    /// When this daemon has noticed the first one, and the last one. `None` if all were before its
    /// start.
    pub times: Option<[DateTime<Utc>; 2]>,
    /// The container's memory limit at the last one, bytes.
    pub limit: Option<i64>,
}

/// Publishes the event `oom` for each reading that finds new kills in a container.
pub(crate) async fn watch(shared: Weak<Shared>) {
    let (mut known, mut readings) = (None, 0);
    loop {
        shoal_common::tick(INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        if !shared.table.all().iter().any(|container| container.running()) {
            continue;
        }
        let of_host = fs::read_to_string("/proc/vmstat").ok().and_then(|text| oom_count(&text));
        // A kernel may have been built without this counter.
        if of_host.is_none() || of_host != known {
            (known, readings) = (of_host, READINGS);
        }
        if readings > 0 {
            readings -= 1;
            // Fails only while the daemon ends.
            let _ = blocking(move || {
                shared.table.all().iter().for_each(|container| read(&shared, container));
                Ok(())
            })
            .await;
        }
    }
}

fn read(shared: &Shared, container: &Container) {
    let run = container.life.borrow().ends;
    if !container.running() {
        return;
    }
    let count = shared.cgroups.oom_kills(&container.cgroup);
    let limit = container.stored().spec.memory;
    container.life.send_if_modified(|life| {
        let is_new = life.running() && life.ends == run && count > life.oom_kills.count;
        if is_new {
            let now = Utc::now();
            let first = life.oom_kills.times.map_or(now, |[first, _]| first);
            life.oom_kills = OomKills { count, times: Some([first, now]), limit };
            shared.events.publish(container, "oom", &[]);
        }
        is_new
    });
}
