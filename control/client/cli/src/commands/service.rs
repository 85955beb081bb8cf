//! `service create|ls|ps|inspect|scale|update|rollback|rm`.
use super::{
    each, exec, explain, filters, format_of, inspect, pin, pretty, progress, published, references,
    service_logs::{LineFormat, logs},
    service_spec, stats, task,
};
use crate::{
    args::{Listing, ServiceCommand, ServiceCreate, ServiceUpdate, Wait},
    client::Client,
    credentials::Credentials,
    error::{CliError, CliResult},
    table::Table,
    text::{at, escape, id, image, list, number, sort_by_name},
};
use chrono::Utc;
use serde_json::{Value, json};
use shoal_labels::{SCALE_MAX, SCALE_MIN};
use shoal_model::{docker, gojson};

pub(crate) async fn run(client: &Client, command: ServiceCommand) -> CliResult<()> {
    match command {
        ServiceCommand::Create(create) => self::create(client, *create).await,
        ServiceCommand::Ls(listing) => ls(client, listing).await,
        ServiceCommand::Ps { services, listing } => {
            let mut ids = Vec::new();
            let mut missing = Vec::new();
            for name in &services {
                match get(client, name).await {
                    Ok(service) => ids.push(at(&service, "/ID").to_owned()),
                    Err(e) if e.is_not_found() => missing.push(format!("no such service: {name}")),
                    Err(e) => return Err(e),
                }
            }
            if !ids.is_empty() {
                task::list(client, "service", &ids, &listing).await?;
            }
            if missing.is_empty() { Ok(()) } else { Err(CliError::usage(missing.join("\n"))) }
        }
        ServiceCommand::Inspect { services, shown } if shown.pretty => {
            each(&services, async |name| show(client, name).await).await
        }
        ServiceCommand::Inspect { services, shown } => {
            inspect::several(client, &services, shown.format.as_deref(), |s| {
                format!("/services/{}?insertDefaults=true", escape(s))
            })
            .await
        }
        ServiceCommand::Scale { scales, detach } => scale(client, &scales, detach).await,
        ServiceCommand::Update(update) => self::update(client, *update).await,
        ServiceCommand::Exec(args) => match exec::in_task(client, args).await? {
            0 => Ok(()),
            code => Err(CliError::Silent(code)),
        },
        ServiceCommand::Stats { services, shown } => {
            stats::of_services(client, &services, &shown).await
        }
        ServiceCommand::Explain(args) => explain::run(client, args).await,
        ServiceCommand::Rollback { service, wait } => rollback(client, &service, wait).await,
        ServiceCommand::Rm { services } => {
            each(&services, async |service| {
                client.delete(&format!("/services/{}", escape(service))).await?;
                println!("{service}");
                Ok(())
            })
            .await
        }
        ServiceCommand::Logs {
            reference,
            lines,
            ended,
            no_resolve,
            no_task_ids,
            no_trunc,
            raw,
        } => {
            let format =
                LineFormat { no_resolve, no_task_ids, no_trunc, raw, merges_streams: false };
            match ended {
                true => super::ended_logs::run(client, &reference, &lines, format).await,
                false => logs(client, &reference, &lines, format).await,
            }
        }
    }
}

/// Prints a service in its form for people, with its networks by name.
async fn show(client: &Client, name: &str) -> CliResult<()> {
    let path = format!("/services/{}?insertDefaults=true", escape(name));
    let service: Value = client.get(&path).await?;
    let mut networks = Vec::new();
    for network in list(&service, "/Spec/TaskTemplate/Networks") {
        let id = at(network, "/Target");
        let found = client.get::<Value>(&format!("/networks/{}?scope=swarm", escape(id))).await;
        networks.push(found.map_or(id.to_owned(), |found| at(&found, "/Name").to_owned()));
    }
    print!("{}", pretty::service(&service, &networks, Utc::now()));
    Ok(())
}

pub(super) async fn get(client: &Client, name: &str) -> CliResult<Value> {
    client.get(&format!("/services/{}", escape(name))).await
}

async fn create(client: &Client, create: ServiceCreate) -> CliResult<()> {
    let mut spec = service_spec::from_create(&create).map_err(CliError::usage)?;
    references::create(client, &mut spec, &create).await?;
    let login = registry_login(client, create.settings.with_registry_auth, create.image.image())?;
    let mut spec = json!(spec);
    published::check_daemon(client, &spec).await?;
    pin::image(client, &mut spec, None, !create.settings.no_resolve_image, login.as_deref()).await;
    let answer = client.post_with("/services/create", &spec, login.as_deref()).await?;
    warn(&answer);
    println!("{}", at(&answer, "/ID"));
    if create.wait.detach {
        return Ok(());
    }
    progress::wait(client, at(&answer, "/ID"), create.wait.quiet).await
}

fn warn(answer: &Value) {
    for warning in list(answer, "/Warnings") {
        eprintln!("{}", warning.as_str().unwrap_or_default());
    }
}

/// The header with the credentials for an image's registry, if `wanted`.
fn registry_login(client: &Client, wanted: bool, image: &str) -> CliResult<Option<String>> {
    if wanted { Credentials::new(client.settings()).header_for(image) } else { Ok(None) }
}

/// Reads a service, edits its specification and sends it back. With `resolve`, its image is pinned.
/// Returns the service's id.
pub(super) async fn change(
    client: &Client,
    name: &str,
    query: &str,
    (with_login, resolve): (bool, bool),
    edit: impl FnOnce(&mut docker::ServiceSpec) -> Result<(), String>,
) -> CliResult<String> {
    let service = get(client, name).await?;
    let spec = gojson::from_value(&service["Spec"]);
    let mut spec: docker::ServiceSpec = spec.map_err(CliError::bad_response)?;
    edit(&mut spec).map_err(CliError::usage)?;
    let (id, version) = (at(&service, "/ID"), &service["Version"]["Index"]);
    let path = format!("/services/{id}/update?version={version}{query}");
    let container = spec.task_template.as_ref().and_then(|t| t.container_spec.as_ref());
    let image = container.and_then(|c| c.image.clone()).unwrap_or_default();
    let login = registry_login(client, with_login, &image)?;
    let mut spec = json!(spec);
    published::check_daemon(client, &spec).await?;
    if resolve {
        pin::image(client, &mut spec, Some(&service), true, login.as_deref()).await;
    }
    warn(&client.post_with(&path, &spec, login.as_deref()).await?);
    Ok(id.to_owned())
}

async fn update(client: &Client, update: ServiceUpdate) -> CliResult<()> {
    if update.back {
        return rollback(client, &update.service, update.wait).await;
    }
    let added = references::added(client, &update).await?;
    let networks = service_spec::networks(&update).map_err(CliError::usage)?;
    let networks = references::networks(client, networks).await?;
    let change_spec = |spec: &mut docker::ServiceSpec| {
        references::update(spec, &update, &added);
        service_spec::update(spec, &update, &networks)
    };
    let with_login = update.settings.with_registry_auth;
    let resolve = update.image.is_some() && !update.settings.no_resolve_image;
    // Docker's client sends this, too. It tells the daemon that a missing label was removed on purpose.
    let query = "&registryAuthFrom=spec";
    let id = change(client, &update.service, query, (with_login, resolve), change_spec).await?;
    println!("{}", update.service);
    if update.wait.detach { Ok(()) } else { progress::wait(client, &id, update.wait.quiet).await }
}

async fn rollback(client: &Client, service: &str, wait: Wait) -> CliResult<()> {
    let id = change(client, service, "&rollback=previous", (false, false), |_| Ok(())).await?;
    println!("{service}");
    if wait.detach { Ok(()) } else { progress::wait_for_rollback(client, &id, wait.quiet).await }
}

pub(super) async fn scale(client: &Client, scales: &[String], detach: bool) -> CliResult<()> {
    let mut ids = Vec::new();
    let result = each(scales, async |text| {
        let (name, count) = text.split_once('=').ok_or_else(|| {
            CliError::usage(format!("invalid scale specifier '{text}': expected NAME=REPLICAS"))
        })?;
        let count: u32 = count.parse().map_err(|_| {
            CliError::usage(format!(
                "invalid replicas value {count} for service {name}: it must be a number"
            ))
        })?;
        let id = change(client, name, "", (false, false), |spec| {
            if let Some(shoal_model::Scaling { min, max, .. }) = shoal_model::Scaling::of(spec) {
                return Err(format!(
                    "its replicas follow its load, from {min} to {max}: change its labels \
                     {SCALE_MIN} and {SCALE_MAX}"
                ));
            }
            let mode = spec.mode.get_or_insert_default();
            let number = match (&mut mode.replicated, &mut mode.replicated_job) {
                (Some(replicated), _) => &mut replicated.replicas,
                (None, Some(job)) => &mut job.total_completions,
                (None, None) => {
                    let text = "scale can only be used with replicated or replicated-job mode";
                    return Err(text.to_owned());
                }
            };
            *number = Some(i64::from(count));
            Ok(())
        })
        .await
        .map_err(|e| match e {
            CliError::Usage(text) => CliError::usage(format!("{name}: {text}")),
            other => other,
        })?;
        println!("{name} scaled to {count}");
        ids.push(id);
        Ok(())
    })
    .await;
    if !detach {
        for id in ids {
            progress::wait(client, &id, false).await?;
        }
    }
    result
}

async fn ls(client: &Client, listing: Listing) -> CliResult<()> {
    show_list(client, &find(client, &listing.filter).await?, &listing)
}

/// The services to which the filters apply, sorted by name.
pub(super) async fn find(client: &Client, given: &[String]) -> CliResult<Vec<Value>> {
    let path = format!("/services?status=true&{}", filters(given)?);
    let mut services: Vec<Value> = client.get(&path).await?;
    sort_by_name(&mut services, "/Spec/Name");
    Ok(services)
}

/// Prints services.
pub(super) fn show_list(client: &Client, services: &[Value], listing: &Listing) -> CliResult<()> {
    if listing.quiet {
        services.iter().for_each(|s| println!("{}", id(at(s, "/ID"), false)));
        return Ok(());
    }
    let columns = [
        ("ID", "ID"),
        ("NAME", "Name"),
        ("MODE", "Mode"),
        ("REPLICAS", "Replicas"),
        ("IMAGE", "Image"),
        ("PORTS", "Ports"),
    ];
    let mut table = Table::of(&columns, &[]);
    for s in services {
        let mode = [
            ("/Spec/Mode/Global", "global"),
            ("/Spec/Mode/ReplicatedJob", "replicated job"),
            ("/Spec/Mode/GlobalJob", "global job"),
        ];
        let mode = mode.iter().find(|(p, _)| s.pointer(p).is_some()).map_or("replicated", |m| m.1);
        let replicas = replicas(s, mode);
        table.row(vec![
            id(at(s, "/ID"), false),
            at(s, "/Spec/Name").to_owned(),
            mode.to_owned(),
            replicas,
            image(at(s, "/Spec/TaskTemplate/ContainerSpec/Image")).to_owned(),
            published::of_service(s),
        ]);
    }
    table.print_as(format_of(client, &listing.format, "servicesFormat"))
}

/// `3/3`, `3/3 (max 1 per node)`, `0/3 (1/3 completed)`.
fn replicas(service: &Value, mode: &str) -> String {
    let count = |key: &str| number(service, &format!("/ServiceStatus/{key}"));
    let (desired, completed) = (count("DesiredTasks"), count("CompletedTasks"));
    let replicas = format!("{}/{desired}", count("RunningTasks"));
    let max = number(service, "/Spec/TaskTemplate/Placement/MaxReplicas");
    match mode {
        "replicated job" => {
            let total = number(service, "/Spec/Mode/ReplicatedJob/TotalCompletions");
            format!("{replicas} ({completed}/{total} completed)")
        }
        "global job" => format!("{replicas} ({completed}/{} completed)", desired + completed),
        "replicated" if max > 0 => format!("{replicas} (max {max} per node)"),
        _ => replicas,
    }
}
