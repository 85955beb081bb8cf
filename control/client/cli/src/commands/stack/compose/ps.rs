//! `compose ps`: the newest task of each slot, in Compose's words.
use super::{Target, is_run, tasks::Exit};
use crate::{
    args::ComposePs,
    commands::{
        published, service,
        stack::{ENDED, facts, label},
        task::{self, Names},
    },
    error::{CliError, CliResult},
    table::Table,
    text::{ago, at, id, image, list, natural},
};
use chrono::Utc;
use serde_json::Value;
use shoal_labels::STOPPED;
use shoal_stack_plan::Spec as _;
use std::collections::{BTreeMap, BTreeSet};

const COLUMNS: [(&str, &str); 6] = [
    ("NAME", "Name"),
    ("IMAGE", "Image"),
    ("SERVICE", "Service"),
    ("NODE", "Node"),
    ("STATUS", "Status"),
    ("PORTS", "Ports"),
];

#[derive(Default)]
struct Row {
    name: String,
    image: String,
    service: String,
    node: String,
    ports: String,
    container: String,
    standing: Standing,
}

#[derive(Default)]
struct Standing {
    /// One of the values of `--status`.
    state: &'static str,
    health: &'static str,
    text: String,
}

pub(super) async fn run(target: &Target<'_>, args: ComposePs) -> CliResult<()> {
    let mut states = args.status.clone();
    for filter in &args.filter {
        let invalid =
            || CliError::usage(format!("invalid filter {filter:?}: expected status=STATE"));
        states.push(filter.strip_prefix("status=").ok_or_else(invalid)?.to_owned());
    }
    let mut rows = rows(target, &args).await?;
    rows.retain(|Row { standing, .. }| {
        if states.is_empty() {
            args.all || standing.state != "exited"
        } else {
            states.iter().any(|state| state == standing.state)
        }
    });
    rows.sort_by(|one, other| natural(&one.name, &other.name));
    if args.services {
        let services = BTreeSet::from_iter(rows.iter().map(|row| &row.service));
        services.iter().for_each(|service| println!("{service}"));
        return Ok(());
    }
    if args.quiet {
        let started = rows.iter().filter(|row| !row.container.is_empty());
        started.for_each(|row| println!("{}", row.container));
        return Ok(());
    }
    let mut table = Table::of(&COLUMNS, &["ID", "Project", "State", "Health"]);
    for row in rows {
        table.row(vec![
            row.name,
            if args.no_trunc { &row.image } else { image(&row.image) }.to_owned(),
            row.service,
            row.node,
            row.standing.text,
            row.ports,
            id(&row.container, args.no_trunc),
            target.name.clone(),
            row.standing.state.to_owned(),
            row.standing.health.to_owned(),
        ]);
    }
    table.print_as(args.format.as_deref())
}

async fn rows(target: &Target<'_>, args: &ComposePs) -> CliResult<Vec<Row>> {
    let client = target.client;
    let listed = service::find(client, &[format!("label={}", label(&target.name)?)]).await?;
    let mut tasks = facts::tasks(client, &target.name).await?;
    // During an update, the task that still serves tells more than its successor.
    tasks.sort_by_key(|task| {
        (at(task, "/Status/State") == "running", at(task, "/CreatedAt").to_owned())
    });
    let names = Names::load(client).await?;
    let mut rows = Vec::new();
    for listed in &listed {
        let service = facts::live_service(listed)?;
        let key = target.key_of(&service);
        let is_named = args.names.is_empty() || args.names.iter().any(|name| name == key);
        if !is_named || is_run(&service) && !args.all {
            continue;
        }
        let row = || Row {
            name: service.spec.name().to_owned(),
            image: service.spec.image().to_owned(),
            service: key.to_owned(),
            ..Row::default()
        };
        if service.spec.label(STOPPED).is_some()
            && !tasks.iter().any(|it| at(it, "/ServiceID") == service.id && !has_ended(it))
        {
            let standing = Standing { state: "exited", health: "", text: "Stopped".to_owned() };
            rows.push(Row { standing, ..row() });
            continue;
        }
        let own = tasks.iter().filter(|task| at(task, "/ServiceID") == service.id);
        for task in BTreeMap::from_iter(own.map(|task| (task::slot(task), task))).into_values() {
            let ports = [published::of_service(listed), published::of_task(task)];
            rows.push(Row {
                name: if is_run(&service) { row().name } else { names.task(task) },
                image: at(task, "/Spec/ContainerSpec/Image").to_owned(),
                node: names.node(task).to_owned(),
                ports: Vec::from_iter(ports.into_iter().filter(|it| !it.is_empty())).join(", "),
                container: at(task, "/Status/ContainerStatus/ContainerID").to_owned(),
                standing: Standing::of(task),
                ..row()
            });
        }
    }
    Ok(rows)
}

fn has_ended(task: &Value) -> bool {
    ENDED.contains(&at(task, "/Status/State"))
}

impl Standing {
    fn of(task: &Value) -> Standing {
        let since = ago(at(task, "/Status/Timestamp"), Utc::now());
        let test = list(task, "/Spec/ContainerSpec/Healthcheck/Test");
        let is_checked = test.first().is_some_and(|kind| kind != "NONE");
        let up = format!("Up {}", since.trim_end_matches(" ago"));
        let standing = |state, health, text| Standing { state, health, text };
        match at(task, "/Status/State") {
            "running" if is_checked => standing("running", "healthy", format!("{up} (healthy)")),
            "running" => standing("running", "", up),
            "starting" => {
                let health = if is_checked { "starting" } else { "" };
                standing("running", health, format!("{up} (starting)"))
            }
            _ if has_ended(task) => match Exit::of(task) {
                Exit::Code(code) => standing("exited", "", format!("Exited ({code}) {since}")),
                Exit::Failed(cause) => standing("exited", "", format!("Failed: {cause}")),
                Exit::Stopped => standing("exited", "", format!("Stopped {since}")),
            },
            // It waits for its restart delay.
            _ if at(task, "/DesiredState") == "ready" => {
                standing("restarting", "", "Restarting".to_owned())
            }
            state => {
                let cause = Some(at(task, "/Status/Err")).filter(|cause| !cause.is_empty());
                standing("created", "", format!("Waiting: {}", cause.unwrap_or(state)))
            }
        }
    }
}
