//! `build`: sends a directory to the daemon, which builds the image.
mod context;
mod ignore;
mod known;

use super::{
    messages::{self, Shown},
    upload,
};
use crate::{
    args::BuildImage,
    client::Client,
    credentials::Credentials,
    error::{CliError, CliResult},
    paths,
    text::{at, escape, fields},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use context::Context;
use hyper::header::HeaderName;
use known::Known;
use serde_json::json;
use shoal_stackfile::{Build, BuildContext, SecretSource};
use std::{
    collections::BTreeMap,
    env, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};
use zeroize::Zeroizing;

/// All secrets of a build together, bytes. They travel in a header.
const MAX_SECRETS: usize = 500 << 10;

/// Docker's daemon would ignore additional contexts, and pull images of their names. So it is told to
/// look for this Dockerfile, and fails.
const NEEDS_SHOAL: &str = "(additional build contexts need Shoal on the node)";

/// The contents of a build's secrets, by their ids.
pub(super) type Secrets = BTreeMap<String, Zeroizing<Vec<u8>>>;

pub(super) async fn run(client: &Client, args: BuildImage) -> CliResult<()> {
    let pair = |text: &String| match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (text.clone(), None),
    };
    let values = args.build_arg.iter().map(pair);
    let values =
        values.filter_map(|(name, it)| it.or_else(|| env::var(&name).ok()).map(|it| (name, it)));
    let flags = [("nocache", args.no_cache), ("pull", args.pull)].into_iter().filter(|it| it.1);
    let options =
        [("target", args.target), ("networkmode", args.network), ("platform", args.platform)];
    let parameters = (flags.map(|(name, _)| (name, "1".to_owned())))
        .chain(options.into_iter().filter_map(|(name, value)| Some((name, value?))))
        .chain(args.tag.into_iter().map(|tag| ("t", tag)))
        .chain(args.add_host.into_iter().map(|host| ("extrahosts", host)));
    let mut build = Build {
        context: args.context,
        args: values.collect(),
        labels: args
            .label
            .iter()
            .map(pair)
            .map(|(name, it)| (name, it.unwrap_or_default()))
            .collect(),
        parameters: parameters.collect(),
        ..Build::default()
    };
    for (name, value) in args.build_context.iter().map(pair) {
        let context = value.unwrap_or_default().parse::<BuildContext>();
        let context =
            context.map_err(|why| CliError::io(format!("--build-context {name}"), why))?;
        build.contexts.insert(name, context);
    }
    let unreadable = |error| CliError::io("read the Dockerfile", error);
    match args.file.as_deref() {
        Some("-") => build.inline = Some(io::read_to_string(io::stdin()).map_err(unreadable)?),
        file => build.dockerfile = file.map(paths::absolute).transpose().map_err(unreadable)?,
    }
    let secrets = args.secret.iter().map(|text| secret(text)).collect::<CliResult<_>>()?;
    let shown = if args.quiet { Shown::Nowhere } else { Shown::Output };
    let id = image(client, Path::new("."), &build, &secrets, shown).await?;
    if let Some(file) = &args.iidfile {
        fs::write(file, &id).map_err(|e| CliError::io(format!("write {}", file.display()), e))?;
    }
    if args.quiet {
        println!("{id}");
    }
    Ok(())
}

/// Reads `--secret` as buildx does: an id alone is a variable if that is set, and else a file.
fn secret(text: &str) -> CliResult<(String, Zeroizing<Vec<u8>>)> {
    let wrong = || CliError::usage("--secret takes id=NAME, and src=FILE or env=VARIABLE");
    let (mut id, mut source, mut is_variable) = (None, None, false);
    for field in fields(text).map_err(CliError::usage)? {
        let (key, value) = field.split_once('=').ok_or_else(wrong)?;
        match (key.to_ascii_lowercase().as_str(), value) {
            ("id", _) => id = Some(value.to_owned()),
            ("src" | "source", _) => source = Some(value.to_owned()),
            ("env", _) => (source, is_variable) = (Some(value.to_owned()), true),
            ("type", "file" | "env") => is_variable |= value == "env",
            _ => return Err(wrong()),
        }
    }
    let id = id.ok_or_else(wrong)?;
    let is_variable = is_variable || source.is_none() && env::var_os(&id).is_some();
    let source = source.unwrap_or_else(|| id.clone());
    let source =
        if is_variable { SecretSource::Variable(source) } else { SecretSource::File(source) };
    let content = super::stack::secret_content(".", &source, &|name| env::var(name).ok());
    Ok((id.clone(), content.map_err(|e| CliError::io(format!("secret {id}"), e))?))
}

/// Builds an image whose context is relative to `directory`, and returns its id.
pub(super) async fn image(
    client: &Client,
    directory: &Path,
    build: &Build,
    secrets: &Secrets,
    shown: Shown,
) -> CliResult<String> {
    let name = &build.context;
    if name == "-" || name.contains("://") || name.starts_with("git@") {
        return Err(CliError::usage(format!(
            "the context {name} is not a directory: fetch its files first"
        )));
    }
    let path = locate(directory, name);
    let context = Context::open(&path, build.dockerfile.as_deref(), build.inline.as_deref());
    let mut context = context.map_err(|error| CliError::io("unable to prepare context", error))?;
    let additional = add_contexts(&mut context, directory, build)?;
    let mut args = BTreeMap::from_iter(client.settings().proxies(client.host()));
    args.extend(build.args.clone());
    let mut own =
        vec![("buildargs", json!(args).to_string()), ("labels", json!(build.labels).to_string())];
    if build.contexts.is_empty() {
        own.push(("dockerfile", context.dockerfile.clone()));
    } else {
        own.push(("dockerfile", NEEDS_SHOAL.to_owned()));
        own.push(("shoal-dockerfile", context.dockerfile.clone()));
        own.push(("shoal-contexts", additional.clone()));
    }
    let query =
        own.iter().chain(&build.parameters).map(|(key, it)| format!("{key}={}", escape(it)));
    let path = format!("/build?{}", Vec::from_iter(query).join("&"));
    let mentioned =
        format!("{} {} {additional}", String::from_utf8_lossy(&context.text), json!(args));
    let logins = Credentials::new(client.settings()).header_for_build(&mentioned)?;
    let secrets = secrets_header(secrets)?;
    let headers = [("x-registry-config", &*logins), ("shoal-build-secrets", &**secrets)];
    let headers = headers.iter().filter(|it| !it.1.is_empty());
    let headers =
        Vec::from_iter(headers.map(|(name, value)| (HeaderName::from_static(name), *value)));
    let context = Arc::new(context);
    let send = async |known: Option<Known>| {
        let key = known.as_ref().map(|known| format!("&shoal-context={}", known.key));
        let (path, context) = (format!("{path}{}", key.unwrap_or_default()), Arc::clone(&context));
        upload::written(client, &path, &headers, move |out| context.pack(out, known)).await
    };
    let response = match send(Known::ask(client, context.key.clone()).await?).await {
        // The cache was trimmed after the daemon's answer, or is damaged.
        Err(CliError::Daemon { status: 410, .. }) => {
            send(Some(Known::nothing(context.key.clone()))).await?
        }
        response => response?,
    };
    let result = messages::show_with_result(response, shown).await?;
    let id = Some(at(&result, "/ID").to_owned()).filter(|id| !id.is_empty());
    id.ok_or_else(|| CliError::usage("the build finished without an image"))
}

fn locate(directory: &Path, name: &str) -> PathBuf {
    let home = name.strip_prefix("~/").zip(env::var_os("HOME"));
    home.map_or_else(|| directory.join(name), |(rest, home)| Path::new(&home).join(rest))
}

/// Adds the directories of the additional contexts, and returns the parameter that describes them all.
fn add_contexts(context: &mut Context, directory: &Path, build: &Build) -> CliResult<String> {
    let mut described = BTreeMap::new();
    for (name, one) in &build.contexts {
        let what = format!("build context {name}");
        let description = match one {
            BuildContext::Directory(path) => {
                let number = context.add_directory(&locate(directory, path));
                json!({ "Directory": number.map_err(|error| CliError::io(what, error))? })
            }
            BuildContext::Image(image) => json!({ "Image": image }),
            BuildContext::Service(_) => {
                return Err(CliError::io(what, "only a stack file can name a service"));
            }
        };
        described.insert(name, description);
    }
    Ok(json!(described).to_string())
}

fn secrets_header(secrets: &Secrets) -> CliResult<Zeroizing<String>> {
    if secrets.values().map(|content| content.len()).sum::<usize>() > MAX_SECRETS {
        return Err(CliError::usage(format!(
            "a build's secrets may have {MAX_SECRETS} bytes together"
        )));
    }
    let encoded =
        secrets.iter().map(|(id, it)| (id, Zeroizing::new(BASE64_STANDARD.encode(&**it))));
    let json = serde_json::to_vec(&BTreeMap::from_iter(encoded)).map(Zeroizing::new);
    let json = json.map_err(|error| CliError::io("cannot encode a request", error))?;
    Ok(Zeroizing::new(if secrets.is_empty() {
        String::new()
    } else {
        BASE64_STANDARD.encode(&*json)
    }))
}
