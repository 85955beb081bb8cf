//! Asks the cluster for what the planner needs. The number of requests grows with the images and
//! secrets of a stack, but not with its services.

use super::{ENDED, deployment::Deployment, history, label, labelled, routes, submission::Logins};
use crate::{
    client::Client,
    commands::{
        pin,
        task::{self, Names},
    },
    error::{CliError, CliResult},
    text::{at, escape, list, number},
};
use chrono::DateTime;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_bind_mounts::Survey;
use shoal_labels::RUN_OF;
use shoal_model::{
    DependencyKind, NodeAbilities, Timestamp, api::DependencyPreview, docker, gojson,
    stacks::Revision,
};
use shoal_stack_plan::{
    Cluster, Comparison, LiveService, LiveTask, Request, Spec as _, StoredFile,
};
use std::collections::BTreeMap;
use tokio::try_join;

/// Each connection over SSH is a login, and sshd starts to reject them at ten.
const PARALLEL_REQUESTS: usize = 6;

/// The facts that do not depend on what is wanted.
pub(super) async fn objects(deployment: &Deployment<'_>) -> CliResult<Cluster> {
    let Deployment { client, stack, .. } = deployment;
    let others = async {
        let files = files(client).await?;
        Ok(Cluster {
            files,
            networks: networks(client).await?,
            nodes: abilities(client).await?,
            ..Cluster::default()
        })
    };
    let (services, tasks, revisions, others) =
        try_join!(services(client, stack), tasks(client, stack), revisions(deployment), others)?;
    let mut cluster = Cluster { services, revisions, ..others };
    // The jobs of `compose run` are no part of the stack, and no deployment waits for them.
    let runs = cluster.services.extract_if(.., |_, live| live.spec.label(RUN_OF).is_some());
    let runs = Vec::from_iter(runs.map(|(_, live)| live.id));
    let mut tasks = tasks;
    tasks.retain(|task| runs.iter().all(|id| id != at(task, "/ServiceID")));
    // Only a dry run names tasks.
    let mut names = Names::default();
    if deployment.flags.dry_run {
        names = Names::load(client).await?;
        tasks = names.sorted(tasks);
    }
    let mut by_id =
        BTreeMap::from_iter(cluster.services.values_mut().map(|live| (live.id.clone(), live)));
    for task in &tasks {
        let live = LiveTask {
            id: at(task, "/ID").to_owned(),
            service_id: at(task, "/ServiceID").to_owned(),
            node_id: at(task, "/NodeID").to_owned(),
            name: format!("{}@{}", names.task(task), names.node(task)),
            state: at(task, "/Status/State").to_owned(),
            is_wanted: !["shutdown", "remove"].contains(&at(task, "/DesiredState")),
        };
        match by_id.get_mut(&live.service_id) {
            Some(service) => service.tasks.push(live),
            None if may_write(task) => cluster.stopping.push(live),
            None => {}
        }
    }
    Ok(cluster)
}

/// Adds the responses to a request's questions.
pub(super) async fn complete(
    deployment: &Deployment<'_>,
    request: &Request,
    logins: &Logins,
    cluster: &mut Cluster,
) -> CliResult<()> {
    let client = &deployment.client;
    let mut lookups = Vec::new();
    for image in request.images_to_look_up(cluster) {
        lookups.push(async move {
            let found = pin::look_up(client, image, logins.of_image(image)).await;
            Ok(found.map(|lookup| (image.to_owned(), lookup)))
        });
    }
    let (survey, lookups) = try_join!(survey(client, request, cluster), concurrently(lookups))?;
    cluster.survey = survey;
    cluster.lookups = lookups.into_iter().flatten().collect();
    let comparisons = request.comparisons(cluster)?;
    let verdicts =
        concurrently(comparisons.iter().map(|asked| is_same(client, asked)).collect()).await?;
    let mut same_content = cluster.same_content.clone();
    for (asked, _) in comparisons.into_iter().zip(verdicts).filter(|(_, is_same)| *is_same) {
        same_content.entry(asked.stored.id.clone()).or_default().insert(asked.key.to_owned());
    }
    cluster.same_content = same_content;
    for image in request.images_to_inspect() {
        let ports = routes::exposed(deployment, request.resolve, image).await;
        cluster.image_ports.insert(image.to_owned(), ports.map_err(|error| error.to_string()));
    }
    // A file may name a network by its id.
    for name in request.unknown_networks(cluster) {
        let network = match client.get(&format!("/networks/{}", escape(name))).await {
            Err(error) if error.is_not_found() => continue,
            // The manager's check explains why a token may not use it.
            Err(CliError::Daemon { status: 403, .. }) => docker::Network::default(),
            found => typed(&found?)?,
        };
        cluster.networks.insert(name.to_owned(), network);
    }
    Ok(())
}

/// The results in the order of the requests.
pub(super) async fn concurrently<T>(
    requests: Vec<impl Future<Output = CliResult<T>>>,
) -> CliResult<Vec<T>> {
    stream::iter(requests).buffered(PARALLEL_REQUESTS).try_collect().await
}

/// A stack's services by their full names, without their tasks.
pub(super) async fn services(
    client: &Client,
    stack: &str,
) -> CliResult<BTreeMap<String, LiveService>> {
    let listed: Vec<Value> = client.get(&format!("/services?{}", labelled(&label(stack)?))).await?;
    listed
        .iter()
        .map(|one| live_service(one).map(|live| (live.spec.name().to_owned(), live)))
        .collect()
}

/// One service, by its name or id.
pub(crate) async fn service(client: &Client, name: &str) -> CliResult<Option<LiveService>> {
    match client.get(&format!("/services/{}", escape(name))).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => live_service(&found?).map(Some),
    }
}

pub(super) fn live_service(service: &Value) -> CliResult<LiveService> {
    Ok(LiveService {
        id: at(service, "/ID").to_owned(),
        version: version(service),
        created: created(service),
        spec: typed(&service["Spec"])?,
        has_failed_update: !["", "updating", "completed"]
            .contains(&at(service, "/UpdateStatus/State")),
        is_rolled_back: at(service, "/UpdateStatus/State").starts_with("rollback_"),
        tasks: Vec::new(),
    })
}

/// Includes the tasks of removed services, unless their nodes are down.
pub(super) async fn tasks(client: &Client, stack: &str) -> CliResult<Vec<Value>> {
    task::find(client, "label", &[label(stack)?], &[]).await
}

fn may_write(task: &Value) -> bool {
    let mut mounts = list(task, "/Spec/ContainerSpec/Mounts").iter();
    !ENDED.contains(&at(task, "/Status/State")) && mounts.any(|mount| mount["ReadOnly"] != true)
}

pub(crate) async fn files(client: &Client) -> CliResult<Vec<StoredFile>> {
    let mut files = Vec::new();
    for kind in [DependencyKind::Secret, DependencyKind::Config] {
        for object in client.get::<Vec<Value>>(&format!("/{kind}s")).await? {
            files.push(StoredFile {
                kind,
                id: at(&object, "/ID").to_owned(),
                version: version(&object),
                created: created(&object),
                name: at(&object, "/Spec/Name").to_owned(),
                labels: typed(&object["Spec"]["Labels"])?,
            });
        }
    }
    Ok(files)
}

pub(crate) async fn networks(client: &Client) -> CliResult<BTreeMap<String, docker::Network>> {
    let listed: Vec<Value> = client.get("/networks").await?;
    listed.iter().map(|network| Ok((at(network, "/Name").to_owned(), typed(network)?))).collect()
}

/// `None` for Docker's daemon, which would ignore the planner's labels.
async fn abilities(client: &Client) -> CliResult<Option<Vec<NodeAbilities>>> {
    match client.get("/shoal/abilities").await {
        // A socket proxy forbids the routes that it does not know.
        Err(CliError::Daemon { status: 403 | 404, .. }) => Ok(None),
        nodes => nodes.map(Some),
    }
}

async fn revisions(deployment: &Deployment<'_>) -> CliResult<Vec<Revision>> {
    let first = deployment.history.last_complete().map(|revision| revision.number);
    let mut revisions = Vec::new();
    for listed in &deployment.history.revisions {
        if Some(listed.number) >= first {
            revisions
                .push(history::fetch(&deployment.client, deployment.stack, listed.number).await?);
        }
    }
    Ok(revisions)
}

async fn survey(client: &Client, request: &Request, cluster: &Cluster) -> CliResult<Survey> {
    match client.post("/shoal/binds/survey", &request.survey_request(cluster)).await {
        // Docker's daemon and socket proxies lack the route.
        Err(CliError::Daemon { status: 403 | 404, .. }) => Ok(Survey::default()),
        body => serde_json::from_slice(&body?).map_err(CliError::bad_response),
    }
}

async fn is_same(client: &Client, asked: &Comparison<'_>) -> CliResult<bool> {
    let path = format!("/shoal/{}s/{}/preview", asked.stored.kind, asked.stored.id);
    match client.post_json::<DependencyPreview>(&path, &asked.wanted).await {
        // Without that route, only a new version is sure to have the content.
        Err(error) if error.is_not_found() => Ok(false),
        response => Ok(response?.same),
    }
}

fn typed<T: DeserializeOwned>(value: &Value) -> CliResult<T> {
    gojson::from_value(value).map_err(CliError::bad_response)
}

fn version(object: &Value) -> u64 {
    number(object, "/Version/Index").unsigned_abs()
}

fn created(object: &Value) -> Option<Timestamp> {
    DateTime::parse_from_rfc3339(at(object, "/CreatedAt"))
        .ok()?
        .timestamp_nanos_opt()
        .map(Timestamp)
}
