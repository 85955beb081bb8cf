//! What a request is about, by its path. Pure.
use crate::{api_version::split, error::ApiError};
use axum::{
    extract::Request,
    http::{Method, Uri},
};

/// What a request is about.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Target {
    /// Something of the node that was asked.
    Own,
    /// The containers of all nodes.
    List,
    /// A new container. None of the nodes is chosen for it.
    Create,
    /// Events of all nodes.
    Events,
    /// A container or exec of one node.
    Object(Object),
}

/// A container or exec.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Object {
    /// The node's name, if the client has given it (`NODE/NAME`).
    pub(super) node: Option<String>,
    /// Name or id.
    pub(super) reference: String,
    /// Path of its inspection.
    pub(super) inspection: String,
    /// Path of the request, without the node.
    path: String,
    is_exec: bool,
}

impl Target {
    pub(super) fn of(method: &Method, path: &str, is_node: &dyn Fn(&str) -> bool) -> Target {
        let bare = split(path).map_or(path, |(_, bare)| bare);
        let version = &path[..path.len() - bare.len()];
        // Some clients escape the slash after the node's name.
        let bare = bare.replace("%2F", "/").replace("%2f", "/");
        let words: Vec<&str> = bare.split('/').filter(|word| !word.is_empty()).collect();
        let (kind, named) = match &words[..] {
            ["containers", "json"] => return Target::List,
            ["containers", "create"] => return Target::Create,
            ["containers", "prune"] => return Target::Own,
            ["events"] => return Target::Events,
            [kind @ ("containers" | "exec"), named @ ..] => (*kind, named),
            _ => return Target::Own,
        };
        // After a container's name follows an action, except when it is removed.
        let with_node = if *method == Method::DELETE { 2 } else { 3 };
        let (node, named) = match named {
            [node, named @ ..]
                if kind == "containers" && named.len() + 1 >= with_node && is_node(node) =>
            {
                (Some((*node).to_owned()), named)
            }
            named => (None, named),
        };
        let Some(reference) = named.first() else { return Target::Own };
        Target::Object(Object {
            node,
            reference: (*reference).to_owned(),
            inspection: format!("{version}/{kind}/{reference}/json"),
            path: format!("{version}/{kind}/{}", named.join("/")),
            is_exec: kind == "exec",
        })
    }
}

impl Object {
    /// Whether a request returns the container's description.
    pub(super) fn is_inspected_by(&self, request: &Request) -> bool {
        request.method() == Method::GET && self.path == self.inspection && !self.is_exec
    }

    /// Docker's text if no node has it.
    pub(super) fn missing(&self) -> String {
        let kind = if self.is_exec { "exec instance" } else { "container" };
        format!("No such {kind}: {}", self.reference)
    }

    /// The request as its node expects it.
    pub(super) fn at_its_node(&self, mut request: Request) -> Result<Request, ApiError> {
        let target = match request.uri().query() {
            Some(query) => format!("{}?{query}", self.path),
            None => self.path.clone(),
        };
        *request.uri_mut() = Uri::try_from(target).map_err(|e| ApiError::bad(e.to_string()))?;
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(method: Method, path: &str) -> Target {
        Target::of(&method, path, &|name| name == "alpha")
    }

    #[test]
    fn a_container_may_be_named_with_its_node() {
        for (method, path, node, at_node) in [
            (Method::GET, "/v1.50/containers/web/json", None, "/v1.50/containers/web/json"),
            (Method::GET, "/containers/alpha/web/json", Some("alpha"), "/containers/web/json"),
            (
                Method::GET,
                "/v1.50/containers//alpha/web/logs",
                Some("alpha"),
                "/v1.50/containers/web/logs",
            ),
            (Method::POST, "/containers/alpha%2Fweb/start", Some("alpha"), "/containers/web/start"),
            (Method::DELETE, "/containers/alpha/web", Some("alpha"), "/containers/web"),
            // A container with the name of a node.
            (Method::POST, "/containers/alpha/start", None, "/containers/alpha/start"),
            (Method::DELETE, "/containers/alpha", None, "/containers/alpha"),
            (Method::GET, "/containers/web/attach/ws", None, "/containers/web/attach/ws"),
            (Method::POST, "/exec/1234/start", None, "/exec/1234/start"),
        ] {
            let Target::Object(object) = target(method, path) else { panic!("{path}") };
            assert_eq!((object.node.as_deref(), &*object.path), (node, at_node), "{path}");
        }
    }

    #[test]
    fn other_requests_are_for_the_node_itself() {
        assert_eq!(target(Method::GET, "/v1.50/containers/json"), Target::List);
        assert_eq!(target(Method::POST, "/v1.50/containers/create"), Target::Create);
        assert_eq!(target(Method::GET, "/events"), Target::Events);
        for path in ["/", "/info", "/v1.50/services", "/containers", "/images/containers/web"] {
            assert_eq!(target(Method::GET, path), Target::Own, "{path}");
        }
        for path in ["/networks/create", "/v1.50/containers/prune", "/exec"] {
            assert_eq!(target(Method::POST, path), Target::Own, "{path}");
        }
    }
}
