//! The figures of a step, as users read them. What matters most comes first, since tables cut the text.
use super::evidence::QUANTILES;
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
