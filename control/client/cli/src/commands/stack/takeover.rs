//! `stack deploy --take-over`. `shoal_stack_plan::takeover` decides, and the project's node does the
//! work, so a client that dies leaves nothing half copied.

use super::{
    Project, deployment::Deployment, facts::concurrently, label, labelled, submission::Logins,
};
use crate::{
    args::LogLines,
    client::Client,
    commands::{send, service_logs::LineFormat},
    error::{CliError, CliResult},
    text::{at, escape},
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_bind_mounts::{
    NodeId,
    takeover::{Call, Done, ImageOrder, ProvidedImage, Step, Transfer},
};
use shoal_common::{Backoff, clean_path};
use shoal_files::PathReport;
use shoal_model::engines::Engine;
use shoal_stack_plan::{
    Cluster, Request, Resolve, Spec as _,
    reference::ImageName,
    takeover::{self, Decision, Findings, Host, Takeover},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};
use tokio::time::{sleep, timeout};

const FIRST_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The time for a node to report its new volumes to the leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The lines of each task that are shown after a failure.
const LOG_LINES: usize = 10;
/// The project is down while they are read.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Adds the takeover to the request, and provides its images. The project goes on running.
pub(super) async fn prepare(
    deployment: &Deployment<'_>,
    name: Option<String>,
    project: &Project,
    request: &mut Request,
    cluster: &Cluster,
) -> CliResult<()> {
    let output = &deployment.output;
    let sources = request.stack.bind_sources.keys().map(|path| clean_path(path));
    let built = project.with_build().into_iter();
    let findings = Findings {
        project: name,
        hosts: hosts(deployment, &request.directory).await?,
        lacking: sources
            .filter(|path| !PathReport::of(Path::new(path)).kind.has_content())
            .collect(),
        only_built: built.filter_map(|(key, image)| image.is_none().then_some(key)).collect(),
    };
    let decision = takeover::plan(request, cluster, &findings);
    let takeover = match decision.map_err(|error| CliError::usage(error.to_string()))? {
        Decision::TakeOver(takeover) => *takeover,
        Decision::Deploy(reason) => {
            output.note(format!("Nothing to take over: {reason}"));
            return Ok(());
        }
    };
    takeover.warnings.iter().for_each(|warning| output.warn(warning));
    check_firewall(deployment, &takeover).await;
    let mut digests = BTreeMap::new();
    if !deployment.flags.dry_run {
        digests = provide_images(deployment, &takeover, request).await?;
    }
    takeover.apply(&digests, request);
    Ok(())
}

async fn hosts(deployment: &Deployment<'_>, directory: &str) -> CliResult<Vec<Host>> {
    let client = &deployment.client;
    let volumes = &volumes(client).await.map_err(|error| match error {
        CliError::Daemon { status: 403, .. } => CliError::usage("--take-over needs the role admin"),
        other => other,
    })?;
    let nodes: Vec<Value> = client.get("/nodes").await?;
    let mut requests = Vec::new();
    for node in &nodes {
        requests.push(async move {
            let id = NodeId(at(node, "/ID").to_owned());
            let name = at(node, "/Description/Hostname").to_owned();
            let inspection = call(deployment, &id, Step::Inspect(directory.to_owned())).await;
            let inspection = inspection.map_err(|error| error.to_string());
            let volumes = volumes.get(&name).into_iter().flatten().cloned().collect();
            Ok(Host { id, name, volumes, inspection })
        });
    }
    concurrently(requests).await
}

/// The names of each host's volumes.
async fn volumes(client: &Client) -> CliResult<BTreeMap<String, BTreeSet<String>>> {
    client.get("/shoal/volumes").await
}

async fn check_firewall(deployment: &Deployment<'_>, Takeover { host, orders, .. }: &Takeover) {
    if orders.engine != Engine::Docker {
        return;
    }
    let path = format!("/shoal/nodes/{}/docker-user-rules", escape(host));
    let rules = match deployment.client.get::<Vec<String>>(&path).await {
        Ok(rules) if rules.is_empty() => return,
        Ok(_) => "the rules",
        Err(_) => "any rules",
    };
    deployment.output.warn(format!(
        "{rules} in the chain DOCKER-USER of {host} do NOT protect the stack's ports: use the host's \
         input rules, or the label {}",
        shoal_labels::ALLOW_CLIENTS
    ));
}

/// Returns the digests of the images that a registry has.
async fn provide_images(
    deployment: &Deployment<'_>,
    takeover: &Takeover,
    request: &Request,
) -> CliResult<BTreeMap<String, String>> {
    let Deployment { client, output, flags, .. } = deployment;
    let logins = Logins::read(client, &request.stack, flags.with_registry_auth)?;
    let mut digests = BTreeMap::new();
    for (name, needed) in &takeover.images {
        output.step(format!("Preparing image {name}"));
        let mut spellings = request.stack.services.values().map(|service| service.spec.image());
        let written =
            spellings.find(|image| ImageName::parse(image).or_latest().familiar() == *name);
        let prefers_registry = request.resolve != Resolve::Never || name.contains('@');
        let order = ImageOrder {
            engine: takeover.orders.engine,
            name: name.clone(),
            container: needed.container.clone(),
            built_as: needed.built_as.clone(),
            prefers_registry,
            login: written.and_then(|image| logins.of_image(image)).map(str::to_owned),
        };
        let fetch = format!("/shoal/image-fetches/{}", escape(name));
        let provided = call(deployment, &takeover.node, Step::Image(order)).await;
        if let Ok(ProvidedImage { volumes, .. }) = &provided {
            needed.check_volumes(volumes).map_err(|error| CliError::usage(error.to_string()))?;
        }
        match provided {
            Ok(ProvidedImage { digest: Some(digest), .. }) => {
                digests.extend(prefers_registry.then(|| (name.clone(), digest)));
            }
            // No registry can supply it again.
            Ok(ProvidedImage { id, .. }) => match client
                .post_empty(&format!("{fetch}?id={id}"))
                .await
            {
                Ok(_) => send::copy_to_managers(client, name).await,
                Err(error) => output.warn(format!("only {} has {name}: {error}", takeover.host)),
            },
            // Another node may have the image of a new service.
            Err(_) if needed.container.is_none() && client.post_empty(&fetch).await.is_ok() => {}
            Err(error) => return Err(CliError::io(format!("image {name}"), error)),
        }
    }
    Ok(digests)
}

/// Stops the project and adopts its data. Always [`conclude`] the takeover, even if this fails.
pub(super) async fn begin(
    deployment: &Deployment<'_>,
    takeover: &Takeover,
    claims_volumes: bool,
) -> CliResult<()> {
    change(deployment, takeover, Step::Begin(takeover.orders.clone())).await?;
    if claims_volumes {
        claim_volumes(&deployment.client, takeover).await?;
    }
    Ok(())
}

/// Makes the takeover final if the stack has started. Otherwise the project starts again.
pub(super) async fn conclude(
    deployment: &Deployment<'_>,
    takeover: &Takeover,
    started: CliResult<()>,
) -> CliResult<()> {
    let Takeover { orders, host, .. } = takeover;
    let output = &deployment.output;
    let project = &orders.project;
    let Err(error) = started else {
        change(deployment, takeover, Step::Finish).await?;
        output.warn(format!(
            "do not start {project} with Compose again. `docker compose down` on {host} removes its \
             stopped containers, and with -v the volumes that were copied"
        ));
        return Ok(());
    };
    show_logs(deployment).await;
    // The services are about to be removed.
    let error = error.to_string();
    let error =
        Vec::from_iter(error.lines().filter(|line| !line.starts_with("`shoal service explain")))
            .join("\n");
    output.step(format!("The stack has not started: returning to the Compose project {project}"));
    Err(CliError::usage(match undo(deployment, takeover).await {
        Ok(()) => format!(
            "{error}\nThe takeover is undone: the Compose project {project} is back, with everything \
             that was written"
        ),
        Err(obstacle) => format!(
            "{error}\nThe takeover could not be undone: {obstacle}\n{project} may be down. Do not \
             start it with Compose: fix the cause, and repeat this command"
        ),
    }))
}

/// The logs usually have the cause of a failure, and go away with the services.
async fn show_logs(Deployment { client, stack, output, .. }: &Deployment<'_>) {
    let tail = LOG_LINES.to_string();
    let lines = LogLines { details: false, follow: false, since: None, tail, timestamps: false };
    let logs = super::logs::run(client, stack, &[], lines, None, LineFormat::default());
    let shown = timeout(LOG_TIMEOUT, logs).await;
    if !matches!(shown, Ok(Ok(()))) {
        output.note("The stack's logs are not available");
    }
}

/// Makes the adopted volumes the current copies, whatever an earlier attempt has claimed.
async fn claim_volumes(client: &Client, takeover: &Takeover) -> CliResult<()> {
    let Takeover { orders, host, node, .. } = takeover;
    let stored = orders.volumes.iter().filter(|(_, order)| order.transfer != Transfer::Device);
    let names = BTreeSet::from_iter(stored.map(|(name, _)| name.clone()));
    let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
    let reported = timeout(REPORT_TIMEOUT, async {
        while !names.is_subset(volumes(client).await?.entry(host.clone()).or_default()) {
            sleep(backoff.advance()).await;
        }
        CliResult::Ok(())
    });
    reported
        .await
        .map_err(|_| CliError::usage(format!("{host} does not report its volumes")))??;
    for name in &names {
        let path = format!("/shoal/current-volumes/{}/use?node={}", escape(name), node.0);
        client.post_empty(&path).await?;
    }
    Ok(())
}

async fn undo(deployment: &Deployment<'_>, takeover: &Takeover) -> CliResult<()> {
    let Deployment { client, stack, .. } = deployment;
    let of_stack = labelled(&label(stack)?);
    // Secrets and configs stay, since the user may have created them with the stack's label.
    for service in client.get::<Vec<Value>>(&format!("/services?{of_stack}")).await? {
        client.delete(&format!("/services/{}", at(&service, "/ID"))).await?;
    }
    super::await_end(client, &of_stack).await?;
    for network in client.get::<Vec<Value>>(&format!("/networks?{of_stack}")).await? {
        if let Err(error) = client.delete(&format!("/networks/{}", at(&network, "/Id"))).await {
            deployment.output.warn(format!("the network {} stays: {error}", at(&network, "/Name")));
        }
    }
    change(deployment, takeover, Step::Undo).await
}

async fn change(deployment: &Deployment<'_>, takeover: &Takeover, step: Step) -> CliResult<()> {
    let done: Done = call(deployment, &takeover.node, step).await?;
    done.warnings.iter().for_each(|warning| deployment.output.warn(warning));
    Ok(())
}

async fn call<T: DeserializeOwned>(
    deployment: &Deployment<'_>,
    node: &NodeId,
    step: Step,
) -> CliResult<T> {
    let call = Call { stack: deployment.stack.to_owned(), step };
    deployment.client.post_json(&format!("/shoal/binds/takeover?node={}", node.0), &call).await
}
