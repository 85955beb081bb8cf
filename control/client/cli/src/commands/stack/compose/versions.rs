//! Refuses the commands that nodes of an earlier release would get wrong.
use crate::{
    client::Client,
    error::{CliError, CliResult},
    text::at,
};
use serde_json::Value;

/// Earlier nodes start a run before its client has attached, and their policies do not admit it.
/// Earlier managers neither remove an abandoned run nor tell which volumes are protected.
const FIRST_RELEASE: [u32; 2] = [0, 6];
const DELETING_RELEASE: [u32; 2] = [0, 7];

/// Call this before `command` changes anything.
pub(super) async fn require_upgraded(client: &Client, command: &str) -> CliResult<()> {
    let nodes: Vec<Value> = client.get("/nodes").await?;
    let Some(node) = nodes.iter().find(|node| is_outdated(node)) else { return Ok(()) };
    let [major, minor] = FIRST_RELEASE;
    Err(CliError::usage(format!(
        "`shoal compose {command}` needs Shoal {major}.{minor} on all nodes, but {} has {}: upgrade it",
        at(node, "/Description/Hostname"),
        version(node)
    )))
}

/// Earlier managers do not know which stacks have used a volume, so they could not refuse to delete it.
pub(super) async fn require_deleting_managers(client: &Client) -> CliResult<()> {
    require_upgraded(client, "down --volumes").await?;
    let nodes: Vec<Value> = client.get("/nodes").await?;
    let mut managers = nodes.iter().filter(|node| at(node, "/Spec/Role") == "manager");
    let Some(node) = managers.find(|node| is_before(node, DELETING_RELEASE)) else { return Ok(()) };
    let [major, minor] = DELETING_RELEASE;
    Err(CliError::usage(format!(
        "`shoal compose down --volumes` needs Shoal {major}.{minor} on all managers, but {} \
         has {}: upgrade it",
        at(node, "/Description/Hostname"),
        version(node)
    )))
}

fn version(node: &Value) -> &str {
    at(node, "/Description/Engine/EngineVersion")
}

/// A node that is down takes no part, and a version that cannot be read counts as an old one.
fn is_outdated(node: &Value) -> bool {
    is_before(node, FIRST_RELEASE)
}

fn is_before(node: &Value, release: [u32; 2]) -> bool {
    let numbers = version(node).split('.').map_while(|number| number.parse::<u32>().ok());
    at(node, "/Status/State") == "ready" && numbers.lt(release)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_ready_node_needs_a_version_that_knows_the_commands() {
        let node = |state: &str, version: &str| json!({ "Status": { "State": state }, "Description": { "Engine": { "EngineVersion": version } } });
        for version in ["0.5.0+0600111e", "0.5.12", "other", ""] {
            assert!(is_outdated(&node("ready", version)), "{version}");
            assert!(!is_outdated(&node("down", version)), "{version}");
        }
        for version in ["0.6.0-dev+dfe038c6", "0.6.0", "0.10.1", "1.0.0"] {
            assert!(!is_outdated(&node("ready", version)), "{version}");
        }
    }
}
