//! Keys that Compose has for the containers of one host, and that have an equal in a cluster.
//! Docker's client drops or refuses them.

use super::{
    ReadFile, Remarks, Stack, typed,
    values::{bytes, flag, integer, number, put, scalar, texts},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Map, Value, json};
use shoal_model::pointers::{self, at, list};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) const KEYS: [&str; 10] = [
    "container_name",
    "cpu_period",
    "cpu_quota",
    "expose",
    "links",
    "mem_swappiness",
    "memswap_limit",
    "network_mode",
    "security_opt",
    "volumes_from",
];
/// Microseconds of `cpu_period` (the kernel's default).
const CPU_PERIOD: f64 = 100_000.0;
const MOUNTS: &str = "/TaskTemplate/ContainerSpec/Mounts";

/// Applies these keys to the services of a stack, which are converted otherwise.
pub(super) fn apply(
    services: &Map<String, Value>,
    stack: &mut Stack,
    files: ReadFile<'_>,
    remarks: &mut Remarks,
) -> Result<(), String> {
    let before = stack.clone();
    let links = Links::of(services);
    for (name, spec) in &mut stack.services {
        let (service, dropped) = (&services[name], &mut stack.dropped_by_docker);
        let mut one = Conversion { name, service, spec, remarks, dropped, links: &links };
        let exposed = one.all(services, &before, files).and_then(|()| exposed(service));
        stack.exposed.insert(name.clone(), exposed.map_err(|e| format!("services.{name}: {e}"))?);
    }
    Ok(())
}

/// The TCP ports of `expose`; of a range, the first.
fn exposed(service: &Value) -> Result<BTreeSet<u16>, String> {
    Ok(texts(&service["expose"])?.iter().filter_map(|text| super::routes::tcp_port(text)).collect())
}

/// The aliases in all services' `links`.
#[derive(Default)]
struct Links<'a> {
    by_target: BTreeMap<&'a str, Vec<Link<'a>>>,
    targets_by_alias: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

struct Link<'a> {
    from: &'a str,
    alias: &'a str,
}

impl<'a> Links<'a> {
    fn of(services: &'a Map<String, Value>) -> Links<'a> {
        let mut links = Links::default();
        for (from, service) in services {
            let entries = list(service, "/links").iter();
            for (target, alias) in entries.filter_map(|link| link.as_str()?.split_once(':')) {
                links.targets_by_alias.entry(alias).or_default().insert(target);
                if target != alias {
                    links.by_target.entry(target).or_default().push(Link { from, alias });
                }
            }
        }
        links
    }
}

struct Conversion<'a> {
    links: &'a Links<'a>,
    name: &'a str,
    service: &'a Value,
    spec: &'a mut Value,
    remarks: &'a mut Remarks,
    dropped: &'a mut Vec<String>,
}

impl Conversion<'_> {
    fn all(
        &mut self,
        services: &Map<String, Value>,
        stack: &Stack,
        files: ReadFile<'_>,
    ) -> Result<(), String> {
        self.network_mode()?;
        self.names(services)?;
        self.limits()?;
        self.volumes_from(services, stack)?;
        for option in texts(&self.service["security_opt"])? {
            self.security(&option, files).map_err(|e| format!("security_opt {option}: {e}"))?;
        }
        if self.container().get("Privileges").is_some() {
            self.dropped.push(self.path("security_opt"));
        }
        // To the API an empty list means the image's entry point, and one empty word means none.
        if self.container().get("Command") == Some(&json!([])) {
            self.container()["Command"] = json!([""]);
            self.dropped.push(self.path("entrypoint"));
        }
        // It only tells the port of a route.
        if !self.service["expose"].is_null()
            && !super::routes::copy(&mut typed::service(self.spec)?)
        {
            self.remarks.ignored.push(self.path("expose"));
        }
        Ok(())
    }

    fn network_mode(&mut self) -> Result<(), String> {
        let is_connected =
            !self.service["networks"].is_null() || !list(self.service, "/ports").is_empty();
        match scalar(&self.service["network_mode"])?.as_str() {
            "" => {}
            "host" | "none" if is_connected => {
                self.lose(
                    "network_mode",
                    "the service also has `networks` or `ports`, which apply: remove them to use it",
                );
            }
            mode @ ("host" | "none") => {
                self.spec["TaskTemplate"]["Networks"] = json!([{ "Target": mode }]);
                self.dropped.push(self.path("network_mode"));
            }
            // See `shared_network`.
            mode if mode.contains(':') => {}
            _ => self.remarks.ignored.push(self.path("network_mode")),
        }
        Ok(())
    }

    /// Others call a service by its `container_name`, and by the names of their `links`.
    fn names(&mut self, services: &Map<String, Value>) -> Result<(), String> {
        let own = scalar(&self.service["container_name"])?;
        if self.add_alias(&own) {
            self.dropped.push(self.path("container_name"));
        } else if !own.is_empty() {
            self.remarks.ignored.push(self.path("container_name"));
        }
        let is_known = |link: &String| {
            services.contains_key(link.split_once(':').map_or(link.as_str(), |(target, _)| target))
        };
        if !texts(&self.service["links"])?.iter().all(is_known) {
            self.remarks.ignored.push(self.path("links"));
        }
        let links = self.links;
        for Link { from, alias } in links.by_target.get(self.name).into_iter().flatten() {
            // An alias holds for all callers, so it must not mean another service to one of them.
            let is_taken = services.contains_key(*alias) || links.targets_by_alias[alias].len() > 1;
            let key = format!("services.{from}.links");
            if is_taken {
                self.remarks.lose(&key, &format!("{alias} is a name of several services"));
            } else if self.add_alias(alias) {
                self.dropped.push(key);
            }
        }
        Ok(())
    }

    /// Returns whether the name is new on any network.
    fn add_alias(&mut self, alias: &str) -> bool {
        let mut is_new = false;
        for network in self.spec["TaskTemplate"]["Networks"].as_array_mut().into_iter().flatten() {
            // The nodes' own networks have no names.
            if let Some(Value::Array(all)) = network.get_mut("Aliases")
                && !(alias.is_empty() || all.is_empty() || all.contains(&alias.into()))
            {
                all.push(alias.into());
                is_new = true;
            }
        }
        is_new
    }

    fn limits(&mut self) -> Result<(), String> {
        let service = self.service;
        let mut resources =
            self.spec.pointer("/TaskTemplate/Resources").cloned().unwrap_or_default();
        let positive = |key: &str| match &service[key] {
            Value::Null => Ok(None),
            given => {
                number(given).map(|n| (n > 0.0).then_some(n)).map_err(|e| format!("{key}: {e}"))
            }
        };
        match positive("cpu_quota")? {
            Some(quota) if pointers::number(&resources, "/Limits/NanoCPUs") == 0 => {
                let cpus = quota / positive("cpu_period")?.unwrap_or(CPU_PERIOD);
                resources["Limits"]["NanoCPUs"] = ((cpus * 1e9).round() as i64).into();
            }
            _ => {
                for key in ["cpu_quota", "cpu_period"].iter().filter(|k| !service[**k].is_null()) {
                    self.remarks.ignored.push(self.path(key));
                }
            }
        }
        put(&mut resources, "MemorySwappiness", &service["mem_swappiness"], integer)?;
        // Compose counts memory and swap together, and the API the swap alone.
        let memory = pointers::number(&resources, "/Limits/MemoryBytes");
        match scalar(&service["memswap_limit"])?.as_str() {
            "" | "0" => {}
            _ if memory == 0 => self.lose("memswap_limit", "it needs `mem_limit`"),
            "-1" => resources["SwapBytes"] = (-1).into(),
            both => match bytes(&both.into())? - memory {
                ..0 => return Err("memswap_limit must not be less than mem_limit".to_owned()),
                swap => resources["SwapBytes"] = swap.into(),
            },
        }
        if !resources.is_null() {
            self.spec["TaskTemplate"]["Resources"] = resources;
        }
        Ok(())
    }

    fn volumes_from(&mut self, services: &Map<String, Value>, stack: &Stack) -> Result<(), String> {
        let mut mounts = list(self.spec, MOUNTS).to_vec();
        let (mut open, mut seen) = (VecDeque::from([(self.service, false)]), BTreeSet::new());
        while let Some((service, is_read_only)) = open.pop_front() {
            for entry in texts(&service["volumes_from"])? {
                let entry = entry.trim_start_matches("service:");
                let (name, mode) = entry.split_once(':').unwrap_or((entry, ""));
                let Some(other) = stack.services.get(name) else {
                    self.lose("volumes_from", &format!("{entry} is not a service of this stack"));
                    continue;
                };
                if !seen.insert(name.to_owned()) {
                    continue;
                }
                let is_read_only = is_read_only || mode.split(',').any(|word| word == "ro");
                open.push_back((&services[name], is_read_only));
                self.remarks.warnings.push(format!(
                    "{} shares only the named volumes and the host's paths of {name}, not \
                     anonymous volumes",
                    self.path("volumes_from")
                ));
                for mut mount in list(other, MOUNTS).iter().cloned() {
                    if is_read_only {
                        mount["ReadOnly"] = true.into();
                    }
                    let is_free = mounts.iter().all(|own| own["Target"] != mount["Target"]);
                    if is_free && !at(&mount, "/Source").is_empty() {
                        mounts.push(mount);
                    }
                }
            }
        }
        if !mounts.is_empty() {
            self.container()["Mounts"] = mounts.into();
        }
        Ok(())
    }

    fn security(&mut self, option: &str, files: ReadFile<'_>) -> Result<(), String> {
        let (field, value) = match option.split_once(['=', ':']).unwrap_or((option, "true")) {
            ("no-new-privileges", on) => {
                ("NoNewPrivileges", (on == "1" || on != "0" && flag(&on.into())?).into())
            }
            ("seccomp", "builtin")
            | ("apparmor", "docker-default" | "shoal-default")
            | ("label", "disable") => {
                return Ok(());
            }
            ("seccomp", "unconfined") => ("Seccomp", json!({ "Mode": "unconfined" })),
            ("seccomp", file) => {
                let profile = BASE64_STANDARD.encode(files(file).map_err(|e| e.to_string())?);
                ("Seccomp", json!({ "Mode": "custom", "Profile": profile }))
            }
            ("apparmor", "unconfined") => ("AppArmor", json!({ "Mode": "disabled" })),
            _ => {
                let why = "tasks get the default confinement instead";
                self.lose(&format!("security_opt {option}"), why);
                return Ok(());
            }
        };
        self.container()["Privileges"][field] = value;
        Ok(())
    }

    fn container(&mut self) -> &mut Value {
        &mut self.spec["TaskTemplate"]["ContainerSpec"]
    }

    fn path(&self, key: &str) -> String {
        format!("services.{}.{key}", self.name)
    }

    fn lose(&mut self, key: &str, why: &str) {
        self.remarks.lose(&self.path(key), why);
    }
}
