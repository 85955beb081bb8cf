use super::*;
use tracing::{Level, enabled, subscriber::with_default};

#[test]
fn only_shoals_own_messages_have_details_and_errors_alone_are_errors_alone() {
    let logged = |level: &str| {
        let filter = EnvFilter::new(directives(level));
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
