//! `swarm format|init|join|join-token|leave|unlock|unlock-key|update`; `swarm ca` and `swarm backup` are in
//! [`super::ca`] and [`super::backup`].
use crate::{
    args::{MemberAddresses, SwarmCommand, SwarmInit, SwarmJoin, SwarmSettings, SwarmUpdate},
    client::Client,
    commands::{backup, balancer::supported, ca},
    error::{CliError, CliResult},
    text::at,
};
use serde_json::{Value, json};
use shoal_labels::{TRUSTED_PORT, TRUSTED_SUBNETS};
use shoal_model::{ClientPrefix, TrustedSubnets, api::FormatSetting};

/// Docker's port for connections to managers.
const PORT: u16 = 2377;

pub(crate) async fn run(client: &Client, command: SwarmCommand) -> CliResult<()> {
    match command {
        SwarmCommand::Backup(args) => backup::run(client, args).await,
        SwarmCommand::Restore(_) => {
            Err(CliError::usage("only a binary that contains the daemon can restore a backup"))
        }
        SwarmCommand::Ca(args) => ca::run(client, args).await,
        SwarmCommand::Format => data_format(client).await,
        SwarmCommand::Init(init) => self::init(client, init).await,
        SwarmCommand::Join(join) => self::join(client, join).await,
        SwarmCommand::JoinToken { role, quiet, rotate } => {
            join_token(client, &role, quiet, rotate).await
        }
        SwarmCommand::Leave { force } => {
            let force = if force { "?force=1" } else { "" };
            client.post(&format!("/swarm/leave{force}"), &json!({})).await?;
            println!("Node left the swarm.");
            Ok(())
        }
        SwarmCommand::Unlock => unlock(client).await,
        SwarmCommand::UnlockKey { quiet, rotate } => unlock_key(client, quiet, rotate).await,
        SwarmCommand::Update(update) => self::update(client, update).await,
    }
}

async fn data_format(client: &Client) -> CliResult<()> {
    let FormatSetting { format } = supported(client.get("/shoal/format").await)?;
    println!("{format}");
    Ok(())
}

pub(super) fn addresses(a: &MemberAddresses) -> Value {
    json!({
        "ListenAddr": a.listen_addr,
        "AdvertiseAddr": a.advertise_addr,
        "DataPathAddr": a.data_path_addr,
        "Availability": a.availability,
    })
}

/// The body of a request to create a cluster.
pub(super) fn init_request(init: SwarmInit) -> CliResult<Value> {
    let mut request = addresses(&init.addresses);
    let mut spec = json!({});
    set(&mut spec, &init.settings, init.cert_expiry)?;
    spec["EncryptionConfig"] = json!({ "AutoLockManagers": init.autolock });
    request["Spec"] = spec;
    request["AutoLockManagers"] = init.autolock.into();
    request["ForceNewCluster"] = init.force_new_cluster.into();
    request["DataPathPort"] = init.data_path_port.into();
    request["DefaultAddrPool"] = init.default_addr_pool.into();
    request["SubnetSize"] = init.default_addr_pool_mask_length.into();
    Ok(request)
}

async fn init(client: &Client, init: SwarmInit) -> CliResult<()> {
    let autolock = init.autolock;
    let made = client.post_json("/swarm/init", &init_request(init)?).await;
    let node: String = made.map_err(CliError::with_advertise_option)?;
    println!("Swarm initialized: current node ({node}) is now a manager.\n");
    show_join(client, &node, "worker").await?;
    println!(
        "To add a manager to this swarm, run 'shoal swarm join-token manager' and follow the instructions.\n"
    );
    if autolock {
        show_unlock(&key(client).await?);
    }
    Ok(())
}

/// Writes the settings that were given into a cluster's specification.
fn set(spec: &mut Value, settings: &SwarmSettings, cert_expiry: Option<i64>) -> CliResult<()> {
    for (group, field, value) in [
        ("CAConfig", "NodeCertExpiry", json!(cert_expiry)),
        ("Dispatcher", "HeartbeatPeriod", json!(settings.dispatcher_heartbeat)),
        ("Orchestration", "TaskHistoryRetentionLimit", json!(settings.task_history_limit)),
        ("Raft", "SnapshotInterval", json!(settings.snapshot_interval)),
        ("Raft", "KeepOldSnapshots", json!(settings.max_snapshots)),
    ] {
        if !value.is_null() {
            spec[group][field] = value;
        }
    }
    if !settings.external_ca.is_empty() {
        spec["CAConfig"]["ExternalCAs"] = ca::external(&settings.external_ca, "")?;
    }
    Ok(())
}

async fn update(client: &Client, update: SwarmUpdate) -> CliResult<()> {
    let swarm: Value = client.get("/swarm").await?;
    let mut spec = swarm["Spec"].clone();
    set(&mut spec, &update.settings, update.cert_expiry)?;
    let given_up = set_trust(&mut spec, &update)?;
    let locked = spec.pointer("/EncryptionConfig/AutoLockManagers").and_then(Value::as_bool);
    if let Some(autolock) = update.autolock {
        spec["EncryptionConfig"] = json!({ "AutoLockManagers": autolock });
    }
    let version = &swarm["Version"]["Index"];
    client.post(&format!("/swarm/update?version={version}"), &spec).await?;
    println!("Swarm updated.");
    print!("{given_up}");
    if update.autolock == Some(true) && locked != Some(true) {
        show_unlock(&key(client).await?);
    }
    Ok(())
}

/// Writes the changes of the trusted subnets into the cluster's labels. Returns the lines for the operator.
fn set_trust(spec: &mut Value, update: &SwarmUpdate) -> CliResult<String> {
    fn list<'a>(all: impl IntoIterator<Item = &'a ClientPrefix>, between: &str) -> String {
        Vec::from_iter(all.into_iter().map(ToString::to_string)).join(between)
    }
    if let Some(port) = update.trusted_port {
        spec["Labels"][TRUSTED_PORT] = port.to_string().into();
    }
    if update.trusted_subnet.is_empty() && update.trusted_subnet_rm.is_empty() {
        return Ok(String::new());
    }
    let labels = serde_json::from_value(json!({ "Labels": spec["Labels"] })).unwrap_or_default();
    let TrustedSubnets { mut subnets, port } =
        TrustedSubnets::of(&labels).map_err(|error| CliError::usage(error.to_string()))?;
    if let Some(unknown) = update.trusted_subnet_rm.iter().find(|one| !subnets.contains(*one)) {
        let known = if subnets.is_empty() { "none".to_owned() } else { list(&subnets, ", ") };
        return Err(CliError::usage(format!(
            "{unknown} is not a trusted subnet; the swarm has {known}"
        )));
    }
    subnets.retain(|one| !update.trusted_subnet_rm.contains(one));
    subnets.extend(&update.trusted_subnet);
    if subnets.is_empty() {
        if let Some(labels) = spec["Labels"].as_object_mut() {
            labels.remove(TRUSTED_SUBNETS);
        }
        return Ok("No subnet is trusted: all overlay networks are encrypted.\n".to_owned());
    }
    spec["Labels"][TRUSTED_SUBNETS] = list(&subnets, ",").into();
    Ok(format!(
        "Packets between the nodes within {} are not encrypted.\n\
         Whoever can listen there can read and change the containers' traffic, and can send\n\
         packets in a container's name, past networks and policies.\n\
         Networks created with --opt encrypted stay in WireGuard.\n\
         These nodes need port {port}/udp. 'shoal overlay check --all' shows which paths are plain.\n",
        list(&subnets, ", and those within ")
    ))
}

pub(super) async fn key(client: &Client) -> CliResult<String> {
    let answer: Value = client.get("/swarm/unlockkey").await?;
    match at(&answer, "/UnlockKey") {
        "" => Err(CliError::usage("no unlock key is set")),
        key => Ok(key.to_owned()),
    }
}

pub(super) fn show_unlock(key: &str) {
    println!("To unlock a swarm manager after it restarts, run the `shoal swarm unlock`");
    println!("command and provide the following key:\n\n    {key}\n");
    println!("Please remember to store this key in a password manager, since without it you");
    println!("will not be able to restart the manager.");
}

async fn unlock_key(client: &Client, quiet: bool, rotate: bool) -> CliResult<()> {
    if rotate {
        let swarm: Value = client.get("/swarm").await?;
        let autolock = swarm.pointer("/Spec/EncryptionConfig/AutoLockManagers");
        if autolock.and_then(Value::as_bool) != Some(true) {
            return Err(CliError::usage("cannot rotate because autolock is not turned on"));
        }
        let version = &swarm["Version"]["Index"];
        let path = format!("/swarm/update?version={version}&rotateManagerUnlockKey=true");
        client.post(&path, &swarm["Spec"]).await?;
        if !quiet {
            println!("Successfully rotated manager unlock key.\n");
        }
    }
    let key = key(client).await?;
    match quiet {
        true => println!("{key}"),
        false => show_unlock(&key),
    }
    Ok(())
}

/// The key is read from standard input, so that it is not in the shell's history.
async fn unlock(client: &Client) -> CliResult<()> {
    let info: Value = client.get("/info").await?;
    match at(&info, "/Swarm/LocalNodeState") {
        "inactive" => return Err(CliError::usage("this node is not part of a swarm")),
        "locked" => {}
        _ => return Err(CliError::usage("swarm is not locked")),
    }
    eprint!("Please enter unlock key: ");
    let mut key = String::new();
    std::io::stdin()
        .read_line(&mut key)
        .map_err(|e| CliError::usage(format!("cannot read the unlock key: {e}")))?;
    client.post("/swarm/unlock", &json!({ "UnlockKey": key.trim() })).await?;
    Ok(())
}

async fn join(client: &Client, join: SwarmJoin) -> CliResult<()> {
    join_cluster(client, &join_request(&join.addresses, &join.token, &join.remote)).await
}

/// The body of a request to join a cluster. `remote` is a manager's `HOST[:PORT]`.
pub(super) fn join_request(own: &MemberAddresses, token: &str, remote: &str) -> Value {
    let mut request = addresses(own);
    request["JoinToken"] = token.into();
    let port = remote.rsplit_once(':').is_some_and(|(_, p)| p.parse::<u16>().is_ok());
    let remote = if port { remote.to_owned() } else { format!("{remote}:{PORT}") };
    request["RemoteAddrs"] = json!([remote]);
    request
}

pub(super) async fn join_cluster(client: &Client, request: &Value) -> CliResult<()> {
    client.post("/swarm/join", request).await?;
    let info: Value = client.get("/info").await?;
    let manager = info.pointer("/Swarm/ControlAvailable").and_then(Value::as_bool);
    let role = if manager == Some(true) { "manager" } else { "worker" };
    println!("This node joined a swarm as a {role}.");
    Ok(())
}

async fn join_token(client: &Client, role: &str, quiet: bool, rotate: bool) -> CliResult<()> {
    if rotate {
        let swarm: Value = client.get("/swarm").await?;
        let version = &swarm["Version"]["Index"];
        let flag = if role == "worker" { "rotateWorkerToken" } else { "rotateManagerToken" };
        let path = format!("/swarm/update?version={version}&{flag}=true");
        client.post(&path, &swarm["Spec"]).await?;
        if !quiet {
            println!("Successfully rotated {role} join token.\n");
        }
    }
    if quiet {
        println!("{}", token(client, role).await?);
        return Ok(());
    }
    let info: Value = client.get("/info").await?;
    show_join(client, at(&info, "/Swarm/NodeID"), role).await
}

pub(super) async fn token(client: &Client, role: &str) -> CliResult<String> {
    let swarm: Value = client.get("/swarm").await?;
    let key = if role == "worker" { "/JoinTokens/Worker" } else { "/JoinTokens/Manager" };
    Ok(at(&swarm, key).to_owned())
}

async fn show_join(client: &Client, node: &str, role: &str) -> CliResult<()> {
    let node: Value = client.get(&format!("/nodes/{node}")).await?;
    let addr = at(&node, "/ManagerStatus/Addr");
    if addr.is_empty() {
        return Err(CliError::usage("this node has no manager address yet: try again"));
    }
    let token = token(client, role).await?;
    println!("To add a {role} to this swarm, run the following command:\n");
    println!("    shoal swarm join --token {token} {addr}\n");
    Ok(())
}
