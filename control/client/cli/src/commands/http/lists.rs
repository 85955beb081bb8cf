//! `http routes` and `http certificates`. Warnings go to standard error, so that lists stay lists.
use crate::{
    commands::status::printable,
    error::{CliError, CliResult},
    table::Table,
};
use chrono::DateTime;
use shoal_routes::{CertificateStatus, NodeStatus, Overview, RouteTable, TcpTls};

pub(super) fn routes(overview: &Overview, format: Option<&str>) -> CliResult<()> {
    route_table(&overview.table).print_as(format)?;
    warn_of_problems(&overview.table);
    for node in overview.nodes.iter().filter(|node| node.error.is_some()) {
        eprintln!("WARNING: {}", node_fault(node));
    }
    Ok(())
}

pub(super) fn certificates(overview: &Overview, format: Option<&str>) -> CliResult<()> {
    let columns = [
        ("NAMES", "Names"),
        ("SOURCE", "Source"),
        ("ENDS", "Ends"),
        ("NEXT ORDER", "NextOrder"),
        ("STATE", "State"),
    ];
    let mut table = Table::of(&columns, &["Error", "PointsElsewhere"]);
    let now = chrono::Utc::now().timestamp();
    for one in &overview.certificates {
        table.row(vec![
            one.names.join(","),
            one.source.clone(),
            time(one.valid.map(|(_, end)| end)),
            time(one.next_order),
            state(one, now).to_owned(),
            one.error.clone().unwrap_or_default(),
            one.points_elsewhere.clone().unwrap_or_default(),
        ]);
    }
    table.print_as(format)?;
    for one in &overview.certificates {
        for fault in one.error.iter().chain(&one.points_elsewhere) {
            let name = one.names.first().unwrap_or(&one.source);
            eprintln!("WARNING: {}", printable(&format!("{name}: {fault}")));
        }
    }
    Ok(())
}

pub(super) fn root(overview: &Overview) -> CliResult<()> {
    let missing = "the cluster has no CA of its own yet: it is made for the first name that no \
                   other CA can check, such as shop.internal";
    println!("{}", overview.own_root.as_ref().ok_or_else(|| CliError::usage(missing))?.trim_end());
    Ok(())
}

pub(super) fn warn_of_problems(table: &RouteTable) {
    for problem in &table.problems {
        eprintln!("WARNING: {}", printable(&format!("{}: {}", problem.origin, problem.what)));
    }
}

/// What keeps a node from being current.
pub(super) fn node_fault(node: &NodeStatus) -> String {
    let why = node.error.as_deref().unwrap_or("it has not confirmed the change");
    printable(&format!("node {}: {why}", node.hostname))
}

fn route_table(routes: &RouteTable) -> Table {
    let columns = [
        ("ROUTER", "Name"),
        ("FROM", "Origin"),
        ("ENTRY POINTS", "EntryPoints"),
        ("PROTOCOL", "Protocol"),
        ("RULE", "Rule"),
        ("MIDDLEWARES", "Middlewares"),
        ("TO", "To"),
        ("STATE", "State"),
    ];
    let mut table = Table::of(&columns, &["Priority", "Reason"]);
    let state = |is_closed| if is_closed { "closed" } else { "open" }.to_owned();
    for router in &routes.routers {
        let middlewares: Vec<&str> = router.middlewares.iter().map(|(name, _)| &**name).collect();
        table.row(vec![
            router.name.clone(),
            router.origin.clone(),
            router.entry_points.join(","),
            if router.tls { "https" } else { "http" }.to_owned(),
            router.rule.clone(),
            middlewares.join(","),
            router.pool.clone().unwrap_or_default(),
            state(router.closed.is_some()),
            router.priority.to_string(),
            router.closed.clone().unwrap_or_default(),
        ]);
    }
    for router in &routes.tcp_routers {
        let protocol = match router.tls {
            TcpTls::None => "tcp",
            TcpTls::Terminate => "tls",
            TcpTls::Passthrough => "tls passed on",
        };
        table.row(vec![
            router.name.clone(),
            router.origin.clone(),
            router.entry_points.join(","),
            protocol.to_owned(),
            router.rule.clone(),
            if router.allowed.is_empty() { "" } else { "allowed addresses" }.to_owned(),
            router.pool.clone().unwrap_or_default(),
            state(router.pool.is_none()),
            router.priority.to_string(),
            String::new(),
        ]);
    }
    table
}

fn state(certificate: &CertificateStatus, now: i64) -> &'static str {
    match (certificate.valid, &certificate.error) {
        (Some((_, end)), _) if end <= now => "expired",
        (Some((start, _)), _) if start > now + 60 => "not valid yet",
        (Some(_), None) => "valid",
        (Some(_), Some(_)) => "valid, not renewed",
        (None, None) => "ordering",
        (None, Some(_)) => "failing",
    }
}

fn time(seconds: Option<i64>) -> String {
    let time = seconds.and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    time.map_or_else(|| "-".to_owned(), |time| time.format("%Y-%m-%d %H:%M UTC").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_routes::Router;

    #[test]
    fn a_closed_router_is_listed_and_its_labels_stay_text() {
        let router = Router {
            name: "shop".into(),
            rule: "Host(`\x1b[2J`)".into(),
            closed: Some("no middleware lock".into()),
            ..Router::default()
        };
        let table = route_table(&RouteTable { routers: vec![router], ..RouteTable::default() });
        assert_eq!(
            table.render_as(Some("{{.Name}} {{.Rule}} {{.State}}: {{.Reason}}")).unwrap(),
            "shop Host(`\\u{1b}[2J`) closed: no middleware lock\n"
        );
    }
}
