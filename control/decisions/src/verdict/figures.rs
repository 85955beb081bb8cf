//! The figures of a step, as users read them. What matters most comes first, since tables cut the text.
use super::evidence::QUANTILES;
use shoal_model::{CallCounts, CallTarget};
use shoal_routes::Tally;

pub(super) fn errors(new: &Tally, old: &Tally) -> String {
    format!(
        "{} of {} requests failed, against {} of {} at the old tasks",
        new.errors, new.count, old.errors, old.count
    )
}

pub(super) fn rejections(new: &Tally, old: &Tally) -> String {
    format!(
        "{} of {} requests got a status 4xx, against {} of {} at the old tasks",
        new.rejected, new.count, old.rejected, old.count
    )
}

pub(super) fn slowness(new: &Tally, old: &Tally) -> String {
    let ([median, tail], [old_median, old_tail]) = (times(new), times(old));
    format!("median {median}, p90 {tail}, against {old_median} and {old_tail} at the old tasks")
}

pub(super) fn refusals(count: u64) -> String {
    format!(
        "{count} connections failed, and none was accepted since; a task that needs longer to listen \
         needs a health check"
    )
}

pub(super) fn both(new: &Tally, old: &Tally) -> String {
    let side = |tally: &Tally| match tally.count {
        0 => "no request".to_owned(),
        count => {
            let rejected = (tally.rejected > 0).then(|| format!(", {} got 4xx", tally.rejected));
            let (rejected, [median, _]) = (rejected.unwrap_or_default(), times(tally));
            format!("{} of {count} requests failed{rejected}, median {median}", tally.errors)
        }
    };
    match (new.count, old.count) {
        (0, 0) => "no request came through a proxy".to_owned(),
        _ => format!("new tasks: {}; old tasks: {}", side(new), side(old)),
    }
}

fn times(tally: &Tally) -> [String; 2] {
    QUANTILES.map(|share| {
        let ms = tally.quantile(share).unwrap_or_default().as_secs_f64() * 1e3;
        format!("{ms:.*} ms", usize::from(ms < 10.0))
    })
}

pub(super) fn calls(new: CallCounts, old: CallCounts) -> String {
    if new.total() == 0 {
        return "no lookup or connection of a new task was seen".to_owned();
    }
    format!(
        "{} of {} lookups and connections failed, against {} of {} at the old tasks",
        new.unsuccessful(),
        new.total(),
        old.unsuccessful(),
        old.total()
    )
}

/// Why the calls to a target fail. A container chooses the names, so they are escaped.
pub(super) fn cause(target: &CallTarget, new: CallCounts, old: CallCounts) -> String {
    let subject = match target {
        CallTarget::Name(name) => format!("`{}`", name.escape_default()),
        CallTarget::Service { name, port } => format!("`{}:{port}`", name.escape_default()),
        CallTarget::Address(address) => format!("`{address}`"),
        CallTarget::Internet { port } => format!("port {port} on the internet"),
    };
    let is_denied = new.denied >= new.failed;
    let action = match target {
        CallTarget::Name(_) if is_denied => format!("look up {subject}, which a policy forbids"),
        CallTarget::Name(_) => format!("look up {subject}, which does not exist"),
        _ if is_denied => format!("connect to {subject}, which a policy forbids"),
        _ => format!("cannot connect to {subject}"),
    };
    let before = match old.total() {
        0 => "the old tasks made none".to_owned(),
        total => format!("against {} of {total} at the old tasks", old.unsuccessful()),
    };
    let failed = new.unsuccessful();
    format!("the new tasks {action} ({failed} of {} attempts failed, {before})", new.total())
}
