//! `stack deploy`: works out what is to change, and then shows it or does it.

use super::{
    Project,
    binds::Binds,
    images::{self, Images},
    label, labelled, rollout, routes,
    versions::{self, Version, name_of},
};
use crate::{
    args::{ResolveImage, StackDeploy},
    client::Client,
    commands::{
        bundle,
        file_ids::{self, FileIds},
        progress::is_scheduled,
        task::{self, Names},
    },
    error::{CliError, CliResult},
    text::{at, escape, list, number},
};
use serde_json::{Value, json};
use shoal_stackfile::Stack;
use std::collections::BTreeMap;

/// A deployment before anything has changed.
pub(super) struct Plan {
    pub(super) args: StackDeploy,
    pub(super) stack: Stack,
    /// The stack's services in the cluster, by their full names.
    pub(super) present: BTreeMap<String, Value>,
    /// Names of those that are to be removed.
    pruned: Vec<String>,
    versions: Vec<Version>,
    /// What was built or sent.
    images: Images,
    binds: Binds,
    /// The images and all else are as in the cluster.
    is_repeat: bool,
}

pub(super) async fn run(client: &Client, args: StackDeploy) -> CliResult<()> {
    let mut plan = Plan::make(client, args).await?;
    super::label_check::run(&plan)?;
    let bridges = super::bridges::Bridges::find(client, &plan.stack).await?;
    super::cluster_check::run(client, &plan, &plan.versions, &plan.pruned, &bridges).await?;
    if plan.args.dry_run {
        bridges.show();
        return plan.show(client).await;
    }
    plan.binds.prepare(client).await?;
    bridges.replace(client).await?;
    for version in &plan.versions {
        version.put(client).await?;
    }
    for name in &plan.pruned {
        println!("Removing service {name}");
        client.delete(&format!("/services/{}", at(&plan.present[name], "/ID"))).await?;
    }
    bundle::networks(client, &plan.stack).await?;
    plan.set_ids(&file_ids::read(client).await?)?;
    rollout::run(client, &plan).await?;
    if !plan.args.detach {
        plan.binds.verify(client).await?;
    }
    versions::remove_unused(client, &plan.versions).await
}

impl Plan {
    async fn make(client: &Client, args: StackDeploy) -> CliResult<Plan> {
        let of_stack = labelled(&label(&args.stack)?);
        let mut project =
            Project::read(&args.files, Some(&args.stack), &super::Output::new(args.quiet))?;
        // Without images to make, a mistake in the files is reported before the daemon is asked.
        let has_images = args.build || args.send.is_some() || !project.with_build().is_empty();
        let stack_of = |project: &Project| {
            let mut stack = project.stack()?.named(&args.stack);
            project.fill_secrets(&mut stack).map(|()| stack)
        };
        let early = (!has_images).then(|| stack_of(&project)).transpose()?;
        let present: Vec<Value> = client.get(&format!("/services?{of_stack}")).await?;
        let present: BTreeMap<String, Value> =
            present.into_iter().map(|service| (name_of(&service).to_owned(), service)).collect();
        let images = images::provide(client, &args, &mut project, &present).await?;
        let mut stack = early.map_or_else(|| stack_of(&project), Ok)?;
        for (service, image) in images.iter().filter(|(_, image)| !image.architecture.is_empty()) {
            let platforms = json!([{ "Architecture": image.architecture, "OS": "linux" }]);
            if let Some(spec) = stack.services.get_mut(service) {
                spec["TaskTemplate"]["Placement"]["Platforms"] = platforms;
            }
        }
        routes::take(client, &args, &mut stack, &present).await;
        super::as_compose::apply(client, &mut stack, &present).await?;
        let in_file = stack.services.keys().chain(&project.left_out);
        let in_file: Vec<String> = in_file.map(|name| format!("{}_{name}", args.stack)).collect();
        let pruned = present.keys().filter(|name| args.prune && !in_file.contains(name));
        let pruned = pruned.cloned().collect();
        let versions = versions::choose(client, &mut stack).await?;
        let mut ids = file_ids::read(client).await?;
        for new in versions.iter().filter(|version| version.present.is_none()) {
            ids.insert((new.kind, new.name().to_owned()), "new".to_owned());
        }
        let mut plan = Plan {
            args,
            stack,
            present,
            pruned,
            versions,
            images,
            binds: Binds::default(),
            is_repeat: false,
        };
        plan.set_ids(&ids)?;
        plan.make_jobs()?;
        plan.binds =
            Binds::plan(client, &plan.args, project.directory(), &mut plan.stack, &plan.present)
                .await?;
        plan.add_restarts(client).await?;
        plan.check_networks(client).await?;
        let has_content = !plan.images.is_empty() || plan.binds.has_files();
        plan.is_repeat = has_content && plan.changes_nothing(client).await;
        Ok(plan)
    }

    async fn changes_nothing(&self, client: &Client) -> bool {
        for spec in self.stack.services.values() {
            let Some(present) = self.present.get(at(spec, "/Name")) else { return false };
            let preview = self.preview(client, present, spec.clone()).await;
            if !preview.is_ok_and(|preview| list(&preview, "/Fields").is_empty())
                || !["", "completed"].contains(&at(present, "/UpdateStatus/State"))
            {
                return false;
            }
        }
        // Credentials may be new without a sign in the preview.
        !self.args.with_registry_auth
    }

    /// An update without a change would make the rollback forget the former image. A job runs again.
    pub(super) fn leaves_alone(&self, name: &str) -> bool {
        self.is_repeat && self.present.get(name).is_some_and(|one| one.get("JobStatus").is_none())
    }

    /// No registry is asked about an image that was built or sent.
    pub(super) fn resolve(&self, spec: &Value) -> Option<ResolveImage> {
        let image = at(spec, "/TaskTemplate/ContainerSpec/Image");
        let is_made = self.images.values().any(|made| made.name == image);
        Some(if is_made { ResolveImage::Never } else { self.args.resolve_image })
    }

    fn set_ids(&mut self, ids: &FileIds) -> CliResult<()> {
        self.stack.services.values_mut().try_for_each(|spec| {
            *spec = file_ids::set(spec.take(), ids);
            file_ids::check(spec).map_err(CliError::usage)
        })
    }

    /// A service whose end others wait for is a job. Otherwise it would be started again and again.
    fn make_jobs(&mut self) -> CliResult<()> {
        let names = self.stack.services.keys();
        let awaited: Vec<String> = names.filter(|n| self.stack.has_to_end(n)).cloned().collect();
        for (name, spec) in &mut self.stack.services {
            if awaited.contains(name) {
                let present = self.present.get(at(spec, "/Name"));
                run_once(spec, present);
            }
            let mode = |spec: &Value| spec["Mode"].as_object()?.keys().next().cloned();
            if self.present.get(at(spec, "/Name")).is_some_and(|p| mode(&p["Spec"]) != mode(spec)) {
                let text = "service mode change is not allowed: remove the service first";
                return Err(CliError::io(at(spec, "/Name"), text));
            }
        }
        Ok(())
    }

    /// Replaces the tasks of services that have `restart: true` for one that gets new tasks.
    async fn add_restarts(&mut self, client: &Client) -> CliResult<()> {
        for (short, needs) in &self.stack.order {
            let name = at(&self.stack.services[short], "/Name");
            // A job runs again anyway, or at its times.
            let present = self.present.get(name).filter(|one| one.get("JobStatus").is_none());
            let Some(present) = present else { continue };
            for need in needs.iter().filter(|need| need.restarts) {
                let other = &self.stack.services[&need.service];
                let is_renewed = match self.present.get(at(other, "/Name")) {
                    Some(old) => {
                        self.preview(client, old, other.clone()).await?["Replaces"] == "all"
                    }
                    None => true,
                };
                if is_renewed && let Some(spec) = self.stack.services.get_mut(short) {
                    force(spec, present);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Refuses an external network that is missing, before half of the stack is made.
    async fn check_networks(&self, client: &Client) -> CliResult<()> {
        for network in self.stack.networks.values().filter(|network| network["Internal"] == true) {
            let name = at(network, "/Name");
            let found = client.get::<Value>(&format!("/networks/{}", escape(name))).await;
            if found.is_ok_and(|found| found["Name"] == name && found["Internal"] == false) {
                eprintln!(
                    "Warning: the network {name} exists and is NOT internal, which cannot change: \
                     give it another name"
                );
            }
        }
        let mut known: Vec<&str> = self.stack.networks.values().map(|n| at(n, "/Name")).collect();
        let used = self.stack.services.values().flat_map(|s| list(s, "/TaskTemplate/Networks"));
        for name in used.map(|network| at(network, "/Target")) {
            if !known.contains(&name) && is_missing(client, name).await {
                let text = format!(
                    "it is declared as external, but could not be found. Create it: `shoal network \
                     create -d overlay --attachable {name}`"
                );
                return Err(CliError::io(format!("network {name}"), text));
            }
            known.push(name);
        }
        Ok(())
    }

    async fn show(&self, client: &Client) -> CliResult<()> {
        for version @ Version { kind, present, others, .. } in &self.versions {
            if present.is_none() {
                println!("Would create {kind} {}", version.name());
            }
            for other in others.iter().map(name_of) {
                println!("Would remove {kind} {other}, unless a service or its rollback needs it");
            }
        }
        self.pruned.iter().for_each(|name| println!("Would remove service {name}"));
        for name in self.stack.networks.values().map(|network| at(network, "/Name")) {
            if is_missing(client, name).await {
                println!("Would create network {name}");
            }
        }
        let names = Names::load(client).await?;
        for (short, needs) in &self.stack.order {
            let spec = &self.stack.services[short];
            match self.present.get(at(spec, "/Name")) {
                Some(present) => self.show_update(client, present, spec.clone(), &names).await?,
                None => println!("Would create service {}", at(spec, "/Name")),
            }
            needs.iter().for_each(|need| println!("  waits for {}", need.service));
        }
        Ok(())
    }

    /// What the daemon says that an update would change.
    async fn preview(&self, client: &Client, present: &Value, mut spec: Value) -> CliResult<Value> {
        let (id, name) = (at(present, "/ID"), name_of(present));
        let (with_login, resolve) = (self.args.with_registry_auth, self.resolve(&spec));
        bundle::complete(client, &mut spec, Some(present), with_login, resolve).await?;
        let preview = client.post_json(&format!("/shoal/services/{id}/preview"), &spec).await;
        preview.map_err(|error| match error.is_not_found() {
            true => CliError::usage("this daemon cannot preview an update: it needs Shoal 0.3"),
            false => CliError::io(name, error),
        })
    }

    async fn show_update(
        &self,
        client: &Client,
        present: &Value,
        spec: Value,
        names: &Names,
    ) -> CliResult<()> {
        let (id, name) = (at(present, "/ID"), name_of(present));
        let preview = self.preview(client, present, spec.clone()).await?;
        let fields: Vec<&str> =
            list(&preview, "/Fields").iter().filter_map(Value::as_str).collect();
        match fields.is_empty() {
            true => println!("Would not change service {name}"),
            false => println!("Would update service {name}: {}", fields.join(", ")),
        }
        let what = match at(&preview, "/Replaces") {
            _ if is_scheduled(&json!({ "Spec": spec })) => return Ok(()),
            _ if present.get("JobStatus").is_some() => {
                println!("  runs the job again");
                return Ok(());
            }
            "all" => "replaces",
            "misplaced" => "replaces, if its node no longer fits:",
            _ => return Ok(()),
        };
        let running = ["desired-state=running".to_owned()];
        let tasks = task::find(client, "service", &[id.to_owned()], &running).await?;
        for task in names.sorted(tasks) {
            println!("  {what} {}@{}", names.task(&task), names.node(&task));
        }
        Ok(())
    }
}

/// Lets a service run to its end, once in each deployment.
fn run_once(spec: &mut Value, present: Option<&Value>) {
    let job = match spec.pointer("/Mode/Replicated/Replicas") {
        Some(n) => json!({ "ReplicatedJob": { "MaxConcurrent": n, "TotalCompletions": n } }),
        None if spec["Mode"].get("Global").is_some() => json!({ "GlobalJob": {} }),
        None => return,
    };
    let policy = &mut spec["TaskTemplate"]["RestartPolicy"];
    if policy.is_null() {
        *policy = json!({ "Condition": "none" });
    }
    match present.filter(|present| present.get("JobStatus").is_none()) {
        // Docker's client has made it, and the mode of a service cannot change.
        Some(present) if !is_scheduled(present) => {
            if policy["Condition"] != "none" {
                policy["Condition"] = "on-failure".into();
            }
            // An update takes the early end of a task for a failure.
            spec["UpdateConfig"] = json!({ "Parallelism": 0, "FailureAction": "continue" });
            force(spec, present);
        }
        Some(_) => {}
        None => {
            spec["Mode"] = job;
            // The daemon refuses these for a job, and files often share them among all services.
            (spec["UpdateConfig"], spec["RollbackConfig"]) = (Value::Null, Value::Null);
        }
    }
}

/// Has all tasks replaced, even if nothing else changes.
fn force(spec: &mut Value, present: &Value) {
    let count = number(present, "/Spec/TaskTemplate/ForceUpdate");
    spec["TaskTemplate"]["ForceUpdate"] = count.saturating_add(1).into();
}

async fn is_missing(client: &Client, network: &str) -> bool {
    let found = client.get::<Value>(&format!("/networks/{}", escape(network))).await;
    found.is_err_and(|error| error.is_not_found())
}
