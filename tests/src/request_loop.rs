//! Requests by name from inside a container, one after another. A shell loop sends them, without
//! the daemon's help.

use crate::{Cluster, RunningTask, patiently, wait_for};
use anyhow::Context as _;
use shoal_common::effort::short_or_long;

/// A loop that runs until it is stopped or its container ends.
#[derive(Debug)]
pub struct RequestLoop<'a> {
    cluster: &'a Cluster,
    task: RunningTask,
}

/// Results of the requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestLoopResult {
    /// Number of answered requests.
    pub answered: u64,
    /// Exit status and message of each failed request.
    pub lost: Vec<String>,
}

impl<'a> RequestLoop<'a> {
    /// Starts the loop. Each request looks up the name in `url` again.
    pub fn start(cluster: &'a Cluster, task: &RunningTask, url: &str) -> anyhow::Result<Self> {
        let pause_us = short_or_long(25_000, 10_000);
        let script = format!(
            "cd /tmp; rm -f stop over lost; : >made; \
             (answered=0; while [ ! -e stop ]; do \
             if why=$(timeout 5 wget -q -O /dev/null {url} 2>&1); then answered=$((answered+1)); \
             else echo \"$? $why\" >>lost; fi; echo >>made; usleep {pause_us}; done; \
             echo $answered >new; mv new over) >/dev/null 2>&1 </dev/null &"
        );
        cluster.exec(task, &script)?.ok()?;
        Ok(Self { cluster, task: task.clone() })
    }

    /// Waits for `count` more requests, so that a state is tested however briefly a test needs it.
    pub fn make(&self, count: u64) -> anyhow::Result<()> {
        let made = || -> anyhow::Result<u64> {
            Ok(self.cluster.exec(&self.task, "wc -l </tmp/made")?.ok()?.trim().parse()?)
        };
        let wanted = made()? + count;
        wait_for("more requests", patiently(), || {
            let made = made()?;
            anyhow::ensure!(made >= wanted, "{made} of {wanted}");
            Ok(())
        })
    }

    /// Stops the loop after the current request.
    pub fn stop(self) -> anyhow::Result<RequestLoopResult> {
        let script = "cd /tmp; touch stop; cat over && { cat lost 2>/dev/null || true; }";
        let output = wait_for("the last request", patiently(), || {
            self.cluster.exec(&self.task, script)?.ok()
        })?;
        parse(&output).with_context(|| format!("unexpected output of the loop: {output:?}"))
    }
}

fn parse(output: &str) -> Option<RequestLoopResult> {
    let mut lines = output.lines();
    let answered = lines.next()?.parse().ok()?;
    Some(RequestLoopResult { answered, lost: lines.map(str::to_owned).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_lost_follows_the_counts() {
        let result = parse("120\n1 wget: bad address 'web'").unwrap();
        assert_eq!(result.answered, 120);
        assert_eq!(result.lost, ["1 wget: bad address 'web'"]);
        assert!(parse("").is_none());
    }
}
