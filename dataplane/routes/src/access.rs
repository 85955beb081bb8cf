//! Whether a policy allows a request between services.
use crate::{
    Access, clean_path,
    request::{decode, other_readings, routing_path},
};

impl Access {
    /// The same with its prefixes in the form in which [`Access::allows`] compares them.
    pub fn normalized(&self) -> Access {
        let normal = |prefix: &String| {
            let clean = clean_path(prefix).unwrap_or(prefix.into());
            routing_path(&clean).trim_end_matches('/').to_owned()
        };
        Access { prefixes: self.prefixes.iter().map(normal).collect(), ..self.clone() }
    }

    /// Whether it allows this method and this path, which is as the caller has sent it.
    ///
    /// The task gets that path unchanged, so it must be within a prefix however a server reads it.
    pub fn allows(&self, method: &str, path: &str) -> bool {
        (self.methods.is_empty() || self.methods.iter().any(|allowed| allowed == method))
            && (self.prefixes.is_empty() || self.covers(path))
    }

    fn covers(&self, path: &str) -> bool {
        let Ok(clean) = clean_path(path) else { return false };
        let is_within = |path: &str| {
            let mut rests = self.prefixes.iter().filter_map(|prefix| path.strip_prefix(prefix));
            rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        // Some servers go up at `..`, and others take it for a name.
        let goes_up = || decode(path, |byte| byte == b'.').split('/').any(|part| part == "..");
        (clean == path || (!goes_up() && is_within(&routing_path(path))))
            && is_within(&routing_path(&clean))
            && other_readings(&clean).iter().all(|reading| is_within(reading))
    }
}
