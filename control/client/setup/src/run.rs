//! The commands, and the steps that they share.
pub(crate) mod form;
mod join;
mod packages;
mod prepare;
mod sudo;
pub(crate) mod upgrade;
mod wait;

use crate::{
    Api, HostError, Problem, SetupError,
    plan::{
        cluster::{Membership, Node},
        facts::Facts,
    },
    remote::Remote,
};
use futures_util::future::{LocalBoxFuture, join_all};
use serde_json::Value;
use shoal_model::{ClusterStatus, Finding};
use std::{path::PathBuf, time::Duration};

/// Shows a prompt and reads one line without echo. Returns `None` if there is no terminal, or the
/// line is empty.
pub type AskPassword = fn(String) -> LocalBoxFuture<'static, Option<String>>;

/// What all commands take.
#[derive(Debug)]
pub struct Options {
    /// The hosts' `ssh://` URLs.
    pub hosts: Vec<String>,
    /// Package files and directories. If there are none, the usual places are searched.
    pub packages: Vec<PathBuf>,
    /// The limit for each step on a host.
    pub timeout: Duration,
    /// Whether to continue despite failed checks that can be overridden.
    pub ignore_findings: bool,
    /// Prints a line of progress.
    pub report: fn(&str),
    /// Asks for a sudo password.
    pub ask_password: AskPassword,
}

impl Options {
    fn say(&self, host: &str, message: &str) {
        (self.report)(&format!("{host}: {message}"));
    }
}

/// A host as the command found it.
struct Host {
    remote: Remote,
    facts: Facts,
    membership: Membership,
}

impl Host {
    async fn survey(remote: Remote) -> Result<Host, Problem> {
        let facts = Facts::parse(&remote.call("check the host", &["survey"]).await?);
        let mut membership = Membership::Outside;
        if facts.binary.is_some() {
            match remote.membership().await {
                Ok(found) => membership = found,
                // Repeating the installation starts the daemon.
                Err(Problem::DaemonDown(_)) if facts.is_unfinished => {}
                Err(problem) => return Err(problem),
            }
        }
        Ok(Host { remote, facts, membership })
    }

    fn url(&self) -> &str {
        self.remote.url()
    }
}

/// Surveys all hosts in parallel, and reports all failures together.
async fn survey(options: &Options) -> Result<Vec<Host>, SetupError> {
    require_all(options, survey_each(options, &options.hosts).await?)
}

/// The outcome of one host's survey.
type Surveyed = Result<Host, Problem>;

async fn survey_each(options: &Options, urls: &[String]) -> Result<Vec<Surveyed>, SetupError> {
    let mut surveys = Vec::new();
    for url in urls {
        surveys.push(Host::survey(Remote::new(url, options.timeout)?));
    }
    (options.report)(&format!("Checking {}", urls.join(", ")));
    let mut results = join_all(surveys).await;
    sudo::retry_with_passwords(options, urls, &mut results).await?;
    Ok(results)
}

/// `results` are in the order of `options.hosts`.
fn require_all(options: &Options, results: Vec<Surveyed>) -> Result<Vec<Host>, SetupError> {
    let mut hosts: Vec<Host> = Vec::new();
    let mut errors = Vec::new();
    for (url, result) in options.hosts.iter().zip(results) {
        match result {
            Ok(host) => {
                if let Some(twin) = hosts.iter().find(|it| it.facts.identity == host.facts.identity)
                {
                    errors.push(Problem::NamedTwice(twin.url().to_owned()).on(url));
                }
                hosts.push(host);
            }
            Err(problem) => errors.push(problem.on(url)),
        }
    }
    none_of(errors).map_err(SetupError::Rejected)?;
    Ok(hosts)
}

fn none_of(errors: Vec<HostError>) -> Result<(), Vec<HostError>> {
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

async fn read_nodes(manager: &dyn Api) -> Result<Vec<Node>, Problem> {
    Ok(Node::parse_list(&manager.read("/nodes").await?))
}

fn parse_findings(status: Value) -> Result<Vec<Finding>, Problem> {
    match serde_json::from_value::<ClusterStatus>(status) {
        Ok(status) => Ok(status.findings),
        Err(error) => Err(Problem::Api(format!("cannot read the daemon's findings: {error}"))),
    }
}
