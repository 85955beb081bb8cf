//! `context create|export|import|inspect|ls|rm|show|update|use`, on the store of docker's client.

mod archive;
#[cfg(test)]
mod tests;

use super::inspect;
use crate::{
    args::{Connection, ContextChange, ContextCommand, ContextCreate, FormatFlag},
    contexts::{self, CertificateFiles, Contexts, check_name, description, endpoint},
    endpoint::{Endpoint, context_name, default_host, flag_certificates},
    error::{CliError, CliResult},
    settings::{Settings, variable},
    table::Table,
    text::{at, ellipsis, sort_by_name},
    tls,
};
use archive::{pack, unpack};
use serde_json::{Value, json};
use shoal_common::parse_bool;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// Width of the error column.
const ERROR_WIDTH: usize = 45;

pub(crate) fn run(
    flags: &Connection,
    settings: Settings,
    command: ContextCommand,
) -> CliResult<()> {
    let mut store = Store { flags, contexts: Contexts::new(settings.dir()), settings };
    match command {
        ContextCommand::Create(create) => store.create(&create),
        ContextCommand::Export { name, file } => store.export(&name, file),
        ContextCommand::Import { name, file } => store.import(&name, &file),
        ContextCommand::Inspect { names, shown } => store.inspect(names, &shown),
        ContextCommand::Ls { format, quiet } => store.ls(format.as_deref(), quiet),
        ContextCommand::Rm { names, force } => store.rm(&names, force),
        ContextCommand::Show => {
            println!("{}", store.current());
            Ok(())
        }
        ContextCommand::Update(change) => store.update(&change),
        ContextCommand::Use { name } => store.use_context(&name),
    }
}

struct Store<'a> {
    flags: &'a Connection,
    settings: Settings,
    contexts: Contexts,
}

impl Store<'_> {
    fn current(&self) -> String {
        context_name(self.flags, &self.settings)
    }

    /// A context's description and certificates. The default one is made from flags and
    /// environment.
    fn read(&self, name: &str) -> CliResult<(Value, CertificateFiles)> {
        if name != contexts::DEFAULT {
            return Ok((self.contexts.get(name)?, self.contexts.certificates(name)?));
        }
        let (files, verify) =
            flag_certificates(self.flags, &self.settings)?.unwrap_or((BTreeMap::new(), true));
        let endpoint = json!({ "Host": default_host(self.flags), "SkipTLSVerify": !verify });
        Ok((description(name, "", endpoint), files))
    }

    fn check_new(&self, name: &str) -> CliResult<()> {
        check_name(name)?;
        match self.contexts.exists(name) {
            true => Err(CliError::usage(format!("context {name:?} already exists"))),
            false => Ok(()),
        }
    }

    fn create(&self, create: &ContextCreate) -> CliResult<()> {
        let ContextChange { name, description: text, docker } = &create.change;
        self.check_new(name)?;
        let (context, files) = match &create.from {
            Some(_) if !docker.is_empty() => {
                return Err(CliError::usage("cannot use --docker flag when --from is set"));
            }
            None if !docker.is_empty() => {
                let (endpoint, files) = self.endpoint(docker)?;
                (description(name, text, endpoint), files)
            }
            from => {
                let (mut context, files) = self.read(from.as_ref().unwrap_or(&self.current()))?;
                context["Name"] = name.as_str().into();
                describe(&mut context, text);
                (context, files)
            }
        };
        self.contexts.put(&context)?;
        self.contexts.put_certificates(name, &files)?;
        println!("{name}");
        eprintln!("Successfully created context {name:?}");
        Ok(())
    }

    fn update(&self, change: &ContextChange) -> CliResult<()> {
        let ContextChange { name, description: text, docker } = change;
        check_name(name)?;
        let mut context = self.contexts.get(name)?;
        describe(&mut context, text);
        if !docker.is_empty() {
            let (endpoint, files) = self.endpoint(docker)?;
            context["Endpoints"]["docker"] = endpoint;
            self.contexts.put_certificates(name, &files)?;
        }
        self.contexts.put(&context)?;
        println!("{name}");
        eprintln!("Successfully updated context {name:?}");
        Ok(())
    }

    /// The endpoint and the certificates that `--docker` describes.
    fn endpoint(&self, flags: &[String]) -> CliResult<(Value, CertificateFiles)> {
        let values = endpoint_values(flags).map_err(CliError::usage)?;
        if let Some(from) = values.get("from") {
            let (context, files) = self.read(from)?;
            return Ok((endpoint(&context)?.clone(), files));
        }
        let mut files = CertificateFiles::new();
        for (name, key) in tls::FILES.iter().zip(["ca", "cert", "key"]) {
            if let Some(path) = values.get(key) {
                let content =
                    fs::read(path).map_err(|e| CliError::io(format!("open {path}"), e))?;
                files.insert((*name).to_owned(), content);
            }
        }
        let skip = values.get("skip-tls-verify").map_or("false", String::as_str);
        let skip = parse_bool(skip).ok_or_else(|| {
            CliError::usage(format!("skip-tls-verify: parsing {skip:?}: invalid syntax"))
        })?;
        let host = values.get("host").cloned().unwrap_or_default();
        let certificates = || Ok((skip || !files.is_empty()).then(|| (files.clone(), !skip)));
        let host = match host.is_empty() {
            true => host,
            false => Endpoint::parse(host, certificates)?.host,
        };
        Ok((json!({ "Host": host, "SkipTLSVerify": skip }), files))
    }

    fn ls(&self, format: Option<&str>, quiet: bool) -> CliResult<()> {
        let current = self.current();
        let (mut default, _) = self.read(contexts::DEFAULT)?;
        describe(&mut default, "Current DOCKER_HOST based configuration");
        let mut all = self.contexts.list()?;
        all.push(default);
        if !all.iter().any(|context| at(context, "/Name") == current) {
            all.push(json!({ "Name": current }));
        }
        sort_by_name(&mut all, "/Name");
        if quiet {
            all.iter().for_each(|context| println!("{}", at(context, "/Name")));
            return Ok(());
        }
        let columns = [
            ("NAME", "Name"),
            ("DESCRIPTION", "Description"),
            ("DOCKER ENDPOINT", "DockerEndpoint"),
            ("ERROR", "Error"),
        ];
        let mut table = Table::of(&columns, &["Current"]).with_booleans(&["Current"]);
        let plain = format.is_none_or(|format| format == "table");
        for context in &all {
            let name = at(context, "/Name");
            let is_current = name == current;
            let error = match name == contexts::DEFAULT {
                true => None,
                // Why the current one cannot be used, if it is not in the store.
                false => self.contexts.get(name).and_then(|c| endpoint(&c).map(|_| ())).err(),
            };
            let error = error.map(|e| ellipsis(&e.to_string(), ERROR_WIDTH)).unwrap_or_default();
            table.row(vec![
                // Only the default table has the mark.
                format!("{name}{}", if plain && is_current { " *" } else { "" }),
                at(context, "/Metadata/Description").to_owned(),
                at(context, "/Endpoints/docker/Host").to_owned(),
                error,
                is_current.to_string(),
            ]);
        }
        table.print_as(format)?;
        warn_of_host(None);
        Ok(())
    }

    fn inspect(&self, names: Vec<String>, shown: &FormatFlag) -> CliResult<()> {
        let template = inspect::template(shown.format.as_deref())?;
        let names = if names.is_empty() { vec![self.current()] } else { names };
        let (mut found, mut failed) = (Vec::new(), None);
        for name in &names {
            match self.read(name) {
                Ok((mut context, files)) => {
                    let files: Vec<&String> = files.keys().collect();
                    let material =
                        if files.is_empty() { json!({}) } else { json!({ "docker": files }) };
                    let shown = |dir: PathBuf| match name == contexts::DEFAULT {
                        true => "<IN MEMORY>".to_owned(),
                        false => dir.display().to_string(),
                    };
                    context["TLSMaterial"] = material;
                    context["Storage"] = json!({
                        "MetadataPath": shown(self.contexts.description_dir(name)),
                        "TLSPath": shown(self.contexts.certificates_dir(name)),
                    });
                    found.push(context);
                }
                Err(e) => {
                    eprintln!("{e}");
                    failed = Some(CliError::Silent(e.code()));
                }
            }
        }
        inspect::print(&found, template.as_ref())?;
        failed.map_or(Ok(()), Err)
    }

    fn rm(&mut self, names: &[String], force: bool) -> CliResult<()> {
        let mut failed = None;
        for name in names {
            match self.remove(name, force) {
                Ok(()) => println!("{name}"),
                Err(e) => {
                    eprintln!("{e}");
                    failed = Some(CliError::Silent(e.code()));
                }
            }
        }
        failed.map_or(Ok(()), Err)
    }

    fn remove(&mut self, name: &str, force: bool) -> CliResult<()> {
        if name == contexts::DEFAULT {
            return Err(CliError::usage("context \"default\" cannot be removed"));
        }
        if name == self.current() {
            if !force {
                let text = format!("context {name:?} is in use, set -f flag to force remove");
                return Err(CliError::usage(text));
            }
            self.set_current(contexts::DEFAULT)?;
        }
        if !force && !self.contexts.exists(name) {
            return Err(CliError::usage(format!("context {name:?} does not exist")));
        }
        self.contexts.remove(name)
    }

    fn use_context(&mut self, name: &str) -> CliResult<()> {
        if name != contexts::DEFAULT {
            check_name(name)?;
            self.contexts.get(name)?;
        }
        self.set_current(name)?;
        println!("{name}");
        eprintln!("Current context is now {name:?}");
        if name != contexts::DEFAULT {
            warn_of_host(Some(name));
        }
        Ok(())
    }

    /// The default context has no name in the file, and a file that would not change is not
    /// written.
    fn set_current(&mut self, name: &str) -> CliResult<()> {
        let name = Some(name).filter(|name| *name != contexts::DEFAULT);
        if self.settings.text("currentContext") == name {
            return Ok(());
        }
        self.settings.change(|content| {
            if let Some(name) = name {
                content["currentContext"] = name.into();
            } else if let Some(content) = content.as_object_mut() {
                content.remove("currentContext");
            }
        })
    }

    fn export(&self, name: &str, file: Option<PathBuf>) -> CliResult<()> {
        let (context, files) = self.read(name)?;
        let failed = |e: io::Error| CliError::io("export a context", e);
        let archive = pack(&context, &files).map_err(failed)?;
        let file = file.unwrap_or_else(|| format!("{name}.dockercontext").into());
        if file == Path::new("-") {
            if io::stdout().is_terminal() {
                let text = "cowardly refusing to export to a terminal, specify a file path";
                return Err(CliError::usage(text));
            }
            return io::stdout().lock().write_all(&archive).map_err(failed);
        }
        let failed = |e: io::Error| CliError::io(format!("open {}", file.display()), e);
        // It may have a key, and it replaces no other file.
        let opened = File::options().write(true).create_new(true).mode(0o600).open(&file);
        opened.and_then(|mut file| file.write_all(&archive)).map_err(failed)?;
        eprintln!("Written file \"{}\"", file.display());
        Ok(())
    }

    fn import(&self, name: &str, file: &Path) -> CliResult<()> {
        self.check_new(name)?;
        let failed = |e: io::Error| CliError::io(format!("import {}", file.display()), e);
        let (mut context, files) = match file == Path::new("-") {
            true => unpack(io::stdin().lock()),
            false => File::open(file).and_then(unpack),
        }
        .map_err(failed)?;
        context["Name"] = name.into();
        self.contexts.put(&context)?;
        self.contexts.put_certificates(name, &files)?;
        println!("{name}");
        eprintln!("Successfully imported context {name:?}");
        Ok(())
    }
}

/// Sets a context's description, if there is a text.
fn describe(context: &mut Value, text: &str) {
    if !text.is_empty() {
        context["Metadata"]["Description"] = text.into();
    }
}

/// An address in the environment overrides the context in use.
fn warn_of_host(name: Option<&str>) {
    let named = ["SHOAL_HOST", "DOCKER_HOST"].into_iter().find(|host| variable(host).is_some());
    if let Some(host) = named {
        let context = name.map_or_else(|| "a context".to_owned(), |name| format!("{name:?}"));
        eprintln!(
            "Warning: {host} environment variable overrides the active context. To use {context}, \
             either set the global --context flag, or unset {host} environment variable."
        );
    }
}

/// The pairs of `--docker`.
fn endpoint_values(flags: &[String]) -> Result<BTreeMap<String, String>, String> {
    const KEYS: [&str; 6] = ["from", "host", "ca", "cert", "key", "skip-tls-verify"];
    let mut values = BTreeMap::new();
    for pair in flags.iter().flat_map(|flag| flag.split(',')) {
        let (key, value) =
            pair.split_once('=').ok_or_else(|| format!("{pair} must be formatted as key=value"))?;
        if !KEYS.contains(&key) {
            return Err(format!("unrecognized config key: {key}"));
        }
        values.insert(key.to_owned(), value.to_owned());
    }
    Ok(values)
}
