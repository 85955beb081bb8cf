use super::filter::{Filter, FilterError};
use tracing::{Level, enabled, subscriber::with_default};
use tracing_subscriber::{EnvFilter, filter::Targets};

#[test]
fn only_shoals_own_messages_have_details_and_errors_alone_are_errors_alone() {
    let logged = |level: &str| {
        let filter = EnvFilter::new(Filter::of_level(level).directives);
        with_default(tracing_subscriber::fmt().with_env_filter(filter).finish(), || {
            [
                enabled!(target: "shoal_agent::reports", Level::DEBUG),
                enabled!(target: "shoal", Level::INFO),
                enabled!(target: "aya_obj::btf", Level::DEBUG),
                enabled!(target: "aya", Level::INFO),
                enabled!(target: "openraft::core", Level::INFO),
                enabled!(target: "openraft::core", Level::WARN),
                enabled!(target: "openraft::replication", Level::ERROR),
                enabled!(target: "hickory_server::server", Level::WARN),
            ]
        })
    };
    assert_eq!(logged("debug"), [true, true, false, true, false, false, false, false]);
    assert_eq!(logged("info"), [false, true, false, true, false, false, false, false]);
    assert_eq!(logged("warn"), [false; 8]);
    assert_eq!(logged("error"), [false; 8]);
}

#[test]
fn a_module_includes_its_children_but_no_neighbor_and_no_library() {
    let targets = [
        "shoal::daemon",
        "shoal_net",
        "shoal_net::process",
        "shoal_network::plane",
        "h2::codec",
        "hyper",
        "libcontainer",
        "openraft::core",
    ];
    let debugged = |text: &str| -> Vec<&'static str> {
        let filter: Targets = Filter::parse(text).unwrap().directives.parse().unwrap();
        targets.into_iter().filter(|target| filter.would_enable(target, &Level::DEBUG)).collect()
    };
    assert_eq!(debugged("trace"), targets[..4]);
    assert_eq!(debugged("shoal=debug"), ["shoal::daemon"]);
    assert_eq!(debugged("warn, shoal_net=DEBUG"), ["shoal_net", "shoal_net::process"]);
    assert_eq!(debugged("shoal_net=debug,shoal_net::process=off"), ["shoal_net"]);
    assert_eq!(debugged("debug,shoal_net=info"), ["shoal::daemon", "shoal_network::plane"]);
}

#[test]
fn malformed_filters_and_unknown_modules_are_rejected() {
    Filter::parse("info,shoal_agent=debug,shoal_decisions::scheduler=trace").unwrap();
    for text in ["", "loud", "info,", "shoal_agent", "shoal_agent=", "shoal_agent=debug=1"] {
        assert!(matches!(Filter::parse(text), Err(FilterError::Level(_))), "{text}");
    }
    for module in ["", "h2", "shoal_agen", "shoal_agent::nothing", "shoal_agent[task]"] {
        let error = Filter::parse(&format!("{module}=debug")).unwrap_err();
        assert_eq!(error, FilterError::Module(module.to_owned()));
    }
    assert_eq!(Filter::parse(&"info,".repeat(1000)), Err(FilterError::TooLong));
}
