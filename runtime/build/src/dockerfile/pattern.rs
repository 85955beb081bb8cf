//! The patterns of `${V#a*}`, `${V%a*}` and `${V/a*/b}`, with `*` and `?`. Pure.

/// Maximum bytes of a value, and of a pattern or replacement. A replacement takes cubic time.
const MAX_VALUE: usize = 2048;
const MAX_PATTERN: usize = 256;

/// Removes a prefix (`#`) or a suffix (`%`), or replaces a match (`/`). A doubled operator takes the
/// longest prefix or suffix, or all matches.
pub(super) fn edit(
    value: &str,
    operator: char,
    is_doubled: bool,
    pattern: &str,
    replacement: &str,
) -> Result<String, String> {
    if value.len() > MAX_VALUE || pattern.len().max(replacement.len()) > MAX_PATTERN {
        return Err(format!(
            "a pattern may have {MAX_PATTERN} bytes, and its variable {MAX_VALUE}"
        ));
    }
    let mut text = Vec::from_iter(value.chars());
    let mut pattern = Vec::from_iter(pattern.chars());
    if operator == '/' {
        return Ok(replace(&text, &pattern, replacement, is_doubled));
    }
    if operator == '%' {
        text.reverse();
        pattern.reverse();
    }
    let lengths = prefixes(&text, &pattern);
    let length = if is_doubled { lengths.last() } else { lengths.first() };
    let rest = text[length.copied().unwrap_or(0)..].iter();
    Ok(if operator == '%' { rest.rev().collect() } else { rest.collect() })
}

fn replace(mut text: &[char], pattern: &[char], replacement: &str, is_repeated: bool) -> String {
    let mut result = String::new();
    while let [first, rest @ ..] = text {
        if let Some(length @ 1..) = prefixes(text, pattern).pop() {
            result += replacement;
            text = &text[length..];
            if !is_repeated {
                break;
            }
        } else {
            result.push(*first);
            text = rest;
        }
    }
    result.extend(text);
    result
}

/// The lengths of all prefixes that match, the shortest first.
fn prefixes(text: &[char], pattern: &[char]) -> Vec<usize> {
    let mut lengths = vec![0];
    for sign in pattern {
        let Some(shortest) = lengths.first().copied() else { break };
        if *sign == '*' {
            lengths = (shortest..=text.len()).collect();
        } else {
            lengths.retain(|at| text.get(*at).is_some_and(|c| *sign == '?' || c == sign));
            lengths.iter_mut().for_each(|length| *length += 1);
        }
    }
    lengths
}
