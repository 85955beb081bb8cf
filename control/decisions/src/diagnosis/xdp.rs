//! An XDP program that does not run in its network card's driver.
use super::finding;
use shoal_model::{Fault, Finding, Severity, XdpProblem};

pub(super) fn not_native(node: &str, problem: &XdpProblem) -> Finding {
    let XdpProblem { interface, is_generic, cause } = problem;
    let object = format!("node {node}");
    if !is_generic {
        let what = format!("the XDP program does not run on {interface}: {cause}");
        let remedy = "remove the cause and restart the daemon, or start it without --xdp";
        return finding(Severity::Warning, Fault::XdpNotNative, &object, what, remedy);
    }
    let what = format!(
        "the XDP program runs in generic mode on {interface}, which turns off receive offload and \
         can slow the host down: {cause}"
    );
    let remedy = "start the daemon without --xdp, or meet the driver's conditions, which the \
        kernel's log may name, and restart the daemon";
    finding(Severity::Notice, Fault::XdpNotNative, &object, what, remedy)
}
