//! The middleware `headers`, whose keys for security become plain headers.
use super::{
    fields::{Fields, any},
    middlewares::{header_name, regex},
};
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
    // Traefik 3 passes over these two.
    for name in ["sslhost", "sslforcehost"] {
        fields.pass(&key(name));
    }
    let secure_signs = custom(fields, "headers.sslproxyheaders");
    let hosts = fields.list(&key("allowedhosts"), any);
    let headers = fields.list(&key("hostsproxyheaders"), header_name);
    let hosts = (!hosts.is_empty() && !is_development)
        .then_some(Middleware::AllowedHosts { hosts, headers });
    let (is_temporary, redirects) = (flag("ssltemporaryredirect"), flag("sslredirect"));
    let redirection = (redirects && !is_development).then(|| Middleware::RedirectScheme {
        scheme: "https".to_owned(),
        port: None,
        permanent: !is_temporary,
    });
    let edits = Middleware::Headers { request, response, secure_response, secure_signs };
    [cors(fields), redirection, Some(edits), hosts].into_iter().flatten().collect()
}

fn cors(fields: &Fields) -> Option<Middleware> {
    let key = |name: &str| format!("headers.accesscontrol{name}");
    let list = |name: &str| fields.list(&key(name), values::header_value);
    // The second key is that of Traefik 2.0 and 2.1.
    let origins = [list("alloworiginlist"), list("alloworigin")].concat();
    let origin_regexes = fields.list(&key("alloworiginlistregex"), regex);
    let header = |name: &str, value: String| {
        (!value.is_empty()).then(|| (format!("Access-Control-{name}"), value))
    };
    let credentials = if fields.flag(&key("allowcredentials")) { "true" } else { "" };
    let credentials = header("Allow-Credentials", credentials.to_owned());
    let methods = header("Allow-Methods", list("allowmethods").join(","));
    let headers = header("Allow-Headers", list("allowheaders").join(","));
    let exposed = header("Expose-Headers", list("exposeheaders").join(","));
    let seconds = fields.get(&key("maxage"), values::number::<i64>).unwrap_or(0);
    let varies = fields.flag("headers.addvaryheader");
    let is_on = [&credentials, &methods, &headers, &exposed].iter().any(|one| one.is_some())
        || origins.len() + origin_regexes.len() > 0
        || seconds != 0
        || varies;
    let preflight = [credentials.clone(), methods, headers, header("Max-Age", seconds.to_string())];
    is_on.then(|| Middleware::Cors {
        origins,
        origin_regexes,
        preflight: preflight.into_iter().flatten().collect(),
        response: credentials.into_iter().chain(exposed).collect(),
        varies,
    })
}

/// What the operator should know of a middleware that works as it is written.
pub(super) fn warning((name, step): &(String, Middleware)) -> Option<String> {
    let Middleware::Cors { origins, response, .. } = step else { return None };
    let has_credentials = response.iter().any(|(name, _)| name.ends_with("Allow-Credentials"));
    (has_credentials && origins.iter().any(|origin| origin == "*")).then(|| {
        format!(
            "the middleware {name} allows credentials for the origin *, so every site can read \
             what a user gets here; name the origins in accessControlAllowOriginList"
        )
    })
}

/// The headers below a key.
pub(super) fn custom(fields: &Fields, key: &str) -> Vec<(String, String)> {
    let header = |(name, key): (&str, String)| {
        let value = fields.get(&key, values::header_value).unwrap_or_default();
        match values::header_name(name) {
            Err(cause) => fields.refuse(&key, &cause),
            Ok(name) if name == "content-length" || name == "transfer-encoding" => {
                fields.refuse(&key, "only the proxy can set the length of a body");
            }
            Ok(_) => {}
        }
        (name.to_owned(), value)
    };
    fields.map(key).into_iter().map(header).collect()
}
