//! The parameters and headers of a build. Pure.
use crate::{error::ApiError, params::Params};
use axum::http::HeaderMap;
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use serde::{Deserialize, de::DeserializeOwned};
use shoal_build::{Limits, Options, Secrets};
use shoal_images::Reference;
use shoal_registry::{Credentials, Platform};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

const SECRETS: &str = "Shoal-Build-Secrets";
/// Header with credentials by registry.
const REGISTRIES: &str = "X-Registry-Config";
/// Parameters that are refused, each with the values that ask for nothing and with what to do.
const REFUSED: [(&str, &[&str], &str); 6] = [
    ("remote", &[], "send the context's files: a context that the daemon fetches"),
    ("outputs", &["null", "[]"], "copy the files from a container of the image: another output"),
    ("squash", &["0", "false", "False"], "copy the files to a last stage: squashing layers"),
    ("cgroupparent", &[], "a build has a cgroup of its own: choosing its parent"),
    ("isolation", &["default"], "leave it out: another isolation"),
    ("securityopt", &[], "leave them out: changing a build's security options"),
];

/// What a request says besides the [`Options`].
pub(super) struct BuildRequest {
    pub(super) is_quiet: bool,
    /// Whether bases come from their registries, also if the node has them.
    pub(super) pulls: bool,
    pub(super) network_mode: Option<String>,
    pub(super) extra_hosts: Vec<String>,
    pub(super) secrets: Secrets,
    pub(super) warnings: Vec<String>,
    credentials: BTreeMap<String, Credentials>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

pub(super) fn read(
    params: &Params,
    headers: &HeaderMap,
) -> Result<(Options, BuildRequest), ApiError> {
    for (name, harmless, what) in REFUSED {
        if params.get(name).is_some_and(|value| !harmless.contains(&value)) {
            return Err(ApiError::unsupported(&format!("{what} ({name}) is")));
        }
    }
    let secrets = headers.get(SECRETS).map(|header| Secrets::decode(header.as_bytes())).transpose();
    let secrets =
        secrets.map_err(|why| ApiError::bad(format!("invalid {SECRETS} header: {why}")))?;
    let cache_from: Vec<String> = json(params, "cachefrom")?;
    let ignored = "--cache-from is ignored: only this node's own build cache is used";
    let request = BuildRequest {
        is_quiet: params.flag("q"),
        pulls: params.flag("pull"),
        network_mode: params.get("networkmode").map(str::to_owned),
        extra_hosts: params.all("extrahosts").map(str::to_owned).collect(),
        secrets: secrets.unwrap_or_default(),
        warnings: Vec::from_iter((!cache_from.is_empty()).then(|| ignored.to_owned())),
        credentials: credentials(headers).unwrap_or_default(),
    };
    Ok((options(params)?, request))
}

fn options(params: &Params) -> Result<Options, ApiError> {
    let text = |name| params.get(name).map(str::to_owned);
    let number = |name| params.number::<i64>(name).map(Option::unwrap_or_default);
    let ulimits = json::<Vec<Ulimit>>(params, "ulimits")?.into_iter();
    let ulimits = ulimits.map(|it| format!("{}={}:{}", it.name, it.soft, it.hard).parse());
    let limits = Limits {
        memory: number("memory")?,
        memory_swap: number("memswap")?,
        shm_size: number("shmsize")?,
        cpu_shares: number("cpushares")?,
        cpu_quota: number("cpuquota")?,
        cpu_period: number("cpuperiod")?,
        cpuset_cpus: text("cpusetcpus"),
        cpuset_mems: text("cpusetmems"),
        ulimits: ulimits.collect::<Result<_, String>>().map_err(ApiError::bad)?,
    };
    let platform = params.get("platform").map(str::parse::<Platform>).transpose();
    let platform = platform.map_err(ApiError::bad)?;
    if let Some(other) = platform.as_ref().filter(|platform| platform.os != "linux") {
        return Err(ApiError::bad(format!("invalid platform {other}: only Linux is supported")));
    }
    // An argument without a value keeps the Dockerfile's default.
    let arguments = json::<BTreeMap<String, Option<String>>>(params, "buildargs")?.into_iter();
    let arguments = BTreeMap::from_iter(arguments.filter_map(|(name, value)| Some((name, value?))));
    if let Some(name) = arguments.keys().find(|name| name.is_empty() || name.contains('=')) {
        return Err(ApiError::bad(format!("invalid name of a build argument: {name:?}")));
    }
    Ok(Options {
        context_key: params.get("shoal-context").map(str::parse).transpose()?,
        dockerfile: text("shoal-dockerfile").or(text("dockerfile")),
        contexts: json(params, "shoal-contexts")?,
        tags: params.all("t").filter(|name| !name.is_empty()).map(tag).collect::<Result<_, _>>()?,
        arguments,
        labels: json(params, "labels")?,
        target: text("target"),
        platform: platform.map(|platform| platform.to_string()),
        no_cache: params.flag("nocache"),
        limits,
    })
}

fn tag(name: &str) -> Result<Reference, ApiError> {
    let tag = Reference::parse(name)?;
    match tag.digest.is_some() || tag.familiar_repository() == "sha256" {
        true => {
            Err(ApiError::bad(format!("invalid tag {name:?}: build tag cannot contain a digest")))
        }
        false => Ok(tag),
    }
}

fn json<T: DeserializeOwned + Default>(params: &Params, name: &str) -> Result<T, ApiError> {
    let value = serde_json::from_str::<Option<T>>(params.get(name).unwrap_or("null"));
    let bad = |error| ApiError::bad(format!("invalid value for {name}: {error}"));
    value.map(Option::unwrap_or_default).map_err(bad)
}

/// By the host of their registry. As in Docker, an unreadable header is the same as none.
fn credentials(headers: &HeaderMap) -> Option<BTreeMap<String, Credentials>> {
    let header = headers.get(REGISTRIES)?.to_str().ok()?.trim_end_matches('=');
    let header = Zeroizing::new(header.replace('-', "+").replace('_', "/"));
    let json = Zeroizing::new(STANDARD_NO_PAD.decode(&*header).ok()?);
    let all: BTreeMap<String, Credentials> = serde_json::from_slice(&json).ok()?;
    let by_host = all.into_iter().map(|(address, credentials)| {
        let address = address.split_once("://").map_or(&*address, |(_, rest)| rest);
        match address.split('/').next().unwrap_or_default() {
            "index.docker.io" | "registry-1.docker.io" => ("docker.io".to_owned(), credentials),
            host => (host.to_owned(), credentials),
        }
    });
    Some(by_host.collect())
}

impl BuildRequest {
    pub(super) fn credentials_for(&self, image: &Reference) -> Credentials {
        self.credentials.get(image.registry()).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::engine::general_purpose::URL_SAFE;

    #[test]
    fn a_registry_gets_only_its_own_credentials() {
        let config = r#"{"https://index.docker.io/v1/":{"username":"hub","password":"???>>>"},
            "own.test:5000":{"username":"own","password":null}}"#;
        let mut headers = HeaderMap::new();
        headers.insert(REGISTRIES, URL_SAFE.encode(config).parse().unwrap());
        let (_, request) = read(&Params::default(), &headers).unwrap();
        let user = |name| request.credentials_for(&Reference::parse(name).unwrap()).username;
        assert_eq!(["app", "own.test:5000/app", "own.test/app"].map(user), ["hub", "own", ""]);
    }
}
