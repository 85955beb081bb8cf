//! The volumes `NAME.standby-TIME` and `NAME.replaced-TIME`.
use jiff::{civil::DateTime, tz::Offset};
use shoal_common::kept_volumes::{KeptName, Reason, TIME_FORMAT};
use shoal_model::{Node, Timestamp};

pub(super) struct Kept<'a> {
    pub(super) stored_as: &'a str,
    pub(super) volume: &'a str,
    pub(super) reason: Reason,
    /// The standby's last round, or when the content was replaced.
    pub(super) time: Timestamp,
}

impl Kept<'_> {
    pub(super) fn parse(stored_as: &str) -> Option<Kept<'_>> {
        let KeptName { volume, reason, time } = KeptName::parse(stored_as)?;
        let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()?;
        let time = Timestamp(time.as_nanosecond().try_into().ok()?);
        Some(Kept { stored_as, volume, reason, time })
    }
}

fn names(node: &Node) -> &[String] {
    node.description.as_ref().map_or(&[], |said| &said.volumes)
}

pub(super) fn all_on(node: &Node) -> impl Iterator<Item = Kept<'_>> {
    names(node).iter().filter_map(|name| Kept::parse(name))
}

/// The oldest first, within each reason.
pub(super) fn of_volume<'a>(node: &'a Node, volume: &str) -> Vec<Kept<'a>> {
    let prefix = format!("{volume}.");
    let from = &names(node)[names(node).partition_point(|name| *name < prefix)..];
    let similar = from.iter().take_while(|name| name.starts_with(&prefix));
    similar.filter_map(|name| Kept::parse(name)).filter(|kept| kept.volume == volume).collect()
}
