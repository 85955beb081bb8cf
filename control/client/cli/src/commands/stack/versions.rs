//! Versions of a stack's secrets and configs. Their content cannot change, so an edited file becomes a
//! new object: `NAME`, then `NAME.v2`, and so on. Names and labels tell nothing of the content, as a
//! digest would let anybody guess a weak password.

use crate::{
    client::Client,
    commands::file_ids,
    error::{CliError, CliResult},
    text::{at, number},
};
use serde_json::Value;
use shoal_labels::VERSION_OF;
use shoal_stackfile::{NAMESPACE, Stack};
use std::collections::BTreeSet;

/// Bytes of a name (SwarmKit's).
const MAX_NAME: usize = 64;

/// The version of a secret or config that a deployment uses.
pub(super) struct Version {
    /// `secret` or `config`.
    pub(super) kind: &'static str,
    pub(super) request: Value,
    /// The object with this content, if the cluster has it.
    pub(super) present: Option<Value>,
    /// The stack's other versions.
    pub(super) others: Vec<Value>,
}

/// Finds the version for each file of a stack, and lets its services refer to it. Changes nothing in
/// the cluster.
pub(super) async fn choose(client: &Client, stack: &mut Stack) -> CliResult<Vec<Version>> {
    let mut chosen: Vec<Version> = Vec::new();
    for (kind, requests) in [("secret", &stack.secrets), ("config", &stack.configs)] {
        let all: Vec<Value> = client.get(&format!("/{kind}s")).await?;
        let mut taken: Vec<String> = all.iter().map(|one| name_of(one).to_owned()).collect();
        let mut seen = Vec::new();
        for request in requests.values() {
            let first = at(request, "/Name");
            // Several keys of a file may name one object.
            if seen.contains(&request) {
                continue;
            }
            seen.push(request);
            let is_kin =
                |one: &&Value| name_of(one) == first || one["Spec"]["Labels"][VERSION_OF] == first;
            let kin: Vec<&Value> = all.iter().filter(is_kin).collect();
            let present = with_content(client, kind, &kin, request).await?;
            let name = present.map_or_else(|| next(first, &kin, &taken), |one| name_of(one).into());
            let specs = stack.services.values_mut();
            let users = specs.map(|spec| file_ids::rename(spec, kind, first, &name)).sum::<usize>();
            if users == 0 && name != first {
                // Whoever uses it knows it by its name, and would not see a new version.
                if present.is_none() {
                    eprintln!(
                        "The {kind} {first} keeps its old content, as none of these services mounts \
                         it: give the new content another name"
                    );
                }
                continue;
            }
            let is_ours =
                |one: &Value| one["Spec"]["Labels"][NAMESPACE] == request["Labels"][NAMESPACE];
            let others = kin.into_iter().filter(|one| name_of(one) != name && is_ours(one));
            let (others, mut request) = (others.cloned().collect(), request.clone());
            if name != first {
                request["Labels"][VERSION_OF] = first.into();
                request["Name"] = name.as_str().into();
            }
            taken.push(name);
            chosen.push(Version { kind, request, present: present.cloned(), others });
        }
    }
    Ok(chosen)
}

/// Removes the versions that no service has now, or would have after a rollback.
pub(super) async fn remove_unused(client: &Client, chosen: &[Version]) -> CliResult<()> {
    if chosen.iter().any(|version| !version.others.is_empty()) {
        let services: Vec<Value> = client.get("/services").await?;
        let specs = services.iter().flat_map(|one| [&one["Spec"], &one["PreviousSpec"]]);
        let needed = specs.flat_map(file_ids::of).collect();
        for version in chosen {
            version.remove_others(client, &needed).await;
        }
    }
    Ok(())
}

impl Version {
    pub(super) fn name(&self) -> &str {
        at(&self.request, "/Name")
    }

    /// Creates the object, or updates its labels.
    pub(super) async fn put(&self, client: &Client) -> CliResult<()> {
        let (kind, name) = (self.kind, self.name());
        let (action, path) = match &self.present {
            Some(present) => {
                let (id, version) = (at(present, "/ID"), number(present, "/Version/Index"));
                ("update", format!("/{kind}s/{id}/update?version={version}"))
            }
            None => {
                println!("Creating {kind} {name}");
                ("create", format!("/{kind}s/create"))
            }
        };
        let done = client.post(&path, &self.request).await;
        done.map(drop).map_err(|e| CliError::io(format!("failed to {action} {kind} {name}"), e))
    }

    /// Removes the other versions, but for those that are `needed`, by their ids.
    async fn remove_others(&self, client: &Client, needed: &BTreeSet<&str>) {
        let kind = self.kind;
        for other in self.others.iter().filter(|other| !needed.contains(at(other, "/ID"))) {
            match client.delete(&format!("/{kind}s/{}", at(other, "/ID"))).await {
                Ok(_) => println!("Removing {kind} {}", name_of(other)),
                // The leader knows of further users, such as the HTTP proxy.
                Err(CliError::Daemon { status: 400..500, .. }) => {}
                Err(error) => eprintln!("Failed to remove {kind} {}: {error}", name_of(other)),
            }
        }
    }
}

/// The daemon compares contents, since it never returns a secret's.
async fn with_content<'a>(
    client: &Client,
    kind: &str,
    among: &[&'a Value],
    request: &Value,
) -> CliResult<Option<&'a Value>> {
    for one in among {
        let path = format!("/shoal/{kind}s/{}/preview", at(one, "/ID"));
        match client.post_json::<Value>(&path, request).await {
            Ok(answer) if answer["Same"] == false => {}
            // A daemon without this route refuses the update if the content differs.
            Err(error) if !error.is_not_found() => return Err(error),
            _ => return Ok(Some(one)),
        }
    }
    Ok(None)
}

pub(super) fn name_of(object: &Value) -> &str {
    at(object, "/Spec/Name")
}

/// The name of a new version.
fn next(first: &str, kin: &[&Value], taken: &[String]) -> String {
    let count =
        |name: &str| name.rsplit_once(".v")?.1.parse::<u32>().ok().filter(|_| name != first);
    let Some(last) = kin.iter().map(|one| count(name_of(one)).unwrap_or(1)).max() else {
        return first.to_owned();
    };
    let mut names = (u64::from(last) + 1..).map(|count| {
        let end = format!(".v{count}");
        format!("{first:.room$}{end}", room = MAX_NAME - end.len())
    });
    names.find(|name| !taken.contains(name)).expect("there are more numbers than names")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_new_version_has_the_next_free_number_in_a_name_that_fits() {
        let named = |name: &str| json!({ "Spec": { "Name": name } });
        assert_eq!(next("a", &[], &[]), "a");
        assert_eq!(next("a.v7", &[&named("a.v7")], &[]), "a.v7.v2");
        assert_eq!(next("a", &[&named("a.v9"), &named("a.v10")], &["a.v11".into()]), "a.v12");
        let long = "x".repeat(MAX_NAME);
        assert_eq!(next(&long, &[&named(&long)], &[]), format!("{}.v2", &long[3..]));
    }
}
