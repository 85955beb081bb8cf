//! Words of a Dockerfile's instructions: quotes and variables. Pure.

use super::pattern;
use std::{collections::BTreeMap, iter::Peekable, str::Chars};

/// Maximum depth of variables in the defaults of variables.
const MAX_DEPTH: usize = 16;
/// Bytes by which its variables may lengthen a word. Each `ARG` can double it.
const MAX_WORD: usize = 64 << 10;

pub(super) type Variables = BTreeMap<String, String>;

/// Splits a line at blanks outside quotes. The words keep their quotes.
pub(super) fn split(line: &str, escape: char) -> Vec<&str> {
    let (mut quote, mut is_escaped) = (None, false);
    let ends_word = |c: char| {
        match (std::mem::take(&mut is_escaped), quote) {
            (true, _) => {}
            (_, Some(open)) if c == open => quote = None,
            (_, None | Some('"')) if c == escape => is_escaped = true,
            (_, None) if c == '"' || c == '\'' => quote = Some(c),
            (_, None) => return c.is_whitespace(),
            (_, Some(_)) => {}
        }
        false
    };
    line.split(ends_word).filter(|word| !word.is_empty()).collect()
}

/// The words of a JSON list, or else of a line.
pub(super) fn list(text: &str, escape: char) -> Vec<String> {
    serde_json::from_str(text)
        .unwrap_or_else(|_| split(text, escape).into_iter().map(str::to_owned).collect())
}

/// Removes a word's quotes and replaces its variables.
pub(super) fn expand(word: &str, variables: &Variables, escape: char) -> Result<String, String> {
    Expansion::new(word, variables, escape).text(0, &[])
}

/// Replaces the variables of a here-document, in which quotes are ordinary characters.
pub(super) fn expand_document(text: &str, variables: &Variables) -> Result<String, String> {
    Expansion { has_quotes: false, ..Expansion::new(text, variables, '\\') }.text(0, &[])
}

/// Replaces only the variables with modifiers that Buildah lacks: all but `:-` and `:+`.
pub(super) fn resolve_modifiers(
    text: &str,
    variables: &Variables,
    escape: char,
) -> Result<String, String> {
    let mut expansion = Expansion::new(text, variables, escape);
    let mut result = String::new();
    let mut open = None;
    while let Some(c) = expansion.rest.next() {
        if c == '$' && open != Some('\'') && expansion.has_new_modifier() {
            let around = if open.is_some() { "\"" } else { "" };
            let value = expansion.variable(0)?;
            if is_plain(&value) {
                result += &value;
            } else {
                result.extend([around, &quote(&value)?, around]);
            }
            expansion.check_length(&result)?;
            continue;
        }
        result.push(c);
        match open {
            Some(sign) if c == sign => open = None,
            None | Some('"') if c == escape => result.extend(expansion.rest.next()),
            None if c == '"' || c == '\'' => open = Some(c),
            _ => {}
        }
    }
    Ok(result)
}

/// A word that Buildah reads as this value.
pub(crate) fn quote(value: &str) -> Result<String, String> {
    if value.contains('\n') {
        return Err("a value with a line break cannot be used here".to_owned());
    }
    Ok(if is_plain(value) {
        value.into()
    } else {
        format!("'{}'", value.replace('\'', r#"'"'"'"#))
    })
}

fn is_plain(value: &str) -> bool {
    !value.is_empty() && value.chars().all(|c| c.is_ascii_alphanumeric() || "_-+.:/@".contains(c))
}

pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(format!("{text:?} is neither true nor false")),
    }
}

struct Expansion<'a> {
    rest: Peekable<Chars<'a>>,
    variables: &'a Variables,
    escape: char,
    has_quotes: bool,
    /// Length of the text with its variables, bytes.
    written: usize,
}

impl<'a> Expansion<'a> {
    fn new(text: &'a str, variables: &'a Variables, escape: char) -> Expansion<'a> {
        let rest = text.chars().peekable();
        Expansion { rest, variables, escape, has_quotes: true, written: text.len() }
    }

    /// Reads to the end of the word, or up to one of `ends` outside quotes.
    fn text(&mut self, depth: usize, ends: &[char]) -> Result<String, String> {
        let mut text = String::new();
        let mut is_quoted = false;
        while let Some(c) = self.rest.next_if(|c| is_quoted || !ends.contains(c)) {
            match c {
                '"' if self.has_quotes => is_quoted = !is_quoted,
                '\'' if self.has_quotes && !is_quoted => {
                    text.extend(self.rest.by_ref().take_while(|c| *c != '\''));
                }
                '$' => text += &self.variable(depth)?,
                c if c == self.escape && is_quoted => {
                    text.push(self.rest.next_if(|next| ['"', '$', c].contains(next)).unwrap_or(c));
                }
                c if c == self.escape => text.extend(self.rest.next()),
                c => text.push(c),
            }
            self.check_length(&text)?;
        }
        Ok(text)
    }

    fn check_length(&self, text: &str) -> Result<(), String> {
        if text.len() > self.written + MAX_WORD {
            return Err(format!("a value is longer than {MAX_WORD} bytes"));
        }
        Ok(())
    }

    /// Looks at the text after a `$`.
    fn has_new_modifier(&self) -> bool {
        let mut ahead = self.rest.clone();
        if ahead.next() != Some('{') {
            return false;
        }
        match ahead.find(|c| !c.is_alphanumeric() && *c != '_') {
            Some(':') => ahead.next() == Some('?'),
            other => other.is_some_and(|c| "#%/-+?".contains(c)),
        }
    }

    fn variable(&mut self, depth: usize) -> Result<String, String> {
        let has_braces = self.rest.next_if_eq(&'{').is_some();
        let letters =
            std::iter::from_fn(|| self.rest.next_if(|c| c.is_alphanumeric() || *c == '_'));
        let name: String = letters.collect();
        let value = self.variables.get(&name).cloned();
        if !has_braces && name.is_empty() {
            return Ok("$".to_owned());
        }
        if !has_braces || self.rest.next_if_eq(&'}').is_some() {
            return Ok(value.unwrap_or_default());
        }
        if depth == MAX_DEPTH {
            return Err(format!("variables are nested more than {MAX_DEPTH} deep"));
        }
        let empty_is_unset = self.rest.next_if_eq(&':').is_some();
        let value = value.filter(|value| !empty_is_unset || !value.is_empty());
        let modifier = self.rest.next();
        let is_doubled =
            self.rest.next_if(|c| Some(*c) == modifier && "#%/".contains(*c)).is_some();
        let other =
            self.text(depth + 1, if modifier == Some('/') { &['/', '}'] } else { &['}'] })?;
        self.rest.next_if_eq(&'/');
        let replacement = self.text(depth + 1, &['}'])?;
        self.rest.next().ok_or("a variable is missing its '}'")?;
        match modifier {
            Some(sign @ ('#' | '%' | '/')) if !empty_is_unset => {
                pattern::edit(&value.unwrap_or_default(), sign, is_doubled, &other, &replacement)
            }
            Some('-') => Ok(value.unwrap_or(other)),
            Some('+') => Ok(value.map(|_| other).unwrap_or_default()),
            Some('?') => value.ok_or(format!("{name} is not set: {other}")),
            _ => Err(format!("variable {name} has a modifier other than -, +, ?, #, % and /")),
        }
    }
}
