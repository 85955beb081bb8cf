//! The middleware `headers`, whose keys for security become plain headers.
use super::fields::Fields;
use crate::{Middleware, values};

/// Keys whose value is that of a header of the response.
const VALUES: [(&str, &str); 8] = [
    ("customframeoptionsvalue", "X-Frame-Options"),
    ("custombrowserxssvalue", "X-Xss-Protection"),
    ("contentsecuritypolicy", "Content-Security-Policy"),
    ("contentsecuritypolicyreportonly", "Content-Security-Policy-Report-Only"),
    ("referrerpolicy", "Referrer-Policy"),
    ("permissionspolicy", "Permissions-Policy"),
    ("featurepolicy", "Feature-Policy"),
    ("publickey", "Public-Key-Pins"),
];

/// Keys that turn a header of the response on, unless one of [`VALUES`] gives it.
const SWITCHES: [(&str, &str, &str); 3] = [
    ("framedeny", "X-Frame-Options", "DENY"),
    ("browserxssfilter", "X-Xss-Protection", "1; mode=block"),
    ("contenttypenosniff", "X-Content-Type-Options", "nosniff"),
];

/// The steps of a middleware with the keys `headers.`.
pub(super) fn read(fields: &Fields) -> Vec<Middleware> {
    let key = |name: &str| format!("headers.{name}");
    let flag = |name: &str| fields.flag(&key(name));
    let request = custom(fields, "headers.customrequestheaders");
    let mut response = custom(fields, "headers.customresponseheaders");
    let mut secure_response = Vec::new();
    let is_development = flag("isdevelopment");
    let mut add = |name: &str, value: String, needs_tls: bool| {
        if !response.iter().any(|(own, _)| own.eq_ignore_ascii_case(name)) {
            let list = if needs_tls { &mut secure_response } else { &mut response };
            list.push((name.to_owned(), value));
        }
    };
    for (name, header) in VALUES {
        if let Some(value) = fields.get(&key(name), values::header_value) {
            add(header, value, name == "publickey");
        }
    }
    for (_, header, value) in SWITCHES.into_iter().filter(|(name, ..)| flag(name)) {
        add(header, value.to_owned(), false);
    }
    let subdomains = if flag("stsincludesubdomains") { "; includeSubDomains" } else { "" };
    let preload = if flag("stspreload") { "; preload" } else { "" };
    let is_forced = flag("forcestsheader");
    let seconds = fields.get(&key("stsseconds"), values::number::<u64>).unwrap_or(0);
    if seconds > 0 && !is_development {
        let value = format!("max-age={seconds}{subdomains}{preload}");
        add("Strict-Transport-Security", value, !is_forced);
    }
    // Traefik 3 passes over the first two, and the third only serves `allowedhosts`.
    for name in ["sslhost", "sslforcehost", "hostsproxyheaders"] {
        fields.pass(&key(name));
    }
    fields.allow(&key("sslproxyheaders.x-forwarded-proto"), |scheme| scheme == "https");
    let (is_temporary, redirects) = (flag("ssltemporaryredirect"), flag("sslredirect"));
    let redirection = (redirects && !is_development).then(|| Middleware::RedirectScheme {
        scheme: "https".to_owned(),
        port: None,
        permanent: !is_temporary,
    });
    redirection
        .into_iter()
        .chain([Middleware::Headers { request, response, secure_response }])
        .collect()
}

fn custom(fields: &Fields, key: &str) -> Vec<(String, String)> {
    let header = |(name, key): (&str, String)| {
        let value = fields.get(&key, values::header_value).unwrap_or_default();
        match values::header_name(name) {
            Err(cause) => fields.refuse(&key, &cause),
            Ok(name) if name == "content-length" || name == "transfer-encoding" => {
                fields.refuse(&key, "the proxy alone says how long a body is");
            }
            Ok(_) => {}
        }
        (name.to_owned(), value)
    };
    fields.map(key).into_iter().map(header).collect()
}
