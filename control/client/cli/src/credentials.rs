//! Registry credentials, stored where `docker` stores them, so that a login counts for both: in
//! `config.json`, or with the helper program that it names. Those in `DOCKER_AUTH_CONFIG` come first.
use crate::{
    error::{CliError, CliResult},
    reference::is_registry,
    settings::Settings,
};
use base64::{Engine, prelude::BASE64_STANDARD, prelude::BASE64_URL_SAFE};
use serde_json::{Value, json};
use std::{
    env,
    io::{self, Write},
    process::{Command, Stdio},
};

/// Docker Hub's name in the file.
pub(crate) const DOCKER_HUB: &str = "https://index.docker.io/v1/";
/// The user name that marks the secret as a token.
const TOKEN_USER: &str = "<token>";
/// A variable with the content of such a file, which CI systems set.
const VARIABLE: &str = "DOCKER_AUTH_CONFIG";

/// The credentials in the client's settings.
pub(crate) struct Credentials(Settings);

impl Credentials {
    pub(crate) fn new(settings: &Settings) -> Credentials {
        Credentials(settings.clone())
    }

    /// The `X-Registry-Auth` header for an image, if there are credentials for its registry.
    pub(crate) fn header_for(&self, image: &str) -> CliResult<Option<String>> {
        Ok(self.of(server_of(image))?.map(|auth| BASE64_URL_SAFE.encode(auth.to_string())))
    }

    /// The `X-Registry-Config` header for a build: the credentials of Docker Hub, and of the registries
    /// that a text names before a slash.
    pub(crate) fn header_for_build(&self, text: &str) -> CliResult<String> {
        let words = text.split(|c: char| c.is_whitespace() || "=,\"'".contains(c));
        let hosts = words.filter_map(|word| word.split_once('/')).map(|(host, _)| host);
        let hosts = hosts.filter(|host| {
            host.starts_with(char::is_alphanumeric) && !host.ends_with(':') && is_registry(host)
        });
        let servers = hosts.map(|host| server_name(Some(host))).chain([DOCKER_HUB.to_owned()]);
        let mut all = json!({});
        for server in std::collections::BTreeSet::from_iter(servers) {
            if let Some(auth) = self.of(server.clone())? {
                all[server] = auth;
            }
        }
        Ok(BASE64_URL_SAFE.encode(all.to_string()))
    }

    fn of(&self, server: String) -> CliResult<Option<Value>> {
        let given = in_variable(&env::var(VARIABLE).unwrap_or_default(), &server);
        Ok(match self.helper(&server) {
            _ if given.is_some() => given,
            Some(helper) => helper_get(&helper, &server)?,
            None => self.stored(&server),
        })
    }

    /// Stores credentials that a registry has accepted.
    pub(crate) fn store(&mut self, server: &str, user: &str, password: &str) -> CliResult<()> {
        let entry = match self.helper(server) {
            Some(helper) => {
                let secret = json!({ "ServerURL": server, "Username": user, "Secret": password });
                run_helper(&helper, "store", &secret.to_string())?;
                json!({})
            }
            None => json!({ "auth": BASE64_STANDARD.encode(format!("{user}:{password}")) }),
        };
        self.0.change(|content| content["auths"][server] = entry)
    }

    /// Removes a registry's credentials. Returns whether there were any.
    pub(crate) fn erase(&mut self, server: &str) -> CliResult<bool> {
        if entries(self.0.get("auths"), server).next().is_none() {
            return Ok(false);
        }
        if let Some(helper) = self.helper(server) {
            run_helper(&helper, "erase", server)?;
        }
        self.0.change(|content| {
            if let Some(auths) = content["auths"].as_object_mut() {
                auths.retain(|key, _| !is_key_of(key, server));
            }
        })?;
        Ok(true)
    }

    fn stored(&self, server: &str) -> Option<Value> {
        find(self.0.get("auths"), server)
    }

    /// The helper program with a registry's credentials.
    fn helper(&self, server: &str) -> Option<String> {
        let own = self.0.get("credHelpers")[server].as_str();
        let name = own.or(self.0.text("credsStore")).filter(|name| !name.is_empty())?;
        Some(format!("docker-credential-{name}"))
    }
}

/// Earlier clients and other programs write a registry's URL as the key.
fn is_key_of(key: &str, server: &str) -> bool {
    !key.is_empty() && server_name(Some(key)) == server
}

/// A registry's entries, the one with its very name first.
fn entries<'a>(auths: &'a Value, server: &str) -> impl Iterator<Item = &'a Value> {
    let alike =
        auths.as_object().into_iter().flatten().filter(move |(key, _)| is_key_of(key, server));
    auths.get(server).into_iter().chain(alike.map(|(_, entry)| entry))
}

fn find(auths: &Value, server: &str) -> Option<Value> {
    entries(auths, server).find_map(|entry| {
        // Go reads the keys in any case of letters.
        let text = |key: &str| {
            let (_, value) =
                entry.as_object()?.iter().find(|(own, _)| own.eq_ignore_ascii_case(key))?;
            value.as_str().filter(|text| !text.is_empty())
        };
        for kind in ["identitytoken", "registrytoken"] {
            if let Some(token) = text(kind) {
                return Some(json!({ kind: token, "serveraddress": server }));
            }
        }
        let pair = match text("auth") {
            // base64(1) breaks long lines.
            Some(auth) => {
                String::from_utf8(BASE64_STANDARD.decode(auth.replace(['\r', '\n'], "")).ok()?)
                    .ok()?
            }
            None => format!("{}:{}", text("username")?, text("password").unwrap_or_default()),
        };
        let (user, password) = pair.split_once(':')?;
        Some(json!({ "username": user, "password": password, "serveraddress": server }))
    })
}

fn in_variable(text: &str, server: &str) -> Option<Value> {
    let content = serde_json::from_str::<Value>(text);
    if content.is_err() && !text.trim().is_empty() {
        eprintln!("WARNING: {VARIABLE} is not valid JSON, and is ignored");
    }
    find(&content.ok()?["auths"], server)
}

/// The name of a registry in the file, from what the user typed.
pub(crate) fn server_name(server: Option<&str>) -> String {
    match server.unwrap_or_default().trim_end_matches('/') {
        "" | "docker.io" | "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB.to_owned(),
        text if text.ends_with("index.docker.io/v1") => DOCKER_HUB.to_owned(),
        text => {
            let host = text.split_once("://").map_or(text, |(_, rest)| rest);
            host.split('/').next().unwrap_or_default().to_owned()
        }
    }
}

/// The registry of an image's name.
fn server_of(image: &str) -> String {
    match image.split_once('/') {
        Some((host, _)) if is_registry(host) => server_name(Some(host)),
        _ => DOCKER_HUB.to_owned(),
    }
}

fn helper_get(helper: &str, server: &str) -> CliResult<Option<Value>> {
    // The helper fails if there are no credentials. Then the registry is asked without any.
    let Ok(answer) = run_helper(helper, "get", server) else { return Ok(None) };
    let answer: Value = serde_json::from_str(&answer)
        .map_err(|e| CliError::io(format!("{helper} returned invalid credentials"), e))?;
    let (user, secret) = (&answer["Username"], &answer["Secret"]);
    Ok(Some(match user.as_str() {
        Some(TOKEN_USER) => json!({ "identitytoken": secret, "serveraddress": server }),
        _ => json!({ "username": user, "password": secret, "serveraddress": server }),
    }))
}

fn run_helper(helper: &str, action: &str, input: &str) -> CliResult<String> {
    let failed = |e: io::Error| CliError::io(format!("{helper} {action}"), e);
    let mut command = Command::new(helper);
    let piped = command.arg(action).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = piped.spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes()).map_err(failed)?;
    }
    let output = child.wait_with_output().map_err(failed)?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(text),
        false => Err(failed(io::Error::other(text.trim().to_owned()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registries_have_the_names_that_docker_gives_them() {
        assert_eq!(server_of("busybox"), DOCKER_HUB);
        assert_eq!(server_of("me/web:1"), DOCKER_HUB);
        assert_eq!(server_of("localhost:5000/web"), "localhost:5000");
        assert_eq!(server_name(Some("https://r.example/v2/")), "r.example");
        assert_eq!(server_name(Some(DOCKER_HUB)), DOCKER_HUB);
        assert_eq!(server_name(None), DOCKER_HUB);
    }

    #[test]
    fn what_is_stored_is_found_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/config.json");
        let settings = Settings::read(Some(dir.path().join("new")));
        let mut credentials = Credentials::new(&settings);
        credentials.store("r.example", "me", "a:b").unwrap();
        assert_eq!(
            credentials.stored("r.example"),
            Some(json!({ "username": "me", "password": "a:b", "serveraddress": "r.example" }))
        );
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(credentials.erase("r.example").unwrap());
        assert!(!credentials.erase("r.example").unwrap());
        assert!(credentials.header_for("r.example/web").unwrap().is_none());
    }

    #[test]
    fn all_forms_that_docker_reads_are_found_for_their_registry_alone() {
        let wanted = json!({ "username": "me", "password": "pw", "serveraddress": "r.example" });
        for auths in [
            json!({ "https://r.example/v1/": { "auth": "bWU6cHc=" } }),
            json!({ "r.example": { "Username": "me", "password": "pw", "auth": "" } }),
            json!({ "http://r.example": { "auth": "eDp5" }, "r.example": { "auth": "bWU6\ncHc=" } }),
        ] {
            let (dir, text) = (tempfile::tempdir().unwrap(), json!({ "auths": auths }).to_string());
            std::fs::write(dir.path().join("config.json"), &text).unwrap();
            let mut credentials = Credentials::new(&Settings::read(Some(dir.path().to_owned())));
            assert_eq!(credentials.stored("r.example").as_ref(), Some(&wanted), "{text}");
            assert_eq!(in_variable(&text, "r.example").as_ref(), Some(&wanted), "{text}");
            assert_eq!(credentials.stored("r.example:5000"), None);
            assert!(credentials.erase("r.example").unwrap());
            assert_eq!(credentials.stored("r.example"), None);
        }
    }
}
