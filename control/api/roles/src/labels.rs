//! The labels that a deployer may set.
use crate::{Refusal, STACK_LABEL, Scope, Verdict, admin_only, ensure};
use shoal_labels::{ANONYMOUS_OF, LabelClass, Labels};
use shoal_model::{
    data::{AnonymousOwner, FORMER_OWNERS},
    exits::Via,
    stacks::services_of,
};

fn label_class(name: &str) -> Option<LabelClass> {
    shoal_labels::find(name).map(|row| row.class)
}

/// Labels that begin so mean something to Shoal or to Docker's clients. All others are the user's own.
const RESERVED: [&str; 4] = ["shoal.", "traefik.", "swarm.cronjob.", "com.docker."];
const STACK_IMAGE: &str = "com.docker.stack.image";

/// The keys that a deployer may give to Traefik's routers, services and middlewares, with all that is
/// below them. None makes the proxy read a file, or call a server other than the service's tasks.
const TRAEFIK_KEYS: [(&str, &str); 3] = [
    ("routers", "rule rulesyntax priority entrypoints middlewares service tls observability"),
    (
        "services",
        "loadbalancer.server.port loadbalancer.server.scheme loadbalancer.passhostheader \
         loadbalancer.sticky loadbalancer.healthcheck loadbalancer.strategy \
         loadbalancer.responseforwarding loadbalancer.proxyprotocol loadbalancer.terminationdelay",
    ),
    (
        "middlewares",
        "addprefix basicauth.users basicauth.realm basicauth.removeheader basicauth.headerfield \
         buffering chain.middlewares compress errors headers ipallowlist ipwhitelist \
         ratelimit.average ratelimit.period ratelimit.burst ratelimit.sourcecriterion redirectregex \
         redirectscheme replacepath replacepathregex retry stripprefix stripprefixregex",
    ),
];

impl Scope<'_> {
    /// Checks the labels of an object of this stack, which has had the `present` ones so far.
    pub(crate) fn check_labels(
        &self,
        stack: &str,
        labels: &Labels<'_>,
        present: &Labels<'_>,
    ) -> Verdict {
        let mut kept = labels.keys().chain(present.keys()).filter(|name| {
            label_class(name) == Some(LabelClass::Kept) && labels.get(*name) != present.get(*name)
        });
        if let Some(name) = kept.next() {
            return Err(Refusal(format!(
                "only an admin may add, change or remove the label {name}"
            )));
        }
        labels.iter().try_for_each(|(name, value)| self.check_label(stack, name, value))
    }

    fn check_label(&self, stack: &str, name: &str, value: &str) -> Verdict {
        let refusal = || admin_only(format_args!("the label {name}"));
        let lower = name.to_ascii_lowercase();
        let bare = lower.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
        match label_class(name) {
            Some(LabelClass::Free | LabelClass::Kept) => Ok(()),
            Some(LabelClass::Granted) => ensure(self.is_exit_granted(stack, value), || {
                format!(
                    "only an admin may choose an exit: have an admin give the label {name} with \
                     this value to a service of {stack} once"
                )
            }),
            Some(LabelClass::Admin) => Err(Refusal(refusal())),
            Some(LabelClass::OwnName) if name == ANONYMOUS_OF => {
                ensure(self.has_anonymous_volumes(value), || {
                    format!("the label {name} must specify the id of a service of {stack}")
                })
            }
            // A short name falls back to a service outside any stack.
            Some(LabelClass::OwnName) => {
                ensure(self.has(value, None) && self.has_service_named(value), || {
                    format!("the label {name} must specify a full name that begins with {stack}_")
                })
            }
            None if name == STACK_LABEL => {
                ensure(value == stack, || format!("the label {name} has to be {stack}"))
            }
            None if name == STACK_IMAGE => Ok(()),
            None => match lower.strip_prefix("traefik.") {
                Some(rest) => self.check_traefik(stack, name, rest, value),
                None => ensure(!RESERVED.iter().any(|start| bare.starts_with(start)), refusal),
            },
        }
    }

    /// Whether a service of the stack has this exit already. Only an admin can have given it the first.
    fn is_exit_granted(&self, stack: &str, value: &str) -> bool {
        let Ok(wanted) = value.parse::<Via>() else { return false };
        let mut granted =
            services_of(self.state, stack).filter_map(|other| Via::of(&other.spec)?.ok());
        granted.any(|via| via == wanted)
    }

    /// The volumes belong to the services that have them now, or else to the last one that had them.
    pub(crate) fn has_anonymous_volumes(&self, owner: &str) -> bool {
        let services = self.state.services.values();
        let mut users =
            services.filter(|service| AnonymousOwner::of(service).as_str() == owner).peekable();
        if users.peek().is_some() {
            return users.any(|service| self.has_service(service));
        }
        let is_complete = !self.state.nodes.values().any(|node| node.has_unreported_volumes());
        let has_none = |owner| !shoal_decisions::anonymous::exist(self.state, &owner);
        if is_complete && AnonymousOwner::parse(owner).is_some_and(has_none) {
            return true;
        }
        matches!(FORMER_OWNERS.get(self.state, owner),
            Ok(Some(former)) if self.has(&former.service, former.stack.as_deref()))
    }

    /// All stacks share the names of routers, services and middlewares.
    fn check_traefik(&self, stack: &str, label: &str, rest: &str, value: &str) -> Verdict {
        let refusal = || admin_only(format_args!("the label {label}"));
        let (group, name, key) = match Vec::from_iter(rest.splitn(4, '.'))[..] {
            ["enable" | "constraint-label" | "tags"] => return Ok(()),
            ["docker" | "swarm", "network" | "lbswarm"] => return Ok(()),
            ["http" | "tcp", group, name, key] => (group, name, key),
            _ => return Err(Refusal(refusal())),
        };
        let is_listed = |listed: &str| {
            key.strip_prefix(listed).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let rows = TRAEFIK_KEYS.iter().filter(|row| row.0 == group);
        ensure(rows.flat_map(|row| row.1.split_whitespace()).any(is_listed), refusal)?;
        let check_own = |name: &str| {
            let below = |stack: &str| crate::scope::is_below(&stack.to_ascii_lowercase(), name);
            let is_own = name.eq_ignore_ascii_case(stack)
                || below(stack) && !self.others().iter().any(|other| below(other));
            ensure(is_own && !name.contains('@'), || {
                format!("label {label}: the name {name} has to be {stack}, or begin with {stack}_")
            })
        };
        check_own(name)?;
        let is_middleware = ["middlewares", "chain.middlewares"].into_iter().any(is_listed);
        if !is_middleware && !["service", "errors.service"].into_iter().any(is_listed) {
            return Ok(());
        }
        let value = value.to_ascii_lowercase();
        let mut names = value.split(',').map(str::trim).filter(|name| !name.is_empty());
        names.try_for_each(|name| match name.split_once('@') {
            // The proxy's configs are where an admin offers middlewares to all stacks.
            Some((_, "file")) if is_middleware => Ok(()),
            Some((name, "swarm" | "docker")) => check_own(name),
            _ => check_own(name),
        })
    }
}
