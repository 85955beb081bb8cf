//! Traces a connection to a name in the task's DNS, or to one outside the cluster if its service has a
//! policy. It asks no resolver, and takes an address that the service was told. Pure.
use super::{CLIENT_PORT, Endpoint, TraceInput, resolve, some_task, trace};
use crate::{
    inspect::Names,
    names::{add_scopes, name_table},
    policies::TaskPolicies,
    tables::task_states,
};
use shoal_labels::{ALLOW_TO, WATCH};
use shoal_lb::{Address, AnswerKey, AnsweredName};
use shoal_model::{FlowEnd, FlowTrace, TableTask, TraceProtocol, TraceRequest, TraceStage};
use shoal_policy::ALL_PORTS;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

/// As [`trace`], and also to such names.
pub(crate) fn trace_by_name(
    input: TraceInput<'_>,
    question: &TraceRequest,
    policies: &TaskPolicies,
    answers: &BTreeMap<AnswerKey, AnsweredName>,
) -> Result<FlowTrace, String> {
    let TraceInput { table, node, local, hostname, .. } = input;
    let task = match resolve(table, &question.from)?.0 {
        Endpoint::Task(task) => task,
        Endpoint::Service(service) => some_task(service, local)?,
        Endpoint::Address(_) => return trace(input, question),
    };
    let (name, port) = question.to.rsplit_once(':').unwrap_or((&question.to, ""));
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let known = resolve(table, &question.to);
    let in_cluster = if known.is_err() { look_up(&input, task, &name) } else { None };
    let is_name = in_cluster.is_some() || known.is_err() && name.contains('.');
    let is_outside =
        matches!(known, Ok((Endpoint::Address(to), _)) if super::task_at(table, to).is_none());
    if (is_name || is_outside) && !local.contains_key(&task.id) {
        let node = table.peers.get(&task.node_id).map_or("another node", |peer| &peer.hostname);
        let (from, to) = (&task.name, &question.to);
        return Err(format!(
            "{from} runs on {node}, which decides about {to}: ask the daemon there"
        ));
    }
    if let Some(address) = in_cluster {
        let to = if port.is_empty() {
            address.to_string()
        } else {
            let invalid = |_| format!("{port:?} in {} is not a port", question.to);
            SocketAddr::new(address, port.parse().map_err(invalid)?).to_string()
        };
        return trace(input, &TraceRequest { to, ..question.clone() });
    }
    let Some((service, policy)) = policies.of_task(&task.id).filter(|_| is_name) else {
        return trace(input, question);
    };
    let port = match port.parse::<u16>() {
        Ok(port) => port,
        Err(_) if port.is_empty() && question.protocol == TraceProtocol::Icmp => ALL_PORTS,
        Err(_) => return Err(format!("{name} needs a port, as in {name}:443")),
    };
    let ports = policy.allowed.ports_of(&name);
    let is_open = ports.iter().flatten().any(|open| [port, ALL_PORTS].contains(open));
    let step = match &ports {
        _ if policy.watches => {
            format!("its service has the label {WATCH}: every name is forwarded")
        }
        None => format!("refused: not_allowed: {ALLOW_TO} of its service does not list {name}"),
        Some(_) if is_open => format!("{ALLOW_TO} of its service lists {name}"),
        Some(_) => format!("{ALLOW_TO} of its service lists {name}, but not for this connection"),
    };
    let stage = TraceStage {
        program: "name server".into(),
        given: format!("query for {name}"),
        steps: vec![step],
    };
    let has_v6 = task.networks.iter().any(|at| at.v6.is_some());
    let told = answers.iter().filter(|(key, answer)| {
        let is_usable = key.address != Address::NONE && (has_v6 || key.address.is_v4());
        key.service == service && answer.name == name && is_usable
    });
    let last = told.max_by_key(|(key, answer)| (key.address.is_v4(), answer.at));
    let mut traced = match last.map(|(key, _)| IpAddr::from(key.address)) {
        Some(address) => {
            let to = SocketAddr::new(address, port).to_string();
            trace(input, &TraceRequest { to, ..question.clone() })?
        }
        None => {
            let own = task.networks.first().map(|at| SocketAddr::from((at.v4, CLIENT_PORT)));
            let names = Names::new(table, node, local, hostname);
            let outcome = match ports {
                _ if policy.watches || is_open => {
                    "the name has no known address yet; the addresses in its DNS response will be \
                     allowed"
                }
                Some(_) => "the name resolves, but the connection is refused",
                None => "the DNS server says that there is no such name; no resolver is asked",
            };
            FlowTrace {
                node: hostname.to_owned(),
                protocol: question.protocol.to_string(),
                source: own.map(|own| names.end(own)).unwrap_or_default(),
                destination: FlowEnd { port, ..FlowEnd::default() },
                frontend: None,
                stages: Vec::new(),
                outcome: outcome.to_owned(),
            }
        }
    };
    traced.stages.insert(0, stage);
    traced.destination.name = Some(name);
    Ok(traced)
}

/// The first address that the task gets for an alias, a host name, a group or a second name.
fn look_up(input: &TraceInput<'_>, task: &TableTask, name: &str) -> Option<IpAddr> {
    let TraceInput { table, node, local, .. } = input;
    let states = task_states(table, node, local);
    let mut names = name_table(table, &states);
    let mut view =
        add_scopes(&mut names, table, &states, local).remove(&*task.id).unwrap_or_default();
    view.extend(task.networks.iter().map(|at| at.network_id.clone()));
    let (addresses, _) = names.find(&view, name)?;
    addresses.first().copied()
}
