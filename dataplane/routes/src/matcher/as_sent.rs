//! Whether a task may get a path that has not been cleaned.
use super::Matcher;
use crate::{Request, clean_path, request::decode};

impl Matcher {
    /// Whether the path that was `sent` belongs to the router of its clean form, which `request` has,
    /// however a server reads it. If not, the task must get the clean form, so that no guard is passed.
    pub fn allows_as_sent(
        &self,
        entry_point: &str,
        tls: bool,
        request: &Request<'_>,
        sent: &str,
    ) -> bool {
        let Some(indexes) = self.indexes(entry_point) else { return false };
        // Servers resolve these in too many ways to try them all.
        if decode(sent, |byte| byte == b'.').split('/').any(|part| matches!(part, "." | "..")) {
            let tests_paths =
                |place: usize| self.http[place].as_ref().is_some_and(|own| own.rule.tests_paths());
            return indexes.http[usize::from(tls)].first(request.host, tests_paths).is_none();
        }
        let router = |path: &str| self.http(entry_point, tls, &Request { path, ..*request });
        let chosen = router(request.path);
        let is_same = |path: &str| router(path) == chosen;
        // Some servers decode nothing before they route.
        is_same(sent)
            && is_same(&sent.replace('%', "%25"))
            && after_host(sent).is_none_or(|path| clean_path(&path).is_ok_and(|p| is_same(&p)))
    }
}

/// A server that reads its target as a URL takes `//a/b` for the path `/b` at the host `a`.
fn after_host(sent: &str) -> Option<String> {
    let path = sent.replace('\\', "/");
    let rest = path.strip_prefix("//")?.trim_start_matches('/');
    Some(rest.find('/').map_or("/", |at| &rest[at..]).to_owned())
}
