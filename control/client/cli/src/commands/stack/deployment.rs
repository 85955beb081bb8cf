//! The course that deployments and rollbacks share: take the lease, gather, plan, check, and then
//! print the plan or execute it. `shoal_stack_plan` makes the decisions.

use super::{
    Output,
    binds::{self, LocalFiles},
    bridges, cluster_check, facts, history,
    lease::Lease,
    output::{DataRow, merged},
    rollout, slots, steps,
    submission::Logins,
};
use crate::{
    args::{DataConsents, StackRollout},
    client::Client,
    commands::published,
    error::{CliError, CliResult},
    text::natural,
};
use shoal_bind_mounts::{Consents, Weight};
use shoal_model::stacks::{Beginning, History, Origin, Outcome};
use shoal_policy::Cuts;
use shoal_stack_plan::{Action, Cluster, FileIds, Plan, Request};
use std::env;

/// One run of `stack deploy` or `stack rollback`. Always [close](Self::close) it.
pub(super) struct Deployment<'a> {
    pub(super) stack: &'a str,
    pub(super) flags: &'a StackRollout,
    /// The daemon rejects its changes once the lease is lost.
    pub(super) client: Client,
    pub(super) output: Output,
    pub(super) history: History,
    /// Whether a detached rollout still waits until the tasks have started, as `compose up -d` does.
    pub(super) awaits_start: bool,
    /// Whether it only prepares `compose run`, which prints no summary.
    pub(super) is_for_run: bool,
    /// Whether unchanged services get the line that scripts for `docker stack deploy` read.
    pub(super) lists_unchanged: bool,
    /// `None` in a dry run.
    lease: Option<Lease>,
    /// For the summary.
    data: Vec<DataRow>,
}

/// A plan that a manager has checked, with what its execution needs.
pub(super) struct Prepared {
    pub(super) request: Request,
    pub(super) cluster: Cluster,
    pub(super) plan: Plan,
    pub(super) logins: Logins,
    files: LocalFiles,
}

impl<'a> Deployment<'a> {
    pub(super) async fn open(
        client: &Client,
        stack: &'a str,
        flags: &'a StackRollout,
        output: Output,
    ) -> CliResult<Deployment<'a>> {
        let lease =
            if flags.dry_run { None } else { Some(Lease::acquire(client, stack, &output).await?) };
        let history = match &lease {
            Some(lease) => lease.history().clone(),
            None => history::list(client, stack).await?.unwrap_or_default(),
        };
        let client = lease.as_ref().map_or(client, Lease::client).clone();
        Ok(Deployment {
            stack,
            flags,
            client,
            output,
            history,
            awaits_start: false,
            is_for_run: false,
            lists_unchanged: true,
            lease,
            data: Vec::new(),
        })
    }

    /// Adds what the shared flags ask for.
    pub(super) fn with_flags(&self, request: Request) -> Request {
        let DataConsents { leave_data, share_data, keep_files, delete_files } =
            self.flags.data.clone();
        let consents = Consents { leave_data, share_data, keep_files, delete_files };
        let words = env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
        let words = Vec::from_iter(words);
        let end = if request.run.is_some() { end_of_run_flags(&words) } else { words.len() };
        Request {
            prune: self.flags.prune,
            consents,
            command: format!("shoal {}", shell_words::join(&words[..end])),
            arguments: shell_words::join(&words[end..]),
            ..request
        }
    }

    /// Changes nothing in the cluster. `cluster` comes from [`facts::objects`].
    pub(super) async fn prepare(
        &self,
        request: Request,
        mut cluster: Cluster,
    ) -> CliResult<Prepared> {
        let client = &self.client;
        let mut logins = Logins::read(client, &request.stack, self.flags.with_registry_auth)?;
        if let Some(run) = &request.run {
            logins.share(&format!("{}_{}", self.stack, run.key), &run.name);
        }
        published::check_daemon_for_stack(client, &request.stack).await?;
        facts::complete(self, &request, &logins, &mut cluster).await?;
        cluster.local_networks = bridges::find(client, &request).await?;
        let mut files = LocalFiles::new(self.stack, &cluster.survey.files);
        let mut plan = loop {
            let planned = shoal_stack_plan::plan(&request, &cluster, &mut files);
            if !files.ask(client).await? {
                break planned?;
            }
        };
        let mut changes = plan.deployment();
        changes.with_registry_auth = self.flags.with_registry_auth;
        changes.logins = logins.by_service();
        let verdict = cluster_check::run(self, &cluster, &changes).await?;
        plan.settle(&request, &cluster, &verdict.services);
        self.explain(&plan, plan.is_repetition(&request, &cluster) && !self.flags.dry_run);
        self.show_cuts(&verdict.cuts);
        Ok(Prepared { request, cluster, plan, logins, files })
    }

    /// A deployment shows cuts before its first change, and again among its final warnings.
    fn show_cuts(&self, cuts: &Cuts) {
        for line in cuts.lines() {
            if !cuts.is_warning() || !self.flags.dry_run {
                self.output.note(&line);
            }
            if cuts.is_warning() {
                self.output.warn(line);
            }
        }
    }

    fn explain(&self, plan: &Plan, is_repetition: bool) {
        if is_repetition {
            self.output.forget_explanations();
            let warnings = plan.data.notes.iter().filter(|note| note.weight == Weight::Warning);
            warnings.for_each(|note| self.output.warn(&note.text));
        } else {
            self.output.print_explanations();
            merged(plan.messages.notes.iter()).iter().for_each(|note| self.output.note(note));
            binds::explain(self, &plan.data);
        }
        // Otherwise the deployment ends with these as its error.
        if self.flags.detach && !self.awaits_start {
            plan.data.blocked.values().for_each(|reason| self.output.warn(reason));
        }
        plan.messages.changes.iter().for_each(|change| self.output.note(change));
        let unsent = plan
            .services
            .iter()
            .filter(|service| self.flags.dry_run || service.action == Action::Keep);
        for warning in
            plan.messages.warnings.iter().chain(unsent.flat_map(|service| &service.remarks))
        {
            self.output.warn(warning.trim_start_matches("WARNING: "));
        }
    }

    /// Executes the plan, or prints it in a dry run.
    pub(super) async fn carry_out(&mut self, prepared: &Prepared, origin: Origin) -> CliResult<()> {
        let Prepared { request, cluster, plan, .. } = prepared;
        self.data = binds::rows(&plan.data, &cluster.survey);
        self.data.extend(slots::further_rows(&self.client, self.stack, plan).await?);
        self.data.sort_by(|one, other| natural(&one.name, &other.name));
        let Some(lease) = &mut self.lease else {
            plan.lines(cluster, &self.history).iter().for_each(|line| self.output.step(line));
            return Ok(());
        };
        if let Some(reason) = &lease.unsupported {
            self.output.warn(format!(
                "no revision is recorded, and other deployments are not kept out: {reason}"
            ));
        }
        let beginning = Beginning {
            origin,
            content: plan.content(),
            restores: request.rollback.as_ref().map(|target| target.number),
            is_unchanged: plan.is_unchanged(cluster),
            shared: plan.data.shared.clone(),
        };
        if plan.needs_revision(request) {
            lease.begin(&beginning).await?;
        }
        self.history = lease.history().clone();
        if plan.is_repetition(request, cluster)
            && plan.data.blocked.is_empty()
            && plan.services.iter().all(|service| service.action == Action::Keep)
        {
            self.lists_unchanged = false;
            self.output.step(match request.only {
                Some(_) => format!("These services of {} are up to date", self.stack),
                None => format!("Stack {} is up to date", self.stack),
            });
        }
        self.execute(prepared).await
    }

    /// Sends the services of a plan that has neither steps nor files, and records no revision.
    pub(super) async fn roll_out(&self, plan: Plan, cluster: Cluster) -> CliResult<()> {
        let ids = FileIds::of(&cluster.files);
        let prepared = Prepared {
            request: Request::default(),
            cluster,
            plan,
            logins: Logins::default(),
            files: LocalFiles::default(),
        };
        rollout::run(self, &prepared, &ids).await
    }

    async fn execute(&self, prepared: &Prepared) -> CliResult<()> {
        let Prepared { plan, files, .. } = prepared;
        let client = &self.client;
        files.send(client, &plan.data, &self.output).await?;
        binds::keep_paths(client, &plan.data).await?;
        Box::pin(steps::run(self, prepared)).await?;
        if !self.flags.detach {
            files.verify(client, &plan.data, &self.output).await?;
        }
        steps::remove_old_versions(self, plan).await
    }

    /// Records the result, releases the lease, and prints the end of the output.
    pub(super) async fn close(self, result: CliResult<()>) -> CliResult<()> {
        let Some(lease) = self.lease else {
            self.output.data_summary(&self.data);
            return result;
        };
        let outcome = match &result {
            Err(_) => Outcome::Failed,
            Ok(()) if self.flags.detach => Outcome::Detached,
            Ok(()) => Outcome::Succeeded,
        };
        let result = result.and(lease.finish(outcome).await);
        if result.is_ok() && !self.is_for_run {
            self.output.summary(&self.client, self.stack, &self.data).await;
        }
        self.output.finish();
        result.map_err(with_remedy)
    }
}

/// All words after the service's name belong to its command, so a flag has to follow `run` directly.
fn end_of_run_flags(words: &[String]) -> usize {
    const WITH_NAME: [&str; 3] = ["-p", "--project-name", "--profile"];
    let mut pairs = words.windows(2);
    let before = pairs.position(|pair| pair[1] == "run" && !WITH_NAME.contains(&pair[0].as_str()));
    before.map_or(words.len(), |index| index + 2)
}

fn with_remedy(error: CliError) -> CliError {
    match error {
        CliError::Daemon { status: 503, .. } | CliError::Connect { .. } => {
            CliError::usage(format!(
                "{error}\nRepeat the command when the cluster responds. It continues where it stopped."
            ))
        }
        other => other,
    }
}
