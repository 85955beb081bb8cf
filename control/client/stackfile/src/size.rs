//! Limits on the size of a project. Aliases, variables, `extends` and `env_file` repeat text, so
//! small files can describe a huge stack.

use super::{ReadFile, StackError, Variable};
use serde_json::Value;
use std::{
    cell::Cell,
    io::{self, ErrorKind, Read},
};

/// Bytes of a stack file, and of each file that it names.
const MAX_FILE_BYTES: usize = 8 << 20;
/// Bytes of a project with all repetitions. The YAML parser has the same limit for one file.
pub(super) const MAX_EXPANDED_BYTES: usize = 64 << 20;

/// Reads a stack file or a file that it names, and stops at the size limit. Devices and pipes have
/// no size that could be checked first.
pub fn read_limited(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE_BYTES {
        let text = format!("the file is larger than the limit of {} MiB", MAX_FILE_BYTES >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

/// Counts the bytes that one pass over a project produces.
#[derive(Default)]
pub(super) struct Budget(Cell<usize>);

impl Budget {
    pub(super) fn check(&self) -> Result<(), StackError> {
        if self.0.get() > MAX_EXPANDED_BYTES { Err(StackError::TooLarge) } else { Ok(()) }
    }

    pub(super) fn spend(&self, bytes: usize) -> Result<(), StackError> {
        self.0.set(self.0.get().saturating_add(bytes));
        self.check()
    }

    pub(super) fn file(&self, files: ReadFile<'_>, path: &str) -> io::Result<Vec<u8>> {
        let content = files(path)?;
        self.spend(content.len()).map_err(io::Error::other)?;
        Ok(content)
    }

    /// Over the limit all variables are unset, so call [`Self::check`] before you use any result.
    pub(super) fn variable(&self, variable: Variable<'_>, name: &str) -> Option<String> {
        self.check().ok()?;
        let value = variable(name)?;
        self.spend(value.len()).ok()?;
        Some(value)
    }
}

/// Roughly the memory that a value takes.
pub(super) fn weight(value: &Value) -> usize {
    let content = match value {
        Value::String(text) => text.len(),
        Value::Array(entries) => entries.iter().map(weight).sum(),
        Value::Object(fields) => fields.iter().map(|(key, field)| key.len() + weight(field)).sum(),
        _ => 0,
    };
    size_of::<Value>() + content
}
