//! Tells which service a line of a node's page is about. Pure.
//!
//! This works on the text, because the page includes the output of the proxy processes, which may
//! still be of the previous version.

const SERVICE_NAME: &str = "service_name";
/// In metrics that start like this, `service` is a route's target, and the proxy adds the name itself.
const OF_ROUTES: [&str; 2] = ["shoal_http_request", "shoal_http_retries"];

/// Adds the label `service_name` to every sample that is about a service.
pub fn with_service_names(page: &str) -> String {
    let mut named = String::with_capacity(page.len());
    for line in page.split_inclusive('\n') {
        match missing_name(line).zip(line.rsplit_once('}')) {
            Some((name, (series, value))) => {
                named.extend([series, ",", SERVICE_NAME, "=\"", name, "\"}", value]);
            }
            None => named.push_str(line),
        }
    }
    named
}

/// Keeps the comments, and the samples of the services that `is_visible` accepts.
pub(crate) fn of_services(page: &str, is_visible: impl Fn(&str) -> bool) -> String {
    let is_kept =
        |line: &&str| line.starts_with('#') || label(line, SERVICE_NAME).is_some_and(&is_visible);
    page.split_inclusive('\n').filter(is_kept).collect()
}

fn missing_name(line: &str) -> Option<&str> {
    let is_of_route = OF_ROUTES.iter().any(|start| line.starts_with(start));
    if line.starts_with('#') || is_of_route || label(line, SERVICE_NAME).is_some() {
        return None;
    }
    label(line, "service").or_else(|| label(line, "caller"))
}

/// A label's value, with its escapes.
fn label<'a>(line: &'a str, wanted: &str) -> Option<&'a str> {
    let mut rest = line.split_once('{')?.1;
    loop {
        let (name, quoted) = rest.split_once('=')?;
        let text = quoted.strip_prefix('"')?;
        let mut is_escaped = false;
        let end = text.bytes().position(|byte| {
            let is_end = byte == b'"' && !is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            is_end
        })?;
        if name == wanted {
            return Some(&text[..end]);
        }
        rest = text[end..].strip_prefix("\",")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_named_after_its_service_or_else_its_caller() {
        for labels in [r#"caller="a",service="web""#, r#"b="}\\",caller="web""#] {
            let named = with_service_names(&format!("m{{{labels}}} 1\n"));
            assert_eq!(named, format!("m{{{labels},service_name=\"web\"}} 1\n"));
        }
    }

    #[test]
    fn other_lines_stay_as_they_are() {
        let page = r#"# HELP m Like n{service="a"}.
m 1
m{service="a",service_name="b"} 1
shoal_http_requests_total{service="external@file"} 1
"#;
        assert_eq!(with_service_names(page), page);
    }

    #[test]
    fn only_the_label_itself_makes_a_sample_visible() {
        let own = "# TYPE m gauge\nm{a=\"b\",service_name=\"web\"} 1\n";
        let others = r#"m 2
m{service="web"} 3
m{router="\",service_name=\"web",service_name="db"} 4
"#;
        assert_eq!(of_services(&format!("{own}{others}"), |name| name == "web"), own);
    }
}
