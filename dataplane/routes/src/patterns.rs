//! Regular expressions as Go writes them, and the templates `{name:regexp}` of Traefik 2.
use regex::{Regex, RegexBuilder};

/// Bytes of a compiled expression. A larger one is refused.
const MAX_COMPILED_BYTES: usize = 1 << 20;

/// Compiles an expression of Go's. [`Regex::as_str`] of the result is in the syntax of `regex`.
pub(crate) fn compile(go: &str) -> Result<Regex, String> {
    RegexBuilder::new(&translate(go)).size_limit(MAX_COMPILED_BYTES).build().map_err(|error| {
        // The lines before the last one draw the expression, which the user has not written so.
        let text = error.to_string();
        let cause = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("{go:?} is not a regular expression: {cause}")
    })
}

/// In Go, `\d`, `\w` and `\s` know only ASCII, classes neither nest nor have operators, and a brace
/// that counts nothing stands for itself.
fn translate(go: &str) -> String {
    let (mut rest, mut out) = (go, String::with_capacity(go.len()));
    // Within a class: whether a dash would make a range here.
    let mut class: Option<bool> = None;
    let mut ends_range = false;
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        let through = |end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
        let mut is_single = !std::mem::take(&mut ends_range);
        match (first, class) {
            ('\\', _) => {
                let second = rest[1..].chars().next().unwrap_or('\\');
                length = (1 + second.len_utf8()).min(rest.len());
                if let Some(named) = ascii_class(second) {
                    out.push_str(named);
                    is_single = false;
                } else if second == 'Q' {
                    length = through(r"\E");
                    out.push_str(&regex::escape(rest[2..length].trim_end_matches(r"\E")));
                } else if matches!(second, '<' | '>') {
                    out.push(second);
                } else {
                    if matches!(second, 'p' | 'P' | 'x') && rest[2..].starts_with('{') {
                        length = through("}");
                    }
                    out.push_str(&rest[..length]);
                }
            }
            ('[', None) => {
                length += usize::from(rest[length..].starts_with('^'));
                out.push_str(&rest[..length]);
                is_single = rest[length..].starts_with(']');
                if is_single {
                    out.push_str(r"\]");
                    length += 1;
                }
                class = Some(false);
            }
            ('[', Some(_)) if rest.starts_with("[:") && rest.contains(":]") => {
                length = through(":]");
                out.push_str(&rest[..length]);
                is_single = false;
            }
            (']', Some(_)) => {
                out.push(']');
                class = None;
            }
            ('-', Some(true)) if !rest.starts_with("-]") => {
                out.push('-');
                (is_single, ends_range) = (false, true);
            }
            ('[' | '&' | '~' | '-', Some(_)) => out.extend(['\\', first]),
            ('{', None) if !is_count(&rest[1..]) => out.push_str(r"\{"),
            _ => out.push(first),
        }
        class = class.map(|_| is_single);
        rest = &rest[length..];
    }
    out
}

fn ascii_class(letter: char) -> Option<&'static str> {
    Some(match letter {
        'd' => "[0-9]",
        'D' => "[^0-9]",
        'w' => "[0-9A-Za-z_]",
        'W' => "[^0-9A-Za-z_]",
        's' => r"[\t\n\f\r ]",
        'S' => r"[^\t\n\f\r ]",
        _ => return None,
    })
}

fn is_count(after_brace: &str) -> bool {
    after_brace.starts_with(|c: char| c.is_ascii_digit())
        && after_brace.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',').starts_with('}')
}

/// Whether the text has `{name}` or `{name:regexp}`, which no regular expression has by intent.
pub(crate) fn is_template(text: &str) -> bool {
    text.match_indices('{').any(|(at, _)| {
        let (before, after) = (&text[..at], &text[at + 1..]);
        let end = after.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_' || c == '-');
        after.starts_with(|c: char| c.is_alphabetic() || c == '_')
            && end.starts_with([':', '}'])
            && !["\\", r"\p", r"\P", r"\x"].iter().any(|escape| before.ends_with(escape))
    })
}

/// The expression of a template, without anchors. `usual` is that of a name without one.
pub(crate) fn from_template(template: &str, usual: &str) -> Result<String, String> {
    let unbalanced = || format!("the braces of {template:?} are not balanced");
    let (mut out, mut start, mut depth) = (String::new(), 0, 0_usize);
    for (at, brace) in template.match_indices(['{', '}']) {
        if brace == "{" {
            if depth == 0 {
                out.push_str(&regex::escape(&template[start..at]));
                start = at + 1;
            }
            depth += 1;
        } else {
            depth = depth.checked_sub(1).ok_or_else(unbalanced)?;
            if depth == 0 {
                let pattern = template[start..at].split_once(':').map_or(usual, |(_, own)| own);
                out.extend(["(?:", pattern, ")"]);
                start = at + 1;
            }
        }
    }
    if depth == 0 { Ok(out + &regex::escape(&template[start..])) } else { Err(unbalanced()) }
}
