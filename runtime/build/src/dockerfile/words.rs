//! Words of a Dockerfile's instructions: quotes and variables. Pure.

use std::{collections::BTreeMap, iter::Peekable, str::Chars};

/// Maximum depth of variables in the defaults of variables.
const MAX_DEPTH: usize = 16;
/// Maximum length of a word with its variables replaced, bytes. Each `ARG` can double it.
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

/// Removes a word's quotes and replaces its variables.
pub(super) fn expand(word: &str, variables: &Variables, escape: char) -> Result<String, String> {
    Expansion { rest: word.chars().peekable(), variables, escape }.text(0)
}

struct Expansion<'a> {
    rest: Peekable<Chars<'a>>,
    variables: &'a Variables,
    escape: char,
}

impl Expansion<'_> {
    /// Reads to the end of the word, or inside a variable to its closing brace.
    fn text(&mut self, depth: usize) -> Result<String, String> {
        let (mut text, mut is_quoted) = (String::new(), false);
        while let Some(c) = self.rest.next() {
            match c {
                '}' if depth > 0 && !is_quoted => return Ok(text),
                '"' => is_quoted = !is_quoted,
                '\'' if !is_quoted => text.extend(self.rest.by_ref().take_while(|c| *c != '\'')),
                '$' => text += &self.variable(depth)?,
                c if c == self.escape => text.extend(self.rest.next()),
                c => text.push(c),
            }
            if text.len() > MAX_WORD {
                return Err(format!("a value is longer than {MAX_WORD} bytes"));
            }
        }
        if depth > 0 { Err("a variable lacks its '}'".to_owned()) } else { Ok(text) }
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
        let (modifier, other) = (self.rest.next(), self.text(depth + 1)?);
        match modifier {
            Some('-') => Ok(value.unwrap_or(other)),
            Some('+') => Ok(value.map(|_| other).unwrap_or_default()),
            Some('?') => value.ok_or(format!("{name} is not set: {other}")),
            _ => Err(format!("variable {name} has a modifier other than -, + and ?")),
        }
    }
}
