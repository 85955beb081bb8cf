//! A service's variables and labels, with those of its `env_file` and `label_file`.

use super::{
    Readings, braces, decode, dotenv,
    readings::Entries,
    service::Context,
    values::{check_keys, flag, map, pairs, scalar, texts},
};
use crate::forms::lines_of;
use serde_json::{Map, Value};
use std::{collections::BTreeMap, io::ErrorKind};

type Variables = BTreeMap<String, Option<String>>;

/// The variables of a service's files so far.
#[derive(Default)]
struct OfFiles {
    /// As Docker's client reads them, where it can.
    literal: Variables,
    compose: Variables,
    uses_unset: bool,
}

impl Context<'_> {
    /// Variables of the files first, as those of the definition replace them. A variable without a
    /// value has that of this program's environment. If there is none, its name alone removes it from
    /// the image's environment.
    pub(super) fn environment(
        &self,
        service: &Value,
        warnings: &mut Vec<String>,
    ) -> Result<Readings, String> {
        let mut all = OfFiles::default();
        let given = service.get("env_file").filter(|given| !given.is_null());
        let listed = given.and_then(Value::as_array).map(|all| all.iter().collect());
        for entry in listed.unwrap_or(Vec::from_iter(given)) {
            if entry.is_object() {
                check_keys("env_file", entry, &["path", "required", "format"])?;
            }
            let file = scalar(entry.get("path").unwrap_or(entry))?;
            let is_optional = flag(&entry["required"]) == Ok(false);
            let content = match (self.files)(&file) {
                Err(error) if is_optional && error.kind() == ErrorKind::NotFound => continue,
                content => content.map_err(|e| format!("{file}: {e}"))?,
            };
            let text = dotenv::decode(&content).map_err(|e| format!("{file}: {e}"))?;
            self.env_file(entry, &file, &text, &mut all, warnings)?;
        }
        let own = self.filled(Variables::from_iter(pairs(&service["environment"])?));
        let labels = pairs(&service["deploy"]["labels"])?.into_iter();
        let labels = labels.map(|(name, value)| (name, value.unwrap_or_default())).collect();
        let entries = |mut variables: Variables| -> Entries {
            variables.extend(own.clone());
            let entries = variables.into_iter().map(|(name, given)| {
                let entry = match given.or_else(|| (self.variable)(&name)) {
                    Some(value) => format!("{name}={}", braces::protect(value, &labels)),
                    None => name.clone(),
                };
                (name, entry)
            });
            entries.collect()
        };
        Ok(Readings {
            literal: entries(self.filled(all.literal)),
            compose: entries(all.compose),
            uses_unset: all.uses_unset,
        })
    }

    /// Docker's client fills an empty value, too, but knows no `.env`.
    fn filled(&self, mut variables: Variables) -> Variables {
        for (name, value) in variables.iter_mut().filter(|(_, it)| it.as_deref() == Some("")) {
            *value = (self.explicit)(name).or(value.take());
        }
        variables
    }

    /// Docker's client takes values literally, and Compose reads quotes and variables in them. A
    /// file that only one of them can read has that meaning in both readings.
    fn env_file(
        &self,
        entry: &Value,
        file: &str,
        text: &str,
        all: &mut OfFiles,
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        let raw = lines_of(text, file).map_err(String::from).and_then(|lines| pairs(&lines.into()));
        let parse_into = |variables: &mut Variables| {
            let mut values = BTreeMap::new();
            let outer = |name: &str| {
                variables.get(name).cloned().flatten().or_else(|| (self.variable)(name))
            };
            let unset =
                dotenv::read(text, &outer, &mut values).map_err(|e| format!("{file}: {e}"))?;
            variables.extend(values.into_iter().map(|(name, value)| (name, Some(value))));
            Ok::<_, String>(unset)
        };
        match (scalar(&entry["format"])?.as_str(), raw) {
            ("raw", raw) => {
                all.compose.extend(raw.clone()?);
                all.literal.extend(raw?);
            }
            ("", Ok(raw)) if !entry.is_object() => {
                match parse_into(&mut all.compose) {
                    Ok(unset) => all.uses_unset |= !unset.is_empty(),
                    Err(why) => {
                        warnings
                            .push(format!("{why}, so all values of the file are taken literally"));
                        all.compose.extend(raw.clone());
                    }
                }
                all.literal.extend(raw);
            }
            ("", _) => {
                parse_into(&mut all.literal)?;
                if !parse_into(&mut all.compose)?.is_empty() {
                    warnings.push(format!("{file}: {}", dotenv::UNSET));
                }
            }
            (other, _) => {
                return Err(format!("env_file: unknown format {other:?}: there is only raw"));
            }
        }
        Ok(())
    }

    /// The labels of its containers.
    pub(super) fn labels(&self, service: &Value) -> Result<Map<String, Value>, String> {
        let mut all = BTreeMap::new();
        for file in texts(&service["label_file"])? {
            let text = (self.files)(&file).and_then(decode).map_err(|e| format!("{file}: {e}"))?;
            dotenv::read(&text, self.variable, &mut all).map_err(|e| format!("{file}: {e}"))?;
        }
        let own = map(&service["labels"]).map_err(|e| format!("labels: {e}"))?;
        Ok(all.into_iter().map(|(name, value)| (name, value.into())).chain(own).collect())
    }
}
