//! Makes one file of several: those that are given, and those of `include` and `extends`.

use super::{
    DEFINITIONS, ReadFile, StackError, Variable,
    bind_sources::WAS_RELATIVE,
    decode, dotenv,
    interpolate::{self, Unset},
    merge,
    size::{Budget, weight},
    values::{check_keys, entries, scalar, texts},
    yaml::{self, Document},
};
use serde_json::{Value, json};
use shoal_common::clean_path;
use std::{collections::BTreeMap, io::ErrorKind, rc::Rc};

/// Files that one stack may read for `include` and `extends`.
const MAX_FILES: usize = 1_000;
/// Steps of `include`, or of `extends`, that may follow each other.
pub(super) const MAX_DEPTH: usize = 50;

/// A file that was read.
pub struct Source {
    /// Absolute.
    pub path: String,
    /// Its content, [decoded](decode).
    pub text: String,
}

/// The merged file, with the values of its variables. Its paths are relative to `directory`.
pub fn load(
    sources: &[Source],
    directory: &str,
    files: ReadFile<'_>,
    variable: Variable<'_>,
    unset: &mut Unset,
) -> Result<Value, StackError> {
    let budget = Budget::default();
    let mut loader = Loader { files, unset, budget: &budget, read: 0, including: Vec::new() };
    let file = loader.project(sources, directory, variable);
    budget.check().and(file)
}

/// What Compose would call the project: the last `name` of its files, or else its directory.
pub fn project_name(
    sources: &[Source],
    directory: &str,
    variable: Variable<'_>,
) -> Result<String, StackError> {
    let mut documents = Vec::new();
    for source in sources.iter().filter(|source| has_name_key(&source.text)) {
        let in_file = |reason| StackError::File { path: source.path.clone(), reason };
        documents.extend(yaml::parse(&source.text).map_err(in_file)?);
    }
    let given = documents.iter().rev().find_map(|document| {
        let name = interpolate::text(document.value["name"].as_str()?, variable, &mut Unset::new());
        name.ok().filter(|name| !name.is_empty())
    });
    let name = given.as_deref().or(directory.rsplit('/').next()).unwrap_or_default().to_lowercase();
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c), "");
    Ok(name.trim_start_matches(['-', '_']).to_owned())
}

/// Whether a file may have the key `name`. Most have none, and need not be parsed twice.
fn has_name_key(text: &str) -> bool {
    let is_in_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    text.match_indices("name").any(|(start, _)| !text[..start].ends_with(is_in_word))
}

/// A merged file as YAML that gives the same stack in any directory.
pub fn print(mut file: Value, directory: &str) -> Result<String, StackError> {
    make_absolute(&mut file, directory);
    for (_, service) in definitions(&mut file, "services") {
        for mount in service.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten()
        {
            let source = if mount.is_object() { mount.get_mut("source") } else { Some(mount) };
            if let Some(Value::String(text)) = source
                && let Some(rest) = text.strip_prefix(WAS_RELATIVE)
            {
                *text = format!("/{rest}");
            }
        }
    }
    interpolate::escape(&mut file);
    serde_saphyr::to_string(&file).map_err(|e| StackError::Print(e.to_string()))
}

struct Loader<'a> {
    files: ReadFile<'a>,
    unset: &'a mut Unset,
    budget: &'a Budget,
    read: usize,
    /// The files whose `include` is being followed.
    including: Vec<String>,
}

/// The files in which one file's `extends` have looked, each with the directory of its paths.
type Bases = BTreeMap<String, Rc<(Document, String)>>;

impl Loader<'_> {
    fn project(
        &mut self,
        sources: &[Source],
        directory: &str,
        variable: Variable<'_>,
    ) -> Result<Value, StackError> {
        let mut merged = json!({});
        for source in sources {
            enter("include", &mut self.including, source.path.clone())?;
            let in_file = |reason| StackError::File { path: source.path.clone(), reason };
            for document in self.documents(&source.text, variable).map_err(in_file)? {
                let whole = self.whole(source, document, directory, variable);
                merge::file(&mut merged, whole.map_err(in_file)?);
            }
            self.including.pop();
        }
        Ok(merged)
    }

    fn documents(&mut self, text: &str, variable: Variable<'_>) -> Result<Vec<Document>, String> {
        let budget = self.budget;
        let documents = yaml::parse(text)?;
        let bytes = documents.iter().map(|document| weight(&document.value)).sum();
        budget.spend(bytes).map_err(|error| error.to_string())?;
        let variable = |name: &str| budget.variable(variable, name);
        documents.into_iter().map(|document| with_values(document, &variable, self.unset)).collect()
    }

    /// One document, with all that it extends and includes.
    fn whole(
        &mut self,
        source: &Source,
        mut whole: Document,
        directory: &str,
        variable: Variable<'_>,
    ) -> Result<Document, String> {
        let own = Rc::new((whole.clone(), directory.to_owned()));
        let mut bases = Bases::from([(source.path.clone(), own.clone())]);
        for (name, service) in definitions(&mut whole.value, "services") {
            let extended = self.service(&source.path, name, &mut bases, &mut Vec::new(), variable);
            *service = extended.map_err(|e| format!("services.{name}: {e}"))?;
        }
        for entry in entries(&own.0.value, "include")? {
            let mut included = self.include(entry, directory, variable)?;
            for part in DEFINITIONS {
                for (name, theirs) in definitions(&mut included, part) {
                    if whole.value[part].get(name).is_some_and(|ours| ours != theirs) {
                        return Err(format!("{part}.{name} conflicts with an included one"));
                    }
                    whole.value[part][name] = theirs.take();
                }
            }
        }
        if let Some(parts) = whole.value.as_object_mut() {
            parts.retain(|part, _| DEFINITIONS.contains(&part.as_str()));
        }
        Ok(whole)
    }

    /// A service of the file at `path`, laid over the one that it extends.
    fn service(
        &mut self,
        path: &str,
        name: &str,
        bases: &mut Bases,
        chain: &mut Vec<String>,
        variable: Variable<'_>,
    ) -> Result<Value, String> {
        enter("extends", chain, format!("{name} in {path}")).map_err(|e| e.to_string())?;
        if !bases.contains_key(path) {
            let text = self.source(path)?.text;
            let mut file = Document { value: json!({}), replaced: Vec::new() };
            for later in self.documents(&text, variable).map_err(|e| format!("{path}: {e}"))? {
                file.replaced.extend(later.replaced.clone());
                merge::file(&mut file.value, later);
            }
            make_absolute(&mut file.value, &parent(path));
            bases.insert(path.to_owned(), Rc::new((file, parent(path))));
        }
        let (file, directory) = &*bases[path].clone();
        let service = file.value["services"].get(name).cloned();
        let mut service =
            service.ok_or_else(|| format!("extends: {path} has no service {name}"))?;
        let (path, other) = match service.as_object_mut().and_then(|keys| keys.remove("extends")) {
            None | Some(Value::Null) => return Ok(service),
            Some(Value::String(other)) => (path.to_owned(), other),
            Some(extends) => {
                check_keys("extends", &extends, &["file", "service"])?;
                let named = extends["file"].as_str().map(|file| absolute(directory, file));
                (named.unwrap_or(path.to_owned()), scalar(&extends["service"])?)
            }
        };
        let mut base = self.service(&path, &other, bases, chain, variable)?;
        self.budget.spend(weight(&base)).map_err(|error| error.to_string())?;
        let own = ["services", name].map(str::to_owned);
        for key in file.replaced.iter().filter_map(|path| path.strip_prefix(&own)) {
            merge::drop_key(&mut base, key);
        }
        merge::definition(&mut base, service);
        Ok(base)
    }

    /// An included project. It has a directory and an `.env` of its own.
    fn include(
        &mut self,
        entry: &Value,
        directory: &str,
        outer: Variable<'_>,
    ) -> Result<Value, String> {
        let entry = if entry.is_string() { &json!({ "path": entry }) } else { entry };
        check_keys("include", entry, &["path", "project_directory", "env_file"])?;
        let mut read = |key: &str| -> Result<Vec<Source>, String> {
            texts(&entry[key])?.iter().map(|path| self.source(&absolute(directory, path))).collect()
        };
        let (sources, mut env_files) = (read("path")?, read("env_file")?);
        let first = sources.first().ok_or("include: an entry has no path")?;
        let given = entry["project_directory"].as_str().map(|given| absolute(directory, given));
        let directory = given.unwrap_or_else(|| parent(&first.path));
        let usual = absolute(&directory, ".env");
        let is_absent = |path| {
            (self.files)(path)
                .is_err_and(|e| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory))
        };
        if env_files.is_empty() && !is_absent(&usual) {
            env_files.push(self.source(&usual)?);
        }
        let mut own = BTreeMap::new();
        for Source { path, text } in env_files {
            dotenv::read(&text, outer, &mut own).map_err(|e| format!("{path}: {e}"))?;
        }
        let variable = |name: &str| outer(name).or_else(|| own.get(name).cloned());
        let mut project =
            self.project(&sources, &directory, &variable).map_err(|e| e.to_string())?;
        make_absolute(&mut project, &directory);
        Ok(project)
    }

    fn source(&mut self, path: &str) -> Result<Source, String> {
        self.read += 1;
        if self.read > MAX_FILES {
            return Err(format!("include and extends read more than {MAX_FILES} files"));
        }
        let text = self
            .budget
            .file(self.files, path)
            .and_then(decode)
            .map_err(|e| format!("{path}: {e}"))?;
        Ok(Source { path: path.to_owned(), text })
    }
}

/// Adds a step to a chain, unless that closes a circle.
fn enter(key: &'static str, chain: &mut Vec<String>, step: String) -> Result<(), StackError> {
    if let Some(first) = chain.iter().position(|earlier| *earlier == step) {
        return Err(StackError::Circle { key, steps: [&chain[first..], &[step]].concat() });
    }
    if chain.len() > MAX_DEPTH {
        return Err(StackError::TooDeep(key));
    }
    chain.push(step);
    Ok(())
}

fn with_values(
    mut file: Document,
    variable: Variable<'_>,
    unset: &mut Unset,
) -> Result<Document, String> {
    let known = [&DEFINITIONS[..], &["version", "name", "include", "models"]].concat();
    check_keys("the stack file", &file.value, &known)?;
    // In other parts, such as `x-script`, a dollar sign is one.
    for part in DEFINITIONS.into_iter().chain(["include"]) {
        let Some(content) = file.value.get_mut(part) else { continue };
        match content {
            Value::Array(entries) if entries.is_empty() => *content = Value::Null,
            Value::Null | Value::Object(_) => {}
            _ if part == "include" => {}
            _ => return Err(format!("{part} must be a mapping")),
        }
        interpolate::all(content, variable, unset).map_err(|e| format!("{part}{e}"))?;
    }
    Ok(file)
}

fn definitions<'a>(
    file: &'a mut Value,
    part: &str,
) -> impl Iterator<Item = (&'a String, &'a mut Value)> + use<'a> {
    file.get_mut(part).and_then(Value::as_object_mut).into_iter().flatten()
}

/// Makes the paths of a file independent of its directory.
fn make_absolute(file: &mut Value, directory: &str) {
    let resolve = |value: Option<&mut Value>| {
        if let Some(Value::String(path)) = value {
            *path = absolute(directory, path);
        }
    };
    for part in ["configs", "secrets"] {
        definitions(file, part).for_each(|(_, one)| resolve(one.get_mut("file")));
    }
    for (_, service) in definitions(file, "services") {
        match service.get_mut("build") {
            Some(Value::Object(build)) => {
                if let Some(contexts) = build.get_mut("additional_contexts") {
                    crate::build_contexts::map_directories(contexts, |it| absolute(directory, it));
                }
                resolve_context(build.entry("context").or_insert(".".into()), directory)
            }
            Some(context) => resolve_context(context, directory),
            None => {}
        }
        for key in ["env_file", "label_file"] {
            match service.get_mut(key) {
                Some(Value::Array(all)) => all.iter_mut().for_each(|one| {
                    resolve(if one.is_object() { one.get_mut("path") } else { Some(one) });
                }),
                one => resolve(one),
            }
        }
        for mount in service.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten()
        {
            let short = mount.as_str().filter(|text| text.starts_with('.'));
            if let Some((source, rest)) = short.and_then(|text| text.split_once(':')) {
                *mount = format!("{}:{rest}", project_path(directory, source)).into();
            } else if mount["type"] == "bind"
                && let Some(Value::String(source)) = mount.get_mut("source")
            {
                *source = project_path(directory, source);
            }
        }
    }
}

/// The context of a build may be a URL.
fn resolve_context(context: &mut Value, directory: &str) {
    if let Some(path) = context.as_str().filter(|it| !it.contains("://") && !it.starts_with("git@"))
    {
        *context = absolute(directory, path).into();
    }
}

/// The source of a bind mount as an absolute path, which still shows whether it was relative.
fn project_path(directory: &str, path: &str) -> String {
    let whole = absolute(directory, path);
    if whole == path { whole } else { whole.replacen('/', WAS_RELATIVE, 1) }
}

fn absolute(directory: &str, path: &str) -> String {
    match path.is_empty() || path.starts_with(['/', '~']) {
        true => path.to_owned(),
        false => clean_path(&format!("{directory}/{path}")),
    }
}

fn parent(path: &str) -> String {
    absolute(path, "..")
}

#[cfg(test)]
mod tests;
