//! `init` and `join`: as `swarm init` and `swarm join`, after a check of the host.
use super::{status::findings, swarm};
use crate::{
    args::{FirstInit, FirstJoin},
    client::Client,
    error::{CliError, CliResult},
    text::at,
};
use serde_json::Value;
use shoal_model::{ClusterStatus, Severity};

pub(crate) async fn init(client: &Client, init: FirstInit) -> CliResult<()> {
    let FirstInit { swarm, ignore_findings, .. } = init;
    let (autolock, again) = (swarm.autolock, swarm.force_new_cluster);
    let request = swarm::init_request(swarm)?;
    // With --force-new-cluster the node uses its ports already.
    if !again {
        check(client, &request, ignore_findings).await?;
    }
    let node: String = client.post_json("/swarm/init", &request).await?;
    let node: Value = client.get(&format!("/nodes/{node}")).await?;
    let addr = at(&node, "/ManagerStatus/Addr");
    println!("This node is the first manager of a new cluster. To add another node, run there:\n");
    for role in ["worker", "manager"] {
        let token = swarm::token(client, role).await?;
        println!("    shoal join {token}@{addr}   # as a {role}");
    }
    println!("\nThree or five managers survive the loss of one or two.");
    println!("Run `shoal status` to see whether the cluster is healthy.");
    if autolock {
        println!();
        swarm::show_unlock(&swarm::key(client).await?);
    }
    Ok(())
}

pub(crate) async fn join(client: &Client, join: FirstJoin) -> CliResult<()> {
    let (token, remote) = address(&join.token, join.addr.as_deref())?;
    let request = swarm::join_request(&join.addresses, token, remote);
    check(client, &request, join.ignore_findings).await?;
    swarm::join_cluster(client, &request).await
}

/// The token alone, and the manager's address.
fn address<'a>(token: &'a str, addr: Option<&'a str>) -> CliResult<(&'a str, &'a str)> {
    match (token.split_once('@'), addr) {
        (Some((token, _)), Some(addr)) | (Some((token, addr)), None) => Ok((token, addr)),
        (None, Some(addr)) => Ok((token, addr)),
        (None, None) => Err(CliError::usage(
            "the token has no address: add a manager's address, `shoal join TOKEN HOST:PORT`",
        )),
    }
}

/// Prints what is wrong with the daemon's host. Fails if the node would not work there.
async fn check(client: &Client, request: &Value, ignore_findings: bool) -> CliResult<()> {
    let status: ClusterStatus = match client.post_json("/shoal/host-check", request).await {
        // Docker's daemon has no check.
        Err(error) if error.is_not_found() => return Ok(()),
        answer => answer.map_err(CliError::with_advertise_option)?,
    };
    eprint(&findings(&status, true));
    let critical = status.findings.iter().any(|finding| finding.severity == Severity::Critical);
    if critical && !ignore_findings {
        return Err(CliError::usage(
            "nothing was changed: fix the critical findings, or add --ignore-findings",
        ));
    }
    Ok(())
}

fn eprint(text: &str) {
    text.lines().for_each(|line| eprintln!("{line}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_managers_address_is_in_the_token_or_after_it() {
        let parts = |token, addr| address(token, addr).ok();
        assert_eq!(parts("SWMTKN-1@h:2377", None), Some(("SWMTKN-1", "h:2377")));
        assert_eq!(parts("SWMTKN-1", Some("h")), Some(("SWMTKN-1", "h")));
        assert_eq!(parts("SWMTKN-1@h:2377", Some("other")), Some(("SWMTKN-1", "other")));
        assert_eq!(parts("SWMTKN-1", None), None);
    }
}
