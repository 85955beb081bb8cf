//! Programs for the outgoing packets of a container's loopback device. Unlike all others, they end
//! with the process that attaches them.
use crate::filter;
use aya::programs::{
    ProgramError, SchedClassifier, TcAttachType,
    links::LinkOrder,
    tc::{SchedClassifierLink, TcAttach},
};

const LOOPBACK: &str = "lo";

/// Attaches a loaded program to the loopback device of the calling thread's network namespace. The
/// program is detached when the link is dropped. `None`: the kernel has no such links, so the
/// program stays until the next one replaces it, or the namespace ends. It must do nothing without
/// its process.
///
/// # Errors
/// If the kernel refuses both a link and a filter.
pub fn attach_to_loopback(
    program: &mut SchedClassifier,
) -> Result<Option<SchedClassifierLink>, ProgramError> {
    let options = TcAttach::Tcx { attach_type: TcAttachType::Egress, order: LinkOrder::default() };
    let link = program.attach(c"lo", options).and_then(|link| program.take_link(link));
    match link {
        Ok(link) => Ok(Some(link)),
        Err(_) => filter::put_unrecorded(program, LOOPBACK, TcAttachType::Egress).map(|()| None),
    }
}
