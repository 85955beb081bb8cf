//! Downloads an archive from a node for restic, which notices nothing of an outage.
use crate::{
    client::Client,
    commands::container::Payloads,
    demux::Origin,
    error::{CliError, CliResult},
    output::put,
};
use flate2::Crc;
use shoal_common::transfers::Resumption;
use tokio::time::{Instant, sleep};

/// What has been passed on. The node checks that its archive begins with the same bytes.
#[derive(Default)]
struct Received {
    bytes: u64,
    crc: Crc,
}

enum Failure {
    /// The node is out of reach.
    Interrupted(CliError),
    Final(CliError),
}

/// Writes the archive to standard output. After an error, restic makes no snapshot of it.
pub(super) async fn run(client: &Client, path: &str) -> CliResult<()> {
    resume(async |received| download_rest(client, path, received).await).await
}

async fn resume(
    mut attempt: impl AsyncFnMut(&mut Received) -> Result<(), Failure>,
) -> CliResult<()> {
    let mut received = Received::default();
    let mut resumption = Resumption::default();
    loop {
        let error = match attempt(&mut received).await {
            Ok(()) => return Ok(()),
            Err(Failure::Final(error)) => return Err(error),
            Err(Failure::Interrupted(error)) => error,
        };
        let pause = resumption.next_pause(received.bytes, Instant::now().into_std());
        sleep(pause.ok_or(error)?).await;
    }
}

async fn download_rest(
    client: &Client,
    path: &str,
    received: &mut Received,
) -> Result<(), Failure> {
    let path = format!("{path}&from={}&crc={}", received.bytes, received.crc.sum());
    let response = client.stream(&path).await.map_err(|error| match error {
        CliError::Daemon { status: 503, .. } => Failure::Interrupted(error),
        _ => Failure::Final(error),
    })?;
    let mut payloads = Payloads::new(response, true);
    // The daemon pings the node, and breaks the response off when the node is silent.
    while let Some((_, data)) = payloads.next().await.map_err(Failure::Interrupted)? {
        put(Origin::Out, &data).map_err(Failure::Final)?;
        received.bytes += data.len() as u64;
        received.crc.update(&data);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_common::transfers::MAX_OUTAGE;

    fn down() -> Failure {
        Failure::Interrupted(CliError::usage("the node is down"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_continues_after_each_outage_of_minutes() {
        let mut line_returns = Instant::now();
        let mut offsets = Vec::new();
        let downloaded = resume(async |received| {
            if Instant::now() < line_returns {
                return Err(down());
            }
            offsets.push(received.bytes);
            received.bytes += 100;
            line_returns = Instant::now() + MAX_OUTAGE * 9 / 10;
            if received.bytes < 300 { Err(down()) } else { Ok(()) }
        });
        downloaded.await.unwrap();
        assert_eq!(offsets, [0, 100, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_fails_if_the_node_stays_away_or_refuses() {
        let began = Instant::now();
        let refusal = async |_: &mut Received| Err(Failure::Final(CliError::usage("no copy")));
        assert_eq!(resume(refusal).await.unwrap_err().to_string(), "no copy");
        assert!(began.elapsed().is_zero());
        let error = resume(async |_| Err(down())).await.unwrap_err();
        assert_eq!(error.to_string(), "the node is down");
    }
}
