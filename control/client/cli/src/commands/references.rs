//! `--secret` and `--config` of services, and the networks of `service update`. The names are looked
//! up at the daemon, as docker's client does.
use super::query;
use crate::{
    args::{ServiceCreate, ServiceUpdate},
    client::Client,
    error::{CliError, CliResult},
    text::{at, escape},
};
use serde_json::{Value, json};
use shoal_model::{DependencyKind, docker};
use std::{collections::BTreeMap, num::ParseIntError};

/// Default permission bits of a file (Docker's).
const MODE: u32 = 0o444;

/// One flag: a secret or config, and the file to create.
#[derive(Clone, PartialEq, Eq, Debug)]
struct FileRequest {
    source: String,
    target: String,
    uid: String,
    gid: String,
    mode: u32,
}

/// `NAME`, or `source=NAME,target=FILE,uid=0,gid=0,mode=0444`.
fn request(kind: DependencyKind, text: &str) -> Result<FileRequest, String> {
    let mut request = FileRequest {
        source: String::new(),
        target: String::new(),
        uid: "0".to_owned(),
        gid: "0".to_owned(),
        mode: MODE,
    };
    let plain = !text.contains(['=', ',']);
    if plain {
        request.source = text.to_owned();
    }
    for field in text.split(',').filter(|_| !plain) {
        let (key, value) = field
            .split_once('=')
            .ok_or_else(|| format!("invalid field '{field}' must be a key=value pair"))?;
        match key.to_ascii_lowercase().as_str() {
            "source" | "src" => request.source = value.to_owned(),
            "target" => request.target = value.to_owned(),
            "uid" => request.uid = value.to_owned(),
            "gid" => request.gid = value.to_owned(),
            "mode" => {
                request.mode = mode(value).map_err(|e| format!("invalid mode specified: {e}"))?;
            }
            _ => return Err(format!("invalid field in {kind} request: {key}")),
        }
    }
    if request.source.is_empty() {
        return Err("source is required".to_owned());
    }
    if request.target.is_empty() {
        request.target.clone_from(&request.source);
    }
    Ok(request)
}

/// Parses a number as Go does: `0440` and `0o440` are octal, `440` is decimal.
fn mode(text: &str) -> Result<u32, ParseIntError> {
    match text.to_ascii_lowercase().as_str() {
        "0" => Ok(0),
        text => match (text.strip_prefix("0x"), text.strip_prefix("0b"), text.strip_prefix('0')) {
            (Some(hex), ..) => u32::from_str_radix(hex, 16),
            (_, Some(binary), _) => u32::from_str_radix(binary, 2),
            (.., Some(octal)) => u32::from_str_radix(octal.trim_start_matches('o'), 8),
            _ => text.parse(),
        },
    }
}

/// Ids of the named objects, by name.
async fn ids(
    client: &Client,
    kind: DependencyKind,
    requests: &[FileRequest],
) -> CliResult<BTreeMap<String, String>> {
    if requests.is_empty() {
        return Ok(BTreeMap::new());
    }
    let names: BTreeMap<&str, bool> = requests.iter().map(|w| (w.source.as_str(), true)).collect();
    let filter = query(&json!({ "name": names }));
    let found: Vec<Value> = client.get(&format!("/{kind}s?{filter}")).await?;
    let found =
        found.iter().map(|one| (at(one, "/Spec/Name").to_owned(), at(one, "/ID").to_owned()));
    let found: BTreeMap<String, String> = found.collect();
    match names.keys().find(|name| !found.contains_key(**name)) {
        Some(name) => Err(CliError::usage(format!("{kind} not found: {name}"))),
        None => Ok(found),
    }
}

fn requests(kind: DependencyKind, flags: &[String]) -> CliResult<Vec<FileRequest>> {
    flags.iter().map(|text| request(kind, text)).collect::<Result<_, _>>().map_err(CliError::usage)
}

async fn secrets(
    client: &Client,
    flags: &[String],
) -> CliResult<Vec<docker::TaskSpecContainerSpecSecrets>> {
    let requests = requests(DependencyKind::Secret, flags)?;
    let ids = ids(client, DependencyKind::Secret, &requests).await?;
    let one = |request: FileRequest| docker::TaskSpecContainerSpecSecrets {
        secret_id: ids.get(&request.source).cloned(),
        secret_name: Some(request.source),
        file: Some(docker::TaskSpecContainerSpecFile {
            name: Some(request.target),
            uid: Some(request.uid),
            gid: Some(request.gid),
            mode: Some(request.mode),
        }),
    };
    Ok(requests.into_iter().map(one).collect())
}

async fn configs(
    client: &Client,
    flags: &[String],
) -> CliResult<Vec<docker::TaskSpecContainerSpecConfigs>> {
    let requests = requests(DependencyKind::Config, flags)?;
    let ids = ids(client, DependencyKind::Config, &requests).await?;
    let one = |request: FileRequest| docker::TaskSpecContainerSpecConfigs {
        config_id: ids.get(&request.source).cloned(),
        config_name: Some(request.source),
        file: Some(docker::TaskSpecContainerSpecFile1 {
            name: Some(request.target),
            uid: Some(request.uid),
            gid: Some(request.gid),
            mode: Some(request.mode),
        }),
        runtime: None,
    };
    Ok(requests.into_iter().map(one).collect())
}

/// Ids of networks, by name.
pub(crate) async fn networks(
    client: &Client,
    names: Vec<String>,
) -> CliResult<BTreeMap<String, String>> {
    let mut ids = BTreeMap::new();
    for name in names {
        let path = format!("/networks/{}?scope=swarm", escape(&name));
        let found: Value = client.get(&path).await?;
        ids.insert(name, at(&found, "/Id").to_owned());
    }
    Ok(ids)
}

/// Adds the secrets and configs of `service create`.
pub(crate) async fn create(
    client: &Client,
    spec: &mut docker::ServiceSpec,
    create: &ServiceCreate,
) -> CliResult<()> {
    let (secrets, configs) =
        (secrets(client, &create.secret).await?, configs(client, &create.config).await?);
    let container =
        spec.task_template.get_or_insert_default().container_spec.get_or_insert_default();
    container.secrets = (!secrets.is_empty()).then_some(secrets);
    container.configs = (!configs.is_empty()).then_some(configs);
    Ok(())
}

/// The secrets and configs that `service update` adds, looked up before the service is changed.
pub(crate) struct Added {
    secrets: Vec<docker::TaskSpecContainerSpecSecrets>,
    configs: Vec<docker::TaskSpecContainerSpecConfigs>,
}

pub(crate) async fn added(client: &Client, update: &ServiceUpdate) -> CliResult<Added> {
    let secrets = secrets(client, &update.secret_add).await?;
    Ok(Added { secrets, configs: configs(client, &update.config_add).await? })
}

/// Removes the secrets and configs that the flags name, then adds the new ones.
pub(crate) fn update(spec: &mut docker::ServiceSpec, update: &ServiceUpdate, added: &Added) {
    let container =
        spec.task_template.get_or_insert_default().container_spec.get_or_insert_default();
    let removed = |name: &Option<String>, removed: &[String]| {
        name.as_ref().is_some_and(|name| removed.contains(name))
    };
    if !added.secrets.is_empty() || !update.secret_rm.is_empty() {
        let secrets = container.secrets.get_or_insert_default();
        secrets.retain(|secret| !removed(&secret.secret_name, &update.secret_rm));
        secrets.extend(added.secrets.iter().cloned());
    }
    if !added.configs.is_empty() || !update.config_rm.is_empty() {
        let configs = container.configs.get_or_insert_default();
        configs.retain(|config| !removed(&config.config_name, &update.config_rm));
        configs.extend(added.configs.iter().cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_in_docker_s_forms() {
        let of = |text| request(DependencyKind::Secret, text);
        let plain = of("key").unwrap();
        assert_eq!(
            (plain.source.as_str(), plain.target.as_str(), plain.mode),
            ("key", "key", MODE)
        );
        let full = of("source=key,target=/etc/key,uid=5,gid=6,mode=0400").unwrap();
        let expected = FileRequest {
            source: "key".into(),
            target: "/etc/key".into(),
            uid: "5".into(),
            gid: "6".into(),
            mode: 0o400,
        };
        assert_eq!(full, expected);
        assert_eq!(of("src=key").unwrap(), plain);
        assert_eq!(of("source=key,mode=440").unwrap().mode, 440, "decimal");
        for (text, words) in [
            ("target=a", "source is required"),
            ("source=a,b", "invalid field 'b' must be a key=value pair"),
            ("source=a,mode=rw", "invalid mode specified"),
            ("source=a,colour=red", "invalid field in secret request: colour"),
        ] {
            let refusal = of(text).unwrap_err();
            assert!(refusal.contains(words), "{text}: {refusal}");
        }
    }
}
