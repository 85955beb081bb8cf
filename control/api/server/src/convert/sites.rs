//! The proxy's routes and certificates, for a screen that others may see. Fields are chosen one by
//! one, since settings, middlewares and health checks hold hashes of passwords, and tokens.
use serde_json::{Value, json};
use shoal_routes::{Overview, RouteTable, Server, TcpTls};

pub(crate) fn sites(overview: &Overview) -> Value {
    let table = &overview.table;
    let http = table.routers.iter().map(|router| {
        json!({
            "Name": router.name,
            "Origin": router.origin,
            "Rule": router.rule,
            "Protocol": if router.tls { "https" } else { "http" },
            "Middlewares": Vec::from_iter(router.middlewares.iter().map(|(name, _)| name)),
            "Servers": servers(table, router.pool.as_ref()),
            "Closed": router.closed,
        })
    });
    let tcp = table.tcp_routers.iter().map(|router| {
        let protocol = match router.tls {
            TcpTls::None => "tcp",
            TcpTls::Terminate => "tls",
            TcpTls::Passthrough => "tls passed on",
        };
        json!({
            "Name": router.name,
            "Origin": router.origin,
            "Rule": router.rule,
            "Protocol": protocol,
            "Middlewares": [],
            "Servers": servers(table, router.pool.as_ref()),
            "Closed": router.pool.is_none().then_some("its labels have a fault"),
        })
    });
    let certificates = overview.certificates.iter().map(|one| {
        json!({
            "Names": one.names,
            "Source": one.source,
            "Ends": one.valid.map(|(_, end)| end),
            "NextOrder": one.next_order,
            "Error": one.error.as_ref().or(one.points_elsewhere.as_ref()),
        })
    });
    json!({
        "Enabled": overview.settings.is_some(),
        "Routes": Value::from_iter(http.chain(tcp)),
        "Certificates": Value::from_iter(certificates),
    })
}

fn servers(table: &RouteTable, pool: Option<&String>) -> Value {
    let pool = pool.and_then(|name| table.pools.get(name));
    Value::from_iter(pool.iter().flat_map(|pool| &pool.servers).map(|server| match server {
        Server::Tasks { service, port } => json!({ "ServiceID": service, "Port": port }),
        Server::Outside { host, port } => json!({ "Host": host, "Port": port }),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_routes::{Middleware, Router};

    #[test]
    fn of_a_middleware_only_the_name_is_told() {
        let lock = Middleware::BasicAuth {
            users: vec![("ada".into(), "$apr1$hash".into())],
            realm: String::new(),
            removes_header: false,
            user_header: None,
        };
        let mut overview = Overview::default();
        let router = Router { middlewares: vec![("lock".into(), lock)], ..Router::default() };
        overview.table.routers.push(router);
        let told = sites(&overview);
        assert_eq!(told["Routes"][0]["Middlewares"], json!(["lock"]));
        assert!(!told.to_string().contains("apr1"), "{told}");
    }
}
