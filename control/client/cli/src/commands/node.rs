//! `node ls|inspect|update|rm|ps`.
use super::{
    current_volumes, each, filters, format_of, inspect, pairs, pretty, setup, stats, task,
    volume_move,
};
use crate::{
    args::{Listing, NodeCommand},
    client::Client,
    error::{CliError, CliResult},
    sequence::in_sequence,
    table::Table,
    text::{at, escape, sort_by_name, title},
};
use serde_json::{Value, json};
use shoal_model::DRAIN_MOVES_LABEL;

pub(crate) async fn run(client: &Client, command: NodeCommand) -> CliResult<()> {
    match command {
        NodeCommand::Add(args) => setup::add(client, *args).await,
        NodeCommand::Ls(listing) => ls(&client.accepting_old_daemons(), listing).await,
        NodeCommand::Inspect { nodes, shown } => {
            let mut found = Vec::new();
            for node in nodes {
                found.push(resolve(client, &node).await?);
            }
            if shown.pretty {
                return each(&found, async |node| {
                    let node: Value = client.get(&format!("/nodes/{}", escape(node))).await?;
                    print!("{}", pretty::node(&node));
                    Ok(())
                })
                .await;
            }
            let format = shown.format.as_deref();
            inspect::several(client, &found, format, |n| format!("/nodes/{}", escape(n))).await
        }
        NodeCommand::Stats { mut nodes, shown } => {
            for node in &mut nodes {
                *node = resolve(client, node).await?;
            }
            stats::of_nodes(client, &nodes, &shown).await
        }
        NodeCommand::Update { node, availability, move_volumes, role, label_add, label_rm } => {
            let drains = availability.as_deref() == Some("drain");
            if move_volumes && !drains {
                return Err(CliError::usage("--move-volumes needs --availability drain"));
            } else if move_volumes {
                volume_move::all_from(client, &node).await?;
            }
            // A node also changes by itself, for example when it reports its volumes.
            let update = || async {
                let current: Value = client.get(&format!("/nodes/{}", escape(&node))).await?;
                let mut spec = current["Spec"].clone();
                for (key, value) in [("Availability", &availability), ("Role", &role)] {
                    if let Some(value) = value {
                        spec[key] = value.as_str().into();
                    }
                }
                if !spec["Labels"].is_object() {
                    spec["Labels"] = json!({});
                }
                for (key, value) in pairs(&label_add) {
                    spec["Labels"][key] = value.into();
                }
                if let Some(labels) = spec["Labels"].as_object_mut() {
                    labels.retain(|key, _| !label_rm.contains(key));
                }
                let (id, version) = (at(&current, "/ID"), &current["Version"]["Index"]);
                client.post(&format!("/nodes/{id}/update?version={version}"), &spec).await?;
                if move_volumes {
                    volume_move::after_drain(client, &current).await?;
                }
                println!("{node}");
                if drains
                    && !spec["Labels"][DRAIN_MOVES_LABEL]
                        .as_str()
                        .is_some_and(shoal_labels::is_true)
                {
                    current_volumes::warn_of_those_on(client, id).await;
                }
                Ok(())
            };
            in_sequence(update).await
        }
        NodeCommand::Promote { nodes } => {
            each(&nodes, async |node| {
                match in_sequence(|| set_role(client, node, "manager")).await? {
                    true => println!("Node {node} promoted to a manager in the swarm."),
                    false => println!("Node {node} is already a manager."),
                }
                Ok(())
            })
            .await
        }
        NodeCommand::Demote { nodes } => {
            each(&nodes, async |node| {
                match in_sequence(|| set_role(client, node, "worker")).await? {
                    true => println!("Manager {node} demoted in the swarm."),
                    false => println!("Node {node} is already a worker."),
                }
                Ok(())
            })
            .await
        }
        NodeCommand::Rm { nodes, force } => {
            let force = if force { "?force=1" } else { "" };
            each(&nodes, async |node| {
                client.delete(&format!("/nodes/{}{force}", escape(node))).await?;
                println!("{node}");
                Ok(())
            })
            .await
        }
        NodeCommand::Ps { nodes, listing } => {
            let nodes = if nodes.is_empty() { vec!["self".to_owned()] } else { nodes };
            let mut ids = Vec::new();
            for node in nodes {
                let id = resolve(client, &node).await?;
                let node: Value = client.get(&format!("/nodes/{}", escape(&id))).await?;
                ids.push(at(&node, "/ID").to_owned());
            }
            task::list(client, "node", &ids, &listing).await
        }
    }
}

/// Changes a node's role. Returns whether it had another one.
async fn set_role(client: &Client, node: &str, role: &str) -> CliResult<bool> {
    let node = resolve(client, node).await?;
    let current: Value = client.get(&format!("/nodes/{}", escape(&node))).await?;
    if at(&current, "/Spec/Role") == role {
        return Ok(false);
    }
    let mut spec = current["Spec"].clone();
    spec["Role"] = role.into();
    let (id, version) = (at(&current, "/ID"), &current["Version"]["Index"]);
    client.post(&format!("/nodes/{id}/update?version={version}"), &spec).await?;
    Ok(true)
}

/// Replaces `self` by this node's id.
async fn resolve(client: &Client, node: &str) -> CliResult<String> {
    if node != "self" {
        return Ok(node.to_owned());
    }
    let info: Value = client.get("/info").await?;
    match at(&info, "/Swarm/NodeID") {
        // The daemon answers `self` with the reason why there is no such node.
        "" => Ok(node.to_owned()),
        id => Ok(id.to_owned()),
    }
}

async fn ls(client: &Client, listing: Listing) -> CliResult<()> {
    let mut nodes: Vec<Value> =
        client.get(&format!("/nodes?{}", filters(&listing.filter)?)).await?;
    sort_by_name(&mut nodes, "/Description/Hostname");
    if listing.quiet {
        for node in nodes {
            println!("{}", at(&node, "/ID"));
        }
        return Ok(());
    }
    let info: Value = client.get("/info").await?;
    let own = at(&info, "/Swarm/NodeID");
    let columns = [
        ("ID", "ID"),
        ("HOSTNAME", "Hostname"),
        ("STATUS", "Status"),
        ("AVAILABILITY", "Availability"),
        ("MANAGER STATUS", "ManagerStatus"),
        ("ENGINE VERSION", "EngineVersion"),
    ];
    let mut table = Table::of(&columns, &["Self", "TLSStatus"]).with_booleans(&["Self"]);
    let format = format_of(client, &listing.format, "nodesFormat");
    let plain = format.is_none_or(|format| format == "table");
    for node in &nodes {
        let id = at(node, "/ID");
        let leader = node.pointer("/ManagerStatus/Leader").and_then(Value::as_bool);
        let manager = match leader {
            Some(true) => "Leader".to_owned(),
            _ => title(at(node, "/ManagerStatus/Reachability")),
        };
        table.row(vec![
            // Only the default table has the mark.
            if plain {
                format!("{id} {}", if id == own { "*" } else { " " })
            } else {
                id.to_owned()
            },
            at(node, "/Description/Hostname").to_owned(),
            title(at(node, "/Status/State")),
            title(at(node, "/Spec/Availability")),
            manager,
            at(node, "/Description/Engine/EngineVersion").to_owned(),
            (id == own).to_string(),
            tls_status(&node["Description"]["TLSInfo"], &info["Swarm"]["Cluster"]["TLSInfo"]),
        ]);
    }
    table.print_as(format)
}

/// Whether a node trusts the cluster's present root, and has its certificate from it.
fn tls_status(node: &Value, cluster: &Value) -> String {
    let is_known = |tls: &Value| !at(tls, "/TrustRoot").is_empty();
    let status = match is_known(node) && is_known(cluster) {
        false => "Unknown",
        true if node == cluster => "Ready",
        true => "Needs Rotation",
    };
    status.to_owned()
}
