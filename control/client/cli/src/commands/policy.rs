//! `policy suggest`: the labels that would have allowed just what watched services have done.
use super::{balancer::supported, stack::labelled};
use crate::{
    args::{Output, PolicyCommand},
    client::Client,
    error::{CliError, CliResult},
    text::{escape, pretty, sort_by_name},
};
use serde_json::{Value, json};
use shoal_common::durations;
use shoal_labels::WATCH;
use shoal_model::api::{MissingNode, PolicySuggestion};
use shoal_policy::Suggestion;
use shoal_stackfile::NAMESPACE;
use std::time::Duration;

pub(crate) async fn run(client: &Client, command: PolicyCommand) -> CliResult<()> {
    let PolicyCommand::Suggest { names, stack, output } = command;
    // Each with the name that its stack file has for it.
    let mut all: Vec<(String, PolicySuggestion)> = Vec::new();
    for name in &names {
        let (before, mut unwatched) = (all.len(), None);
        for service in services(client, name, stack).await? {
            let id = service["ID"].as_str().unwrap_or_default();
            let path = format!("/shoal/policy/suggestion/{}", escape(id));
            match supported(client.get::<PolicySuggestion>(&path).await) {
                Ok(answer) => all.push((short_name(&service), answer)),
                Err(error @ CliError::Daemon { status: 409, .. }) => {
                    unwatched.replace(error).iter().for_each(|earlier| eprintln!("{earlier}"));
                }
                Err(error) => return Err(error),
            }
        }
        match unwatched {
            Some(error) if all.len() == before => return Err(error),
            Some(error) => eprintln!("{error}"),
            None => {}
        }
    }
    match output {
        Output::Json => println!("{}", pretty(&Vec::from_iter(all.iter().map(|(_, one)| one)))),
        Output::Text => print!("{}", text(&all)),
    }
    match all.iter().find_map(|(_, answer)| answer.missing.first()) {
        Some(MissingNode { node, reason }) => Err(CliError::usage(format!(
            "the lists may be incomplete: node {} is missing, as {reason}",
            node.escape_debug()
        ))),
        None => Ok(()),
    }
}

/// The service of a name, or else the services of that stack.
async fn services(client: &Client, name: &str, is_stack: bool) -> CliResult<Vec<Value>> {
    let filter = labelled(&format!("{NAMESPACE}={name}"));
    let mut of_stack: Vec<Value> = client.get(&format!("/services?{filter}")).await?;
    sort_by_name(&mut of_stack, "/Spec/Name");
    if !is_stack {
        match client.get::<Value>(&format!("/services/{}", escape(name))).await {
            // A stack's name may be the beginning of an id by chance.
            Ok(one) if of_stack.is_empty() || one["Spec"]["Name"] == name => return Ok(vec![one]),
            Err(error)
                if of_stack.is_empty()
                    && !matches!(error, CliError::Daemon { status: 404, .. }) =>
            {
                return Err(error);
            }
            _ => {}
        }
    }
    let kind = if is_stack { "stack" } else { "service or stack" };
    match of_stack.is_empty() {
        true => Err(CliError::usage(format!("no such {kind}: {name}"))),
        false => Ok(of_stack),
    }
}

fn short_name(service: &Value) -> String {
    let name = service["Spec"]["Name"].as_str().unwrap_or_default();
    let stack = service["Spec"]["Labels"][NAMESPACE].as_str();
    stack.and_then(|stack| name.strip_prefix(&format!("{stack}_"))).unwrap_or(name).to_owned()
}

/// A stack file that can be deployed on top of the stack's own. It also ends the watch.
fn text(all: &[(String, PolicySuggestion)]) -> String {
    let mut lines = vec!["services:".to_owned()];
    for (name, PolicySuggestion { suggestion, .. }) in all {
        let Suggestion { service, seconds, labels, notes } = suggestion;
        if labels.is_empty() {
            lines.push(format!("  # {service}: {}", notes.join("; ")));
            continue;
        }
        let time = durations::words(Duration::from_secs(*seconds)).to_lowercase();
        lines.push(format!("  # {service} was watched for {time}"));
        lines.extend(
            notes.iter().map(|note| format!("  # {}", note.replace(char::is_control, " "))),
        );
        // Quoted, since YAML takes some names for numbers.
        let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic());
        lines.push(format!("  {}:", if is_plain { name.clone() } else { json!(name).to_string() }));
        lines.extend(["    deploy:", "      labels:"].map(str::to_owned));
        let labels = labels.iter().map(|(label, value)| (label.as_str(), value.as_str()));
        let labels = labels.chain([(WATCH, "false")]);
        lines.extend(labels.map(|(label, value)| format!("        {label}: {}", json!(value))));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggestions_are_printed_as_a_stack_file_with_their_notes() {
        let answer = |value: Value| serde_json::from_value::<PolicySuggestion>(value).unwrap();
        let labels =
            json!({"shoal.policy.allow-to": "*.a.example:443", "shoal.policy.allow-from": ""});
        let api = json!({"Service": "shop_api", "Seconds": 7_200, "Labels": labels, "Notes": ["a\nb"], "Missing": []});
        let job = json!({"Service": "shop_job", "Notes": ["it has not run"], "Missing": []});
        let expected = "services:\n  # shop_api was watched for 2 hours\n  # a b\n  api:\n    deploy:\n      labels:\n        \
            shoal.policy.allow-from: \"\"\n        shoal.policy.allow-to: \"*.a.example:443\"\n        \
            shoal.policy.watch: \"false\"\n  # shop_job: it has not run\n";
        assert_eq!(text(&[("api".into(), answer(api)), ("job".into(), answer(job))]), expected);
    }
}
