//! What takes the place of a service that runs Traefik 2 or 3, and what cannot. Pure.
use super::{
    files::{File, Files, is_mounted},
    options::Options,
};
use crate::{
    commands::Parsed,
    text::{at, list, number},
};
use serde_json::{Value, json};
use shoal_model::{DependencyKind, api::ImportedCertificate};
use shoal_routes::Settings;
use std::{collections::BTreeMap, path::Path};
use zeroize::Zeroizing;

/// Characters of the name of a service, config or secret.
const MAX_NAME: usize = 63;
/// Sections that only concern Traefik's own process, or that make no difference here.
const IRRELEVANT: [&str; 7] = [
    "configfile",
    "global.checknewversion",
    "global.sendanonymoususage",
    "log",
    "pilot",
    "core.defaultrulesyntax",
    "providers.providersthrottleduration",
];
/// Keys of a provider that say how it asks Docker.
const POLLING: [&str; 7] = [
    "endpoint",
    "tls",
    "watch",
    "refreshseconds",
    "swarmmoderefreshseconds",
    "httpclienttimeout",
    "allowemptyservices",
];

/// All that an import does.
#[derive(Default)]
pub(super) struct Plan {
    /// Where Traefik's settings were read.
    pub(super) source: String,
    pub(super) settings: Settings,
    /// Configs and secrets to create.
    pub(super) stored: Vec<Stored>,
    pub(super) certificates: Vec<ImportedCertificate>,
    /// A service without tasks, which keeps the labels of Traefik's own service.
    pub(super) keeper: Option<Value>,
    /// Entry points whose port in Traefik's tasks is not the proxy's: name, that port, the proxy's.
    pub(super) moved_ports: Vec<(String, u16, Option<u16>)>,
    /// What will be different.
    pub(super) notes: Vec<String>,
    /// Protections and routes that would be lost.
    pub(super) stops: Vec<String>,
}

pub(super) struct Stored {
    pub(super) kind: DependencyKind,
    pub(super) name: String,
    pub(super) label: Option<&'static str>,
    /// The file or variable that it is made of.
    pub(super) origin: String,
    pub(super) content: Zeroizing<Vec<u8>>,
}

/// A plan in the making.
pub(super) struct Reading<'a> {
    pub(super) service: &'a Value,
    pub(super) variables: BTreeMap<&'a str, &'a str>,
    pub(super) options: Options,
    pub(super) files: &'a mut Files,
    pub(super) plan: Plan,
}

/// Makes the plan. `acme` stands for all files in which resolvers keep their certificates.
pub(super) fn plan(service: &Value, files: &mut Files, acme: Option<&[u8]>) -> Parsed<Plan> {
    let variables = list(service, "/Spec/TaskTemplate/ContainerSpec/Env").iter();
    let variables = variables.filter_map(|variable| variable.as_str()?.split_once('=')).collect();
    let (options, plan) = (Options::default(), Plan::default());
    let mut reading = Reading { service, variables, options, files, plan };
    reading.static_configuration()?;
    reading.entry_points()?;
    reading.label_provider();
    reading.file_provider();
    reading.resolvers(acme);
    reading.own_labels();
    reading.rest();
    reading.plan.settings.replaces = Some(at(service, "/ID").to_owned());
    Ok(reading.plan)
}

impl Reading<'_> {
    /// Traefik reads only the first of these that exists: a file, flags, the environment.
    fn static_configuration(&mut self) -> Parsed<()> {
        let words = self.words();
        let mut flags = Options::of_flags(&words);
        let named = flags.text("configfile");
        let variable = |name: &str| self.variables.get(name).copied();
        let bases = [
            "/etc/traefik/traefik".to_owned(),
            format!("{}/traefik", variable("XDG_CONFIG_HOME").unwrap_or_default()),
            format!("{}/.config/traefik", variable("HOME").unwrap_or("/root")),
            "traefik".to_owned(),
        ];
        let usual =
            bases.iter().flat_map(|base| ["toml", "yaml", "yml"].map(|e| format!("{base}.{e}")));
        for path in named.clone().into_iter().chain(usual) {
            let is_likely =
                named.as_ref() == Some(&path) || is_mounted(self.service, &self.absolute(&path));
            let file = match self.files.get(&self.absolute(&path)) {
                Ok(found) => found.into_iter().next(),
                Err(why) if is_likely => return Err(format!("cannot read {path}: {why}")),
                Err(_) => None,
            };
            if let Some(file) = file {
                self.options = parsed(&file)?;
                if !flags.is_empty() {
                    self.note(format!("Traefik ignores its flags, since it has {}", file.path));
                }
                self.plan.source = file.path;
                return Ok(());
            }
        }
        (self.options, self.plan.source) = match flags.is_empty() {
            false => (flags, "its flags".to_owned()),
            true => (Options::of_environment(&self.variables), "its environment".to_owned()),
        };
        let sections = ["providers", "entrypoints"];
        match sections.iter().all(|section| self.options.names(section).is_empty()) {
            true => {
                Err("it has no flags, variables or file with settings of Traefik 2 or 3".into())
            }
            false => Ok(()),
        }
    }

    /// The words of the service's command, also if a shell is given them as a script.
    fn words(&mut self) -> Vec<String> {
        let of = |key| list(self.service, &format!("/Spec/TaskTemplate/ContainerSpec/{key}"));
        let words = of("Command").iter().chain(of("Args")).filter_map(Value::as_str);
        let words: Vec<String> = words.map(str::to_owned).collect();
        let is_script = |word: &String| ["-c", "-ec", "-ce", "-exc"].contains(&word.as_str());
        let Some(script) = words.iter().position(is_script).and_then(|at| words.get(at + 1)) else {
            return words;
        };
        let mut words = shell_words::split(script).unwrap_or_default();
        let is_program =
            |word: &String| word.ends_with("traefik") || word.ends_with("entrypoint.sh");
        let start = words.iter().rposition(|word| !word.starts_with('-') && is_program(word));
        let sets = |word: String| word.contains('=') || [".", "source"].contains(&&*word);
        if words.drain(..start.unwrap_or(0)).any(sets) {
            self.note("a shell sets variables for Traefik, which are not imported");
        }
        if words.iter().any(|word| word.contains('$')) {
            self.stop("a shell expands Traefik's flags, whose values are not known here");
        }
        words
    }

    fn label_provider(&mut self) {
        let is_old = self.options.switch("providers.docker.swarmmode") == Some(true);
        let provider = if is_old { "providers.docker" } else { "providers.swarm" };
        if !self.options.section(provider) && !is_old {
            self.stop("Traefik reads no labels of services, but the proxy would");
        } else {
            let exposed = self.options.switch(&format!("{provider}.exposedbydefault"));
            self.plan.settings.exposed_by_default = exposed.unwrap_or(true);
        }
        self.plan.settings.network = self.options.text(&format!("{provider}.network"));
        self.plan.settings.constraints = self.options.text(&format!("{provider}.constraints"));
        for key in POLLING {
            self.options.discard(&format!("{provider}.{key}"));
        }
        if self.options.discard(&format!("{provider}.defaultrule")) {
            self.stop(format!("{provider}.defaultRule: give each router a rule of its own"));
        }
        if !is_old && self.options.discard("providers.docker") {
            self.note("providers.docker: standalone containers get routes by the same settings as services; see `shoal http routes`");
        }
    }

    /// Other stacks often use middlewares that are labels of Traefik's own service.
    fn own_labels(&mut self) {
        let mut labels = self.service["Spec"]["Labels"].as_object().cloned().unwrap_or_default();
        let router = |key: &str| {
            let name = key.to_ascii_lowercase();
            Some(name.strip_prefix("traefik.http.routers.")?.split('.').next()?.to_owned())
        };
        let is_internal = |value: &Value| {
            value
                .as_str()
                .is_some_and(|name| name.ends_with("@internal") && name != "noop@internal")
        };
        let internal = labels.iter().filter(|(_, value)| is_internal(value));
        let mut internal: Vec<String> = internal.filter_map(|(key, _)| router(key)).collect();
        // The dashboard's router often orders the wildcard that all others use.
        let ordering =
            labels.keys().filter(|key| key.to_ascii_lowercase().contains(".tls.domains"));
        let ordering: Vec<String> = ordering.filter_map(|key| router(key)).collect();
        internal.retain(|name| !ordering.contains(name));
        labels.retain(|key, _| {
            !key.starts_with("com.docker.stack.")
                && key != shoal_model::PUBLISH_ADDRESSES_LABEL
                && router(key).is_none_or(|r| !internal.contains(&r))
        });
        let defines = |key: &String| {
            let kind = key.strip_prefix("traefik.").and_then(|key| key.split('.').nth(1));
            kind.is_some_and(|kind| {
                ["routers", "middlewares"].contains(&&*kind.to_ascii_lowercase())
            })
        };
        if labels.keys().any(defines) {
            let task = &self.service["Spec"]["TaskTemplate"];
            let networks = list(task, "/Networks").iter().map(|n| json!({ "Target": n["Target"] }));
            self.plan.keeper = Some(json!({
                "Name": self.name("labels"),
                "Labels": labels,
                "Mode": { "Replicated": { "Replicas": 0 } },
                "TaskTemplate": {
                    "ContainerSpec": { "Image": task["ContainerSpec"]["Image"] },
                    "Networks": networks.collect::<Vec<_>>(),
                },
            }));
        }
    }

    fn rest(&mut self) {
        let skips = self.options.switch("serverstransport.insecureskipverify");
        self.plan.settings.insecure_skip_verify = skips == Some(true);
        if skips != Some(true) && self.options.discard("serverstransport.rootcas") {
            self.stop(
                "serversTransport.rootCAs: tasks with certificates of these CAs would not be \
                 trusted; add the CAs to the nodes' trust stores",
            );
        }
        let parts = ["filePath", "filters", "fields"].map(|part| format!("accessLog.{part}"));
        let is_logged = self.options.section("accesslog");
        let parts = Vec::from_iter(parts.into_iter().filter(|part| self.options.discard(part)));
        if is_logged && !parts.is_empty() {
            let parts = parts.join(", ");
            self.note(format!(
                "{parts}: the access log has its own place and fields, and all requests"
            ));
        }
        self.options.discard("accesslog");
        if is_logged {
            self.plan.settings.access_log = true;
            self.note("the access log is JSON in /run/shoal/http-access.log on each node");
        }
        for (section, instead) in [
            ("api", "there is no dashboard: see `shoal http routes` and `shoal http trace`"),
            ("metrics", "the daemons' metrics have the proxy's, under other names"),
            ("ping", "there is no /ping: `shoal status` reports a node whose proxy fails"),
        ] {
            if self.options.discard(section) {
                self.note(instead);
            }
        }
        for section in ["experimental.plugins", "experimental.localplugins"] {
            for plugin in self.options.names(section) {
                self.stop(format!("the plugin {plugin} cannot run here"));
            }
            self.options.discard(section);
        }
        for section in IRRELEVANT {
            self.options.discard(section);
        }
        let read = ["swarm", "docker"];
        for name in self.options.names("providers") {
            let section = format!("providers.{name}");
            if !read.contains(&&*name.to_ascii_lowercase()) && self.options.discard(&section) {
                self.stop(format!("the routes of {section} are not read"));
            }
        }
        let rest: Vec<&str> = self.options.rest().collect();
        if !rest.is_empty() {
            self.note(format!("these have no counterpart: {}", rest.join(", ")));
        }
    }

    pub(super) fn note(&mut self, text: impl Into<String>) {
        self.plan.notes.push(text.into());
    }

    pub(super) fn stop(&mut self, text: impl Into<String>) {
        self.plan.stops.push(text.into());
    }

    /// A path of Traefik's, which may be relative to its working directory.
    pub(super) fn absolute(&self, path: &str) -> String {
        let directory = at(self.service, "/Spec/TaskTemplate/ContainerSpec/Dir");
        let path: std::path::PathBuf =
            Path::new("/").join(directory).join(path).components().collect();
        path.display().to_string()
    }

    /// Plans a secret, and returns its name. That has the service's version, so that another import
    /// does not find an outdated one.
    pub(super) fn secret(&mut self, purpose: &str, origin: &str, content: &[u8]) -> String {
        let name = self.name(&format!("{purpose}-{}", number(self.service, "/Version/Index")));
        self.store(DependencyKind::Secret, &name, origin, content.to_vec().into());
        name
    }

    pub(super) fn store(
        &mut self,
        kind: DependencyKind,
        name: &str,
        origin: &str,
        content: Zeroizing<Vec<u8>>,
    ) {
        let (name, origin) = (name.to_owned(), origin.to_owned());
        self.plan.stored.push(Stored { kind, name, label: None, origin, content });
    }

    /// The service's name with a suffix. Its end is kept, since that tells names apart.
    pub(super) fn name(&self, suffix: &str) -> String {
        let name = format!("{}-{suffix}", at(self.service, "/Spec/Name"));
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
        name[name.len().saturating_sub(MAX_NAME)..].trim_start_matches(['-', '_']).to_owned()
    }
}

pub(super) fn parsed(file: &File) -> Parsed<Options> {
    let is_toml = file.path.to_ascii_lowercase().ends_with(".toml");
    let content = shoal_routes::read_document(&String::from_utf8_lossy(&file.content), is_toml);
    Ok(Options::of_document(&content.map_err(|why| format!("cannot read {}: {why}", file.path))?))
}
