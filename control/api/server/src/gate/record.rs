//! What the audit log says about a request. Of a body and a query it takes only the keys named here.
use crate::{context::ApiContext, error::ApiError, events::now, lookup, params, server::Peer};
use axum::{
    body::Body,
    extract::{FromRequestParts, Request},
    http::{Method, StatusCode},
};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use shoal_model::{DependencyKind, State, access::AuditEntry, gojson};
use std::io;

/// Longest text in an entry, characters.
const MAX_TEXT: usize = 300;
const PARAMETERS: [&str; 12] = [
    "name",
    "fromImage",
    "repo",
    "tag",
    "rollback",
    "force",
    "path",
    "signal",
    "node",
    "rotateWorkerToken",
    "rotateManagerToken",
    "rotateManagerUnlockKey",
];

/// What is read of a body.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Summary {
    name: Option<String>,
    role: Option<String>,
    image: Option<String>,
    privileged: Option<bool>,
    cmd: Option<serde_json::Value>,
    task_template: Option<Box<Summary>>,
    container_spec: Option<Box<Summary>>,
}

pub(super) struct Record {
    entry: AuditEntry,
    has_begun: bool,
}

fn bounded(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

impl Record {
    pub(super) fn new(ctx: &ApiContext, peer: &Peer, method: &Method, path: &str) -> Record {
        let entry = AuditEntry {
            id: format!("{:016x}", rand::random::<u64>()),
            time_nano: now(),
            node: ctx.daemon.hostname.clone(),
            user: bounded(&peer.user),
            from: peer.from.clone(),
            method: bounded(method.as_str()),
            path: bounded(path),
            ..AuditEntry::default()
        };
        Record { entry, has_begun: false }
    }

    pub(super) fn set_token(&mut self, name: &str) {
        self.entry.user = format!("token:{name}");
    }

    pub(super) fn user(&self) -> String {
        self.entry.user.clone()
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub(super) fn add(&mut self, key: &str, value: &str) {
        self.entry.details.insert(key.to_owned(), bounded(value));
    }

    /// Adds the object's name while it still exists. Fails if the body cannot be read.
    pub(super) async fn describe(
        &mut self,
        ctx: &ApiContext,
        request: Request,
    ) -> (Request, Result<(), ApiError>) {
        let (mut parts, mut body) = request.into_parts();
        let params = params::Params::from_request_parts(&mut parts, &()).await.unwrap_or_default();
        for (key, value) in PARAMETERS.iter().filter_map(|key| Some((key, params.get(key)?))) {
            self.add(key, value);
        }
        let path = self.entry.path.clone();
        let (mut name, mut result) = (params.get("name").map(str::to_owned), Ok(()));
        let has_summary =
            ["/create", "/update", "/exec", "/shoal/tokens"].iter().any(|end| path.ends_with(end));
        if has_summary && !path.starts_with("/images/") && !path.starts_with("/plugins/") {
            let read =
                params::bytes(params::buffer_up_to(params::max_json(&path), body).await).await;
            let bytes = read.unwrap_or_else(|error| {
                result = Err(error);
                Default::default()
            });
            if let Ok(summary) = gojson::from_slice::<Summary>(&bytes) {
                name = self.add_summary(summary.value, &path).or(name);
            }
            body = Body::from(bytes);
        }
        self.entry.object = bounded(&object_in(ctx, &path).or(name).unwrap_or_default());
        (Request::from_parts(parts, body), result)
    }

    /// Returns the name. The arguments of a command often have passwords.
    fn add_summary(&mut self, summary: Summary, path: &str) -> Option<String> {
        let of_tasks = summary.task_template.and_then(|it| it.container_spec?.image);
        let command = summary.cmd.filter(|_| path.ends_with("/exec"));
        let program = command.as_ref().and_then(|it| it[0].as_str()?.split_whitespace().next());
        for (key, value) in [
            ("Image", of_tasks.or(summary.image).as_deref()),
            ("Role", summary.role.as_deref()),
            ("Program", program),
            ("Privileged", summary.privileged.unwrap_or(false).then_some("true")),
        ] {
            value.inspect(|value| self.add(key, value));
        }
        summary.name
    }

    pub(super) async fn begin(&mut self, ctx: &ApiContext, sync: bool) -> io::Result<()> {
        self.has_begun = true;
        ctx.audit.write(&self.entry, sync).await
    }

    /// Only a refusal's message is kept. Those of other errors may quote the body.
    pub(super) async fn end(
        mut self,
        ctx: &ApiContext,
        status: StatusCode,
        error: Option<&ApiError>,
    ) {
        self.entry.status = Some(status.as_u16());
        if self.entry.result() == "refused" {
            self.entry.reason = error.map(|error| bounded(&error.message)).unwrap_or_default();
        }
        ctx.audit.write_result(&self.entry).await;
    }
}

/// The name of the object whose id or name is in a path.
fn object_in(ctx: &ApiContext, path: &str) -> Option<String> {
    let path = path.strip_prefix("/shoal").unwrap_or(path);
    let (kind, rest) = path.strip_prefix('/')?.split_once('/')?;
    let first = rest.split('/').next().filter(|_| !["create", "prune", "load"].contains(&rest))?;
    let reference = percent_decode_str(first).decode_utf8_lossy();
    let named = match kind {
        "swarm" | "exec" => return None,
        "images" => {
            return Some(
                rest.strip_suffix("/tag").or(rest.strip_suffix("/push")).unwrap_or(rest).to_owned(),
            );
        }
        "containers" => ctx.runtime.inspect(&reference).ok().map(|found| found.spec.name.clone()),
        _ => None,
    };
    let named = named.or_else(|| ctx.read(|state| name_in(state, kind, &reference)).ok()?);
    Some(named.unwrap_or_else(|| reference.into_owned()))
}

fn name_in(state: &State, kind: &str, reference: &str) -> Option<String> {
    let file = |kind| Some(&*lookup::dependency(state, kind, reference).ok()?.name);
    let name = match kind {
        "services" => lookup::service(state, reference).ok()?.name(),
        "networks" => lookup::network(state, reference).ok()?.name(),
        "nodes" => lookup::node(state, reference).ok()?.hostname(),
        "secrets" => file(DependencyKind::Secret)?,
        "configs" => file(DependencyKind::Config)?,
        "containers" => {
            &state
                .tasks
                .values()
                .find(|task| super::objects::is_container_of(task, reference))?
                .name
        }
        _ => return None,
    };
    Some(name.to_owned())
}
