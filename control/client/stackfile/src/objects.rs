//! Networks, volumes, configs and secrets of a stack file.

use super::{
    DEFAULT, DeclaredVolume, OWN, ReadFile, Remarks, SecretSource, Stack, Variable, request,
    values::{check_keys, entries, flag, map, put, scalar},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use shoal_model::pointers::{at, list};
use std::collections::BTreeSet;

pub(super) const NO_IPV6: &str = "the network does not have `enable_ipv6: true`";

/// The definitions of a stack file.
pub(super) struct Objects<'a>(&'a Value);

/// A volume as a service mounts it. Its node creates it.
pub(super) struct Volume {
    pub(super) name: String,
    pub(super) driver: Option<Value>,
    /// `None` if it exists outside the stack.
    pub(super) labels: Option<Value>,
}

impl<'a> Objects<'a> {
    pub(super) fn new(file: &'a Value) -> Result<Objects<'a>, String> {
        for (kind, known) in [
            (
                "networks",
                &[
                    "driver",
                    "driver_opts",
                    "attachable",
                    "internal",
                    "enable_ipv6",
                    "ipam",
                    "labels",
                ][..],
            ),
            ("volumes", &["driver", "driver_opts", "labels"]),
            ("configs", &["file", "content", "environment", "template_driver", "labels"]),
            ("secrets", &["file", "environment", "template_driver", "labels"]),
        ] {
            let known = [known, &["name", "external"]].concat();
            for (name, definition) in file[kind].as_object().into_iter().flatten() {
                check_keys(&format!("{kind}.{name}"), definition, &known)?;
            }
        }
        Ok(Objects(file))
    }

    /// The name that an object will have, before the stack's name is known.
    pub(super) fn name(&self, kind: &str, name: &str) -> Result<String, String> {
        let all = &self.0[kind];
        let definition = all.get(name);
        if definition.is_none() && (kind, name) != ("networks", DEFAULT) {
            let one = kind.trim_end_matches('s');
            return Err(format!("undefined {one} {name:?}: it is not among the file's {kind}"));
        }
        let definition = definition.unwrap_or(&Value::Null);
        match (&definition["name"], &definition["external"]["name"]) {
            (Value::Null, Value::Null) if is_external(definition) => Ok(name.to_owned()),
            (Value::Null, Value::Null) => Ok(format!("{OWN}{name}")),
            (Value::Null, given) | (given, _) => scalar(given),
        }
    }

    pub(super) fn volume(&self, name: &str) -> Result<Volume, String> {
        let definition = &self.0["volumes"][name];
        let full_name = self.name("volumes", name)?;
        if is_external(definition) {
            return Ok(Volume { name: full_name, driver: None, labels: None });
        }
        let mut driver = json!({});
        put(&mut driver, "Name", &definition["driver"], scalar)?;
        put(&mut driver, "Options", &definition["driver_opts"], map)?;
        let driver = Some(driver).filter(|driver| *driver != json!({}));
        let labels = Some(map(&definition["labels"])?.into());
        Ok(Volume { name: full_name, driver, labels })
    }

    /// Adds the requests for the stack's own networks, configs and secrets. Networks without a service
    /// are not created.
    pub(super) fn requests(
        &self,
        stack: &mut Stack,
        files: ReadFile<'_>,
        variable: Variable<'_>,
        remarks: &mut Remarks,
    ) -> Result<(), String> {
        let attached = stack.services.values().flat_map(|spec| {
            let all = spec["TaskTemplate"]["Networks"].as_array().into_iter().flatten();
            all.filter_map(|network| network["Target"].as_str())
        });
        let attached: BTreeSet<String> = attached.map(str::to_owned).collect();
        for (name, definition) in self.own("networks") {
            let network = self.network(name, definition, remarks)?;
            if attached.contains(&self.name("networks", name)?) {
                stack.networks.insert(name.to_owned(), network);
            }
        }
        let uses_default = attached.contains(&format!("{OWN}{DEFAULT}"));
        if !stack.networks.contains_key(DEFAULT) && uses_default {
            let network = self.network(DEFAULT, &Value::Null, remarks)?;
            stack.networks.insert(DEFAULT.to_owned(), network);
        }
        for (key, definition) in self.0["volumes"].as_object().into_iter().flatten() {
            let name = self.name("volumes", key)?;
            let has_own_name = !name.starts_with(OWN);
            let volume =
                DeclaredVolume { name, is_external: is_external(definition), has_own_name };
            stack.volumes.insert(key.clone(), volume);
        }
        for (name, definition) in self.own("configs") {
            let mut config = self.dependency("configs", name, definition)?;
            let content = match (&definition["file"], &definition["content"]) {
                (Value::String(file), _) => {
                    files(file).map_err(|e| format!("configs.{name}: {file}: {e}"))?
                }
                (_, Value::String(content)) => content.clone().into_bytes(),
                _ => {
                    let from = definition["environment"].as_str();
                    let from = from.ok_or_else(|| format!("configs.{name}: it has no file"))?;
                    let unset = || format!("configs.{name}: the variable {from} is not set");
                    variable(from).ok_or_else(unset)?.into_bytes()
                }
            };
            config["Data"] = BASE64_STANDARD.encode(content).into();
            stack.configs.insert(name.to_owned(), config);
        }
        let specs = stack.services.values();
        let mounted = specs.flat_map(|spec| list(spec, "/TaskTemplate/ContainerSpec/Secrets"));
        let mounted = BTreeSet::from_iter(mounted.map(|secret| at(secret, "/SecretName")));
        for (name, definition) in self.own("secrets") {
            let secret = self.dependency("secrets", name, definition)?;
            let text = |key: &str| definition[key].as_str().map(str::to_owned);
            let source = text("file").map(SecretSource::File);
            let source = source.or(text("environment").map(SecretSource::Variable));
            // Such a secret is often for a build, or for a service of another profile.
            if matches!(source, Some(SecretSource::Variable(_)))
                && !mounted.contains(at(&secret, "/Name"))
            {
                remarks.ignored.push(format!("secrets.{name}, which no service mounts"));
                continue;
            }
            stack.secret_sources.extend(source.map(|source| (name.to_owned(), source)));
            stack.secrets.insert(name.to_owned(), secret);
        }
        Ok(())
    }

    /// Definitions that are not external.
    fn own(&self, kind: &str) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
        let all = self.0[kind].as_object().into_iter().flatten();
        let own = all.filter(|(_, definition)| !is_external(definition));
        own.map(|(name, definition)| (name.as_str(), definition))
    }

    fn network(
        &self,
        name: &str,
        definition: &Value,
        remarks: &mut Remarks,
    ) -> Result<Value, String> {
        let mut network = request(&self.name("networks", name)?);
        // What a bridge is on one machine, an overlay is in a cluster.
        let driver = definition["driver"].as_str().filter(|driver| *driver != "bridge");
        network["Driver"] = driver.unwrap_or("overlay").into();
        put(&mut network, "Options", &definition["driver_opts"], map)?;
        // Some of these protect, such as `enable_icc` and `host_binding_ipv4`.
        let options = map(&definition["driver_opts"])?;
        for key in options.keys().filter(|key| key.starts_with("com.docker.network.bridge.")) {
            let why = "the network is an overlay, not a bridge";
            remarks.lose(&format!("networks.{name}.driver_opts.{key}"), why);
        }
        put(&mut network, "Attachable", &definition["attachable"], flag)?;
        put(&mut network, "Internal", &definition["internal"], flag)?;
        put(&mut network, "EnableIPv6", &definition["enable_ipv6"], flag)?;
        put(&mut network, "Labels", &definition["labels"], map)?;
        let ipam = &definition["ipam"];
        check_keys(&format!("networks.{name}.ipam"), ipam, &["config"])?;
        let mut subnets = Vec::from_iter(entries(ipam, "config")?);
        let is_v6 = |config: &&Value| at(config, "/subnet").contains(':');
        // Files switch IPv6 with a variable, and Docker then ignores the subnet.
        if network["EnableIPv6"] != true && subnets.iter().any(is_v6) {
            subnets.retain(|config| !is_v6(config));
            network["EnableIPv6"] = false.into();
            remarks.lose(&format!("the IPv6 subnet of networks.{name}"), NO_IPV6);
        }
        let subnets = subnets.into_iter().map(|config| {
            let path = format!("networks.{name}.ipam.config");
            check_keys(&path, config, &["subnet", "gateway", "ip_range", "aux_addresses"])?;
            let mut subnet = json!({ "Subnet": scalar(&config["subnet"])? });
            put(&mut subnet, "Gateway", &config["gateway"], scalar)?;
            put(&mut subnet, "AuxiliaryAddresses", &config["aux_addresses"], map)?;
            match at(config, "/ip_range").contains(':') {
                true => remarks.ignored.push(format!("{path}.ip_range of IPv6")),
                false => put(&mut subnet, "IPRange", &config["ip_range"], scalar)?,
            }
            Ok(subnet)
        });
        let subnets: Vec<Value> = subnets.collect::<Result<_, String>>()?;
        if !subnets.is_empty() {
            network["IPAM"] = json!({ "Config": subnets });
        }
        Ok(network)
    }

    fn dependency(&self, kind: &str, name: &str, definition: &Value) -> Result<Value, String> {
        let mut request = request(&self.name(kind, name)?);
        put(&mut request, "Labels", &definition["labels"], map)?;
        if !definition["template_driver"].is_null() {
            request["Templating"] = json!({ "Name": scalar(&definition["template_driver"])? });
        }
        Ok(request)
    }
}

fn is_external(definition: &Value) -> bool {
    let external = &definition["external"];
    external.is_object() || flag(external) == Ok(true)
}
