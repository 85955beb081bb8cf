//! A service's variables and labels, with those of its `env_file` and `label_file`.

use super::{
    decode, dotenv,
    service::Context,
    values::{check_keys, flag, map, pairs, scalar, texts},
};
use crate::forms::lines_of;
use serde_json::{Map, Value};
use std::{collections::BTreeMap, io::ErrorKind};

type Variables = BTreeMap<String, Option<String>>;

impl Context<'_> {
    /// Variables of the files first, as those of the definition replace them. A variable without a
    /// value has that of this program's environment. If there is none, its name alone removes it from
    /// the image's environment.
    pub(super) fn environment(
        &self,
        service: &Value,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<String>, String> {
        let mut all = Variables::new();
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
            all.extend(self.env_file(entry, &file, &text, &all, warnings)?);
        }
        all.extend(pairs(&service["environment"])?);
        let set = all.into_iter().map(|(name, given)| {
            let value = match given {
                // Docker's client fills an empty value, too, but knows no `.env`.
                Some(value) if value.is_empty() => (self.explicit)(&name).or(Some(value)),
                given => given.or_else(|| (self.variable)(&name)),
            };
            match value {
                Some(value) => format!("{name}={value}"),
                None => name,
            }
        });
        Ok(set.collect())
    }

    /// Docker's client takes values to the letter, and Compose reads quotes and variables in them.
    /// What Docker's client can read keeps that meaning, since passwords in use depend on it.
    fn env_file(
        &self,
        entry: &Value,
        file: &str,
        text: &str,
        earlier: &Variables,
        warnings: &mut Vec<String>,
    ) -> Result<Variables, String> {
        let raw = lines_of(text, file).map_err(String::from).and_then(|lines| pairs(&lines.into()));
        let mut values = BTreeMap::new();
        let outer =
            |name: &str| earlier.get(name).cloned().flatten().or_else(|| (self.variable)(name));
        let read = dotenv::read(text, &outer, &mut values).map_err(|e| format!("{file}: {e}"));
        match (scalar(&entry["format"])?.as_str(), raw.map(Variables::from_iter)) {
            ("raw", raw) => raw,
            ("", Ok(raw)) if !entry.is_object() => {
                values.retain(|name, value| {
                    raw.get(name).is_none_or(|r| r.as_ref().is_some_and(|r| r != value))
                });
                if !values.is_empty() {
                    warnings.push(format!(
                        "{file}: quotes, $ and # stay in the values of {}, as with `docker stack \
                         deploy`. To read it as Compose does, write `env_file: [{{path: {file}}}]`",
                        Vec::from_iter(values.into_keys()).join(", ")
                    ));
                }
                Ok(raw)
            }
            ("", _) => {
                if !read?.is_empty() {
                    warnings.push(format!("{file}: {}", dotenv::UNSET));
                }
                Ok(values.into_iter().map(|(name, value)| (name, Some(value))).collect())
            }
            (other, _) => Err(format!("env_file: unknown format {other:?}: there is only raw")),
        }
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
