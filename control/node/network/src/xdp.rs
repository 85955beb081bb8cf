//! What a node reports about its XDP program. Pure.
use anyhow::{Result, anyhow};
use shoal_lb::XdpPlace;
use shoal_model::XdpProblem;

/// The problem that the outcome of attaching the program to an interface shows, if any.
pub(crate) fn problem(interface: &str, attached: Result<XdpPlace>) -> Option<XdpProblem> {
    let is_generic = attached.is_ok();
    let cause = match attached {
        Ok(XdpPlace::Driver) => return None,
        Ok(XdpPlace::Software) => "it is a software interface, not a network card".to_owned(),
        Ok(XdpPlace::Refused(error)) => {
            format!("its driver refuses the program: {:#}", anyhow!(error))
        }
        Err(error) => format!("{error:#}"),
    };
    Some(XdpProblem { interface: interface.to_owned(), is_generic, cause })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_outside_the_driver_is_reported_with_the_error() {
        assert_eq!(problem("eth0", Ok(XdpPlace::Driver)), None);
        let refused = problem("eth0", Ok(XdpPlace::Refused("MTU too large".into()))).unwrap();
        assert!(refused.is_generic && refused.cause.ends_with(": MTU too large"), "{refused:?}");
        let failed = problem("eth0", Err(anyhow!("busy"))).unwrap();
        assert!(!failed.is_generic && failed.cause == "busy", "{failed:?}");
    }
}
