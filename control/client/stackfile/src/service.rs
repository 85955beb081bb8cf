//! A service of a stack file as a specification for the API.

use super::{
    DEFAULT, IMAGE, ReadFile, Readings, Remarks, Variable,
    deploy::{
        SHORT_FORMS, mode, placement, resources, restart, restart_of_container, update,
        with_short_forms,
    },
    hooks, modes,
    mounts::{mount, tmpfs},
    objects::Objects,
    ports, privileges,
    values::{
        check_keys, command, duration, entries, flag, host_entries, integer, map, put, scalar,
        texts,
    },
};
use crate::forms::capabilities;
use serde_json::{Value, json};
use shoal_common::clean_path;
use shoal_model::hooks::HookPoint;

/// Options of a service that are used.
const USED: [&str; 37] = [
    "depends_on",
    "image",
    "command",
    "entrypoint",
    "environment",
    "env_file",
    "labels",
    "label_file",
    "ports",
    "networks",
    "volumes",
    "tmpfs",
    "configs",
    "secrets",
    "deploy",
    "healthcheck",
    "user",
    "working_dir",
    "hostname",
    "stop_grace_period",
    "stop_signal",
    "init",
    "read_only",
    "tty",
    "stdin_open",
    "extra_hosts",
    "dns",
    "dns_search",
    "dns_opt",
    "cap_add",
    "cap_drop",
    "sysctls",
    "ulimits",
    "logging",
    "group_add",
    "oom_score_adj",
    "restart",
];
/// Permission bits of configs and secrets (Docker's).
const MODE: i64 = 0o444;

/// What a service's definition refers to.
pub(super) struct Context<'a> {
    pub(super) name: &'a str,
    pub(super) objects: &'a Objects<'a>,
    pub(super) directory: &'a str,
    pub(super) files: ReadFile<'a>,
    pub(super) variable: Variable<'a>,
    pub(super) explicit: Variable<'a>,
}

impl Context<'_> {
    /// The specification, with the literal reading of its variables.
    pub(super) fn spec(
        &self,
        service: &Value,
        variables: &Readings,
        remarks: &mut Remarks,
    ) -> Result<Value, String> {
        let Remarks { ignored, .. } = remarks;
        check_keys(
            "service",
            service,
            &[
                &USED[..],
                &super::one_host::KEYS,
                &privileges::KEYS,
                &HookPoint::ALL.map(HookPoint::key),
                &SHORT_FORMS.map(|(key, _)| key),
            ]
            .concat(),
        )?;
        let deploy = &with_short_forms(service);
        let known = [
            "mode",
            "replicas",
            "labels",
            "update_config",
            "rollback_config",
            "placement",
            "resources",
            "restart_policy",
            "endpoint_mode",
        ];
        check_keys("deploy", deploy, &known)?;
        let mut spec = json!({
            "TaskTemplate": {
                "ContainerSpec": self.container(service, variables)?,
                "Networks": self.networks(&service["networks"])?,
            },
            "Mode": mode(deploy)?,
        });
        put(&mut spec, "Labels", &deploy["labels"], map)?;
        spec["Labels"][IMAGE] = scalar(&service["image"])?.into();
        put(&mut spec, "UpdateConfig", &deploy["update_config"], update)?;
        put(&mut spec, "RollbackConfig", &deploy["rollback_config"], update)?;
        let template = &mut spec["TaskTemplate"];
        for (label, value) in privileges::labels(service)? {
            template["ContainerSpec"]["Labels"][label] = value.into();
        }
        for point in HookPoint::ALL {
            if let Some(list) = hooks::label(service, point, self.variable)? {
                template["ContainerSpec"]["Labels"][point.label()] = list.into();
            }
        }
        ignored.extend(
            privileges::ignored(service).map(|key| format!("services.{}.{key}", self.name)),
        );
        put(template, "Placement", &deploy["placement"], placement)?;
        put(template, "Resources", &deploy["resources"], resources)?;
        put(template, "RestartPolicy", &deploy["restart_policy"], restart)?;
        if deploy["restart_policy"].is_null()
            && let Some(policy) = restart_of_container(&service["restart"])?
        {
            template["RestartPolicy"] = policy;
        }
        put(template, "LogDriver", &service["logging"], logging)?;
        ports::publish(&mut spec, entries(service, "ports")?, self.name, ignored)?;
        put(&mut spec["EndpointSpec"], "Mode", &deploy["endpoint_mode"], scalar)?;
        Ok(spec)
    }

    fn container(&self, service: &Value, variables: &Readings) -> Result<Value, String> {
        let image = scalar(&service["image"])?;
        if image.is_empty() {
            return Err("it has no image".to_owned());
        }
        let env = Vec::from_iter(variables.literal.values());
        let mut container = json!({ "Image": image, "Env": env });
        // Docker's API calls the entry point a command, and the command its arguments.
        put(&mut container, "Command", &service["entrypoint"], command)?;
        put(&mut container, "Args", &service["command"], command)?;
        let labels = self.labels(service)?;
        if !labels.is_empty() {
            container["Labels"] = labels.into();
        }
        for (field, option) in [
            ("User", "user"),
            ("Dir", "working_dir"),
            ("Hostname", "hostname"),
            ("StopSignal", "stop_signal"),
        ] {
            put(&mut container, field, &service[option], scalar)?;
        }
        for (field, option) in [
            ("Init", "init"),
            ("ReadOnly", "read_only"),
            ("TTY", "tty"),
            ("OpenStdin", "stdin_open"),
        ] {
            put(&mut container, field, &service[option], flag)?;
        }
        for (field, option) in [("CapabilityAdd", "cap_add"), ("CapabilityDrop", "cap_drop")] {
            put(&mut container, field, &service[option], |given| Ok(capabilities(&texts(given)?)))?;
        }
        put(&mut container, "Groups", &service["group_add"], texts)?;
        put(&mut container, "StopGracePeriod", &service["stop_grace_period"], duration)?;
        put(&mut container, "OomScoreAdj", &service["oom_score_adj"], integer)?;
        put(&mut container, "Sysctls", &service["sysctls"], map)?;
        put(&mut container, "Hosts", &service["extra_hosts"], hosts)?;
        put(&mut container, "Ulimits", &service["ulimits"], ulimits)?;
        put(&mut container, "HealthCheck", &service["healthcheck"], health_check)?;
        for (field, option) in
            [("Nameservers", "dns"), ("Search", "dns_search"), ("Options", "dns_opt")]
        {
            if !service[option].is_null() {
                container["DNSConfig"][field] = texts(&service[option])?.into();
            }
        }
        let mounts = entries(service, "volumes")?.iter();
        let mounts = mounts.map(|entry| mount(entry, self.objects, |path| self.on_host(path)));
        let in_memory = texts(&service["tmpfs"])?;
        let mounts = mounts.chain(in_memory.iter().map(|text| tmpfs(text)));
        let mounts: Vec<Value> = mounts.collect::<Result<_, _>>()?;
        if !mounts.is_empty() {
            container["Mounts"] = mounts.into();
        }
        for (field, kind, name) in
            [("Configs", "configs", "ConfigName"), ("Secrets", "secrets", "SecretName")]
        {
            let references = entries(service, kind)?.iter();
            let references = references.map(|entry| self.reference(kind, name, entry));
            let references: Vec<Value> = references.collect::<Result<_, _>>()?;
            if !references.is_empty() {
                container[field] = references.into();
            }
        }
        Ok(container)
    }

    /// The absolute path of a directory of the host, which may begin with `~`.
    pub(super) fn on_host(&self, path: &str) -> String {
        let of_user = path.strip_prefix('~').zip((self.variable)("HOME"));
        let path = of_user.map_or(path.to_owned(), |(rest, home)| format!("{home}{rest}"));
        match path.starts_with('/') {
            true if path.starts_with(crate::bind_sources::WAS_RELATIVE) => clean_path(&path),
            true => path,
            false => clean_path(&format!("{}/{path}", self.directory)),
        }
    }

    /// A service is known by its short name on all its networks.
    fn networks(&self, given: &Value) -> Result<Vec<Value>, String> {
        let attach = |name: &str, options: &Value| {
            check_keys(
                &format!("networks.{name}"),
                options,
                &["aliases", "ipv4_address", "ipv6_address"],
            )?;
            let aliases = [vec![self.name.to_owned()], texts(&options["aliases"])?].concat();
            let target = self.objects.name("networks", name)?;
            // The nodes' own networks have no names of services.
            let own = ["host", "bridge", "none"].contains(&target.as_str());
            let aliases = if own { Vec::new() } else { aliases };
            Ok::<_, String>(json!({ "Target": target, "Aliases": aliases }))
        };
        match given {
            Value::Object(networks) if !networks.is_empty() => {
                networks.iter().map(|(n, options)| attach(n, options)).collect()
            }
            Value::Array(networks) if !networks.is_empty() => {
                networks.iter().map(|name| attach(&scalar(name)?, &Value::Null)).collect()
            }
            Value::Null | Value::Object(_) | Value::Array(_) => {
                Ok(vec![attach(DEFAULT, &Value::Null)?])
            }
            _ => Err("networks must be a list or a mapping".to_owned()),
        }
    }

    /// A config or secret, by name or as a mapping.
    fn reference(&self, kind: &str, field: &str, entry: &Value) -> Result<Value, String> {
        check_entry(kind, entry)?;
        let source = if entry.is_object() { scalar(&entry["source"])? } else { scalar(entry)? };
        let default = if kind == "configs" { format!("/{source}") } else { source.clone() };
        let text = |key: &str, default: &str| match &entry[key] {
            Value::Null => Ok(default.to_owned()),
            given => scalar(given),
        };
        let mode = if entry["mode"].is_null() { MODE } else { modes::read(&entry["mode"])? };
        let mut reference = json!({
            "File": {
                "Name": text("target", &default)?,
                "UID": text("uid", "0")?,
                "GID": text("gid", "0")?,
                "Mode": mode,
            },
        });
        reference[field] = self.objects.name(kind, &source)?.into();
        Ok(reference)
    }
}

fn check_entry(kind: &str, entry: &Value) -> Result<(), String> {
    if entry.is_object() {
        check_keys(kind, entry, &["source", "target", "uid", "gid", "mode"])?;
    }
    Ok(())
}

fn logging(given: &Value) -> Result<Value, String> {
    check_keys("logging", given, &["driver", "options"])?;
    let mut driver = json!({});
    put(&mut driver, "Name", &given["driver"], scalar)?;
    put(&mut driver, "Options", &given["options"], map)?;
    Ok(driver)
}

fn health_check(given: &Value) -> Result<Value, String> {
    let known =
        ["test", "interval", "timeout", "retries", "start_period", "start_interval", "disable"];
    check_keys("healthcheck", given, &known)?;
    if !given["disable"].is_null() && flag(&given["disable"])? {
        return Ok(json!({ "Test": ["NONE"] }));
    }
    let mut check = json!({});
    put(&mut check, "Test", &given["test"], |test| match test {
        Value::String(command) => Ok(vec!["CMD-SHELL".to_owned(), command.clone()]),
        test => texts(test),
    })?;
    put(&mut check, "Interval", &given["interval"], duration)?;
    put(&mut check, "Timeout", &given["timeout"], duration)?;
    put(&mut check, "StartPeriod", &given["start_period"], duration)?;
    put(&mut check, "StartInterval", &given["start_interval"], duration)?;
    put(&mut check, "Retries", &given["retries"], integer)?;
    Ok(check)
}

/// `name:address` as `address name`.
fn hosts(given: &Value) -> Result<Vec<String>, String> {
    let line = |(name, address): (String, String)| {
        let v6 = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        format!("{} {name}", v6.unwrap_or(&address))
    };
    Ok(host_entries(given)?.into_iter().map(line).collect())
}

fn ulimits(given: &Value) -> Result<Vec<Value>, String> {
    let limit = |(name, limit): (&String, &Value)| {
        let [soft, hard] = match limit {
            Value::Object(both) => {
                ["soft", "hard"].map(|key| both.get(key).unwrap_or(&Value::Null))
            }
            single => [single, single],
        };
        Ok::<_, String>(json!({ "Name": name, "Soft": integer(soft)?, "Hard": integer(hard)? }))
    };
    given.as_object().ok_or("it must be a mapping")?.iter().map(limit).collect()
}
