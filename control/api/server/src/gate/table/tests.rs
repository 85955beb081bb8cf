use super::*;
use std::collections::BTreeSet;

/// The routes that are for admins alone, by their methods. `*` is any method.
const ADMIN: [(&str, &str); 5] = [
    (
        "GET",
        "/swarm /swarm/unlockkey /images/get /images/search /system/df /plugins /plugins/privileges \
         /containers/{}/changes /containers/{}/export /containers/{}/top \
         /containers/{}/attach/ws /distribution/{*} /shoal/all/{} \
         /shoal/audit /shoal/backup \
         /shoal/balancer /shoal/balancer/{} /shoal/bans /shoal/connections /shoal/connections/recent \
         /shoal/build-contexts/{} \
         /shoal/copies/{}/recovery \
         /shoal/current-volumes /shoal/docker-user-rules /shoal/format /shoal/guest-nodes /shoal/guests \
         /shoal/host /shoal/http /shoal/nodes/{}/docker-user-rules /shoal/nodes/{}/volumes \
         /shoal/policy/observation/{} /shoal/log-level /shoal/metrics/local /shoal/metrics/local/{} \
         /shoal/overlay /shoal/tokens /shoal/trace /shoal/usage /shoal/volumes /shoal/volumes/{}/archive",
    ),
    (
        "POST",
        "/auth /build /build/prune /commit /grpc /session /containers/create /containers/prune \
         /moby.buildkit.v1.Control/{} /moby.buildkit.v1.frontend.LLBBridge/{} \
         /containers/{}/pause /containers/{}/rename \
         /containers/{}/restart /containers/{}/start /containers/{}/stop \
         /containers/{}/unpause /containers/{}/update /containers/{}/wait /images/create /images/prune \
         /networks/prune /networks/{}/connect /networks/{}/disconnect /nodes/{}/update /plugins/create \
         /plugins/pull /swarm/init /swarm/join /swarm/leave /swarm/unlock /swarm/update /volumes/create \
         /volumes/prune /shoal/backup /shoal/bans /shoal/bans/lift /shoal/current-volumes/{}/start-empty \
         /shoal/current-volumes/{}/use /shoal/guests /shoal/host-check /shoal/http \
         /shoal/http/certificates /shoal/image-fetches/{*} \
         /shoal/copies/{}/unprotect /shoal/volumes/reinstate /shoal/log-level \
         /shoal/node-binds/path-preview /shoal/node-binds/seed-settle \
         /shoal/binds/takeover /shoal/node-binds/takeover /shoal/node-binds/engines \
         /shoal/binds/keep /shoal/node-binds/keep /shoal/node-binds/report /shoal/node-binds/seed-preview \
         /shoal/volume-deletions \
         /shoal/tokens /shoal/volume-conversions /shoal/node-conversions /shoal/volume-moves/{}",
    ),
    ("PUT", "/volumes/{*} /shoal/volumes/{}/archive /shoal/volumes/{}/trial/archive"),
    (
        "DELETE",
        "/containers/{} /containers/{}/{} /nodes/{} /volumes/{*} \
         /shoal/guests/{} /shoal/http /shoal/tokens/{} \
         /shoal/volume-copies/{}/{} /shoal/volumes/{} /shoal/log-level /shoal/volume-moves/{}",
    ),
    ("*", "/containers/{}/checkpoints /images/{*} /plugins/{*}"),
];

/// Methods and paths of the router. axum tells them only in its debug output.
fn served() -> BTreeSet<String> {
    let shown = format!("{:?}", crate::routes::all(Vec::new()));
    let shown = shown.split("fallback_router").next().unwrap();
    let find = |pattern: &str| {
        let pattern = regex::Regex::new(pattern).unwrap();
        let all = pattern.captures_iter(shown).map(|it| (it[1].to_owned(), it[2].to_owned()));
        std::collections::BTreeMap::from_iter(all)
    };
    let methods = find(r#"RouteId\((\d+)\): MethodRouter.*?allow_header: (Skip|Bytes\(b"[A-Z,]*)"#);
    let parameter = regex::Regex::new(r"\{(\*?)\w+\}").unwrap();
    let paths = find(r#"RouteId\((\d+)\): "(/[^"]*)""#);
    let routes = paths.iter().flat_map(|(id, path)| {
        let methods = methods[id].split_once('"').map_or("*", |(_, methods)| methods);
        let path = parameter.replace_all(path, "{$1}").into_owned();
        methods.split(',').filter(|it| *it != "HEAD").map(move |method| format!("{method} {path}"))
    });
    routes.collect()
}

#[test]
fn each_route_is_classified() {
    let admin = ADMIN.iter().flat_map(|(method, paths)| {
        paths.split_whitespace().map(move |path| format!("{method} {path}"))
    });
    let (admin, served) = (BTreeSet::from_iter(admin), served());
    let open = BTreeSet::from_iter(ROUTES.iter().map(|route| route.pattern.to_owned()));
    assert_eq!(&(&served - &open) - &admin, BTreeSet::new(), "add these to ROUTES or to ADMIN");
    assert_eq!(&admin - &served, BTreeSet::new(), "these are gone");
    for route in admin.iter().filter(|route| !route.starts_with('*')) {
        let (method, path) = route.split_once(' ').unwrap();
        let found =
            find(&[], &method.parse().unwrap(), &path.replace("{}", "a").replace("{*}", "a/b"));
        assert!(found.is_none(), "{route} is open as {found:?}");
    }
}

#[test]
fn a_parameter_is_one_whole_part_of_a_path() {
    let found = |path| parameter("GET /a/{}/b", &Method::GET, path);
    assert_eq!(found("/a/x%2Fy/b"), Some("x%2Fy"));
    assert_eq!(["/a//b", "/a/x/y/b", "/a/x/b/", "/a/x"].map(found), [None; 4]);
    assert_eq!(parameter("GET /a/{*}/b", &Method::GET, "/a/x/y/b"), Some("x/y"));
    assert_eq!(parameter("GET /a", &Method::POST, "/a"), None);
}

#[test]
fn the_log_has_unknown_changes_and_exports_in_any_spelling() {
    assert!(is_logged(&Method::PATCH, "/new") && !is_logged(&Method::GET, "/services"));
    for path in ["/containers/a/export", "/containers/node2/a%2Fexport/", "/swarm"] {
        assert!(is_logged(&Method::GET, path), "{path}");
    }
    assert!(!is_logged(&Method::POST, "/containers/a/wait"));
}
