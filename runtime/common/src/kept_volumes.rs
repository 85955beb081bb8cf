//! The names under which a volume's content is kept instead of being overwritten. Nodes make them, and
//! managers read them.
use std::fmt;

/// The time in such a name, in UTC.
pub const TIME_FORMAT: &str = "%Y%m%d-%H%M%S%.3f";
const TIME_PATTERN: &str = "00000000-000000.000";

/// Where the content comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// It was a standby's copy.
    Standby,
    /// It was the volume until a restore, a move or a takeover.
    Replaced,
}

impl Reason {
    fn infix(self) -> &'static str {
        match self {
            Reason::Standby => ".standby-",
            Reason::Replaced => ".replaced-",
        }
    }
}

/// `VOLUME.standby-TIME` or `VOLUME.replaced-TIME`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeptName<'a> {
    /// The original name. Only 200 characters of it fit.
    pub volume: &'a str,
    /// Where the content comes from.
    pub reason: Reason,
    /// In [`TIME_FORMAT`].
    pub time: &'a str,
}

impl KeptName<'_> {
    /// `None` for the name of any other volume.
    pub fn parse(name: &str) -> Option<KeptName<'_>> {
        let (rest, time) = name.split_at_checked(name.len().checked_sub(TIME_PATTERN.len())?)?;
        let pattern = time.chars().map(|c| if c.is_ascii_digit() { '0' } else { c });
        if !pattern.eq(TIME_PATTERN.chars()) {
            return None;
        }
        [Reason::Standby, Reason::Replaced].into_iter().find_map(|reason| {
            Some(KeptName { volume: rest.strip_suffix(reason.infix())?, reason, time })
        })
    }
}

impl fmt::Display for KeptName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.200}{}{}", self.volume, self.reason.infix(), self.time)
    }
}
