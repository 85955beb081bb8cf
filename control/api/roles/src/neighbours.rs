//! What a deployer's service may not take from the services around it. A service of its own stacks to
//! which an admin has given more counts as a stranger's, since it runs what is in its image and volumes.
use crate::{
    Refusal, Scope, Verdict, ensure, frontends,
    scope::{is_below, label_of},
    service::{VolumeNames, image_of, includes, routes_of},
};
use shoal_images::Reference;
use shoal_model::{
    DependencyKind, HTTP_SETTINGS, PlacementGroup, RecordKind, Service, SharedNetwork, attachments,
    borrowed_labels, docker,
};
use shoal_routes::Settings;
use std::collections::BTreeSet;

const PROXY_SETTINGS: RecordKind<Settings> = RecordKind::new(HTTP_SETTINGS);

impl Scope<'_> {
    /// Checks that the deployer could have made a service as it is.
    pub(crate) fn check_open(&self, service: &Service, spec: &docker::ServiceSpec) -> Verdict {
        let name = service.name();
        ensure(self.has_service(service), || {
            format!("service {name} does not belong to the token's stacks")
        })?;
        self.check_spec(spec, Some(spec))
            .map_err(|why| Refusal(format!("an admin has given service {name} more: {why}")))
    }

    pub(crate) fn is_closed(&self, service: &Service) -> bool {
        self.check_open(service, &service.spec).is_err()
    }

    pub(crate) fn check_neighbours(
        &self,
        spec: &docker::ServiceSpec,
        present: Option<&docker::ServiceSpec>,
    ) -> Verdict {
        VolumeNames::of(spec).try_for_each(|own| self.check_users(&own))?;
        self.check_path_users(spec)?;
        self.check_group(spec)?;
        self.check_origin(spec)?;
        self.check_hosts(spec)?;
        self.check_frontends(spec, present)?;
        self.check_aliases(spec)
    }

    /// Policies admit a job of `compose run` wherever they admit its service.
    fn check_origin(&self, spec: &docker::ServiceSpec) -> Verdict {
        let origin = spec.labels.as_ref().and_then(|labels| labels.get(shoal_labels::RUN_OF));
        let origin = origin.and_then(|name| self.state.service_named(name));
        origin.map_or(Ok(()), |origin| self.check_open(origin, &origin.spec))
    }

    /// Members of a group draw each other to their nodes, and may share a network namespace.
    pub(crate) fn check_group(&self, spec: &docker::ServiceSpec) -> Verdict {
        let Some(group) = PlacementGroup::of(spec) else { return Ok(()) };
        let owner = SharedNetwork::of_service(spec).map(|shared| shared.owner);
        let is_bound = |other: &&Service| {
            let its_owner = SharedNetwork::of_service(&other.spec).map(|shared| shared.owner);
            owner == Some(other.name())
                || its_owner.is_some() && (its_owner == owner || its_owner == spec.name.as_deref())
                || PlacementGroup::of(&other.spec) == Some(group) && !self.has_service(other)
        };
        ensure(!self.state.services.values().filter(is_bound).any(|it| self.is_closed(it)), || {
            "it would share a network or a placement group with a service that the token cannot \
             access"
                .to_owned()
        })
    }

    /// Checks that the deployer could mount a volume, and so may learn what is in it.
    ///
    /// # Errors
    /// If the volume belongs to others.
    pub fn check_volume(&self, name: &str) -> Verdict {
        ensure(self.has(name, None), || {
            format!("the volume {name} does not belong to the token's stacks")
        })?;
        self.check_users(&VolumeNames::exactly(name))
    }

    fn check_users(&self, own: &VolumeNames) -> Verdict {
        let mounts = |it: &&Service| VolumeNames::of(&it.spec).any(|names| names.meets(own));
        ensure(!self.state.services.values().filter(mounts).any(|it| self.is_closed(it)), || {
            format!("the volume {own} is mounted by a service that the token cannot access")
        })
    }

    /// A wildcard among the domains gives only the hosts that others do not have.
    fn check_hosts(&self, spec: &docker::ServiceSpec) -> Verdict {
        let hosts = |spec| routes_of(spec).into_iter().flat_map(|reach| reach.hosts);
        let is_given = |host: &String| !host.starts_with('*') && self.permit.domains.contains(host);
        let own = Vec::from_iter(hosts(spec).filter(|host| !is_given(host)));
        let others = self.foreign_services().take_while(|_| !own.is_empty());
        others.flat_map(|service| hosts(&service.spec)).try_for_each(|theirs| {
            ensure(!own.iter().any(|host| includes(host, &theirs)), || {
                format!("the host {theirs} belongs to another stack")
            })
        })
    }

    /// The proxy takes the host in a server's URL for an alias on any network. So a new alias could
    /// catch the requests, or answer the logins, of other sites.
    fn check_aliases(&self, spec: &docker::ServiceSpec) -> Verdict {
        let mut new = aliases(spec);
        for service in self.state.services.values().filter(|it| self.has_service(it)) {
            new = &new - &aliases(&service.spec);
        }
        if new.is_empty() {
            return Ok(());
        }
        let mut taken = BTreeSet::new();
        for service in self.foreign_services() {
            let labels = borrowed_labels(service.spec.labels.as_ref());
            let urls = labels.iter().filter(|(name, _)| shoal_labels::asks_for_route(name));
            let stack = label_of(&service.spec).unwrap_or_default();
            let is_near =
                |host: &String| self.state.service_named(&format!("{stack}_{host}")).is_some();
            taken.extend(urls.flat_map(|(_, text)| servers_in(text)).filter(|host| !is_near(host)));
        }
        for name in self.proxy_configs() {
            let config = self.state.dependency_named(DependencyKind::Config, &name);
            let text = config.map(|config| String::from_utf8_lossy(config.content.bytes()));
            taken.extend(servers_in(&text.unwrap_or_default()));
        }
        new.iter().try_for_each(|alias| ensure(!taken.contains(alias), || frontends::taken(alias)))
    }

    /// Names of the configs from which the proxy reads routes.
    pub(crate) fn proxy_configs(&self) -> Vec<String> {
        PROXY_SETTINGS
            .values(self.state)
            .into_iter()
            .flat_map(|settings| settings.configs)
            .collect()
    }

    /// Whether an image has a name of its stacks.
    pub fn has_image(&self, image: &Reference) -> bool {
        let name = image.familiar_repository();
        let is_of = |stack: &str| is_below(&stack.to_ascii_lowercase(), name);
        self.permit.stacks.iter().any(|stack| is_of(stack))
            && !self.others().iter().any(|stack| is_of(stack))
            && !name.contains('/')
    }

    /// Why a deployer could not change services that its stacks have now.
    pub fn closed_services(&self) -> Vec<String> {
        let own = self.state.services.values().filter(|service| self.has_service(service));
        let refusals = own.filter_map(|service| self.check_open(service, &service.spec).err());
        refusals.map(|why| format!("the token cannot change all of its stack: {why}")).collect()
    }

    /// Checks a name in an archive of images that a deployer loads.
    ///
    /// # Errors
    /// If other services than its own might run the image.
    pub fn check_image_name(&self, image: &Reference) -> Verdict {
        let name = image.familiar_repository();
        ensure(self.has_image(image), || {
            let stack = self.permit.stacks.first().map(|it| it.to_ascii_lowercase());
            let stack = stack.unwrap_or_default();
            format!("the name of the image {name} has to begin with {stack}_, and have no slash")
        })?;
        let runs = |service: &&Service| {
            let specs = service.previous_spec.iter().chain([&service.spec]);
            specs.filter_map(image_of).any(|other| other.repository == image.repository)
        };
        ensure(!self.state.services.values().filter(runs).any(|it| self.is_closed(it)), || {
            format!("the image {name} is run by a service that the token cannot access")
        })
    }
}

fn aliases(spec: &docker::ServiceSpec) -> BTreeSet<String> {
    let all = attachments(spec).iter().flat_map(|attachment| attachment.aliases.iter().flatten());
    all.map(|alias| alias.to_ascii_lowercase()).collect()
}

/// The words of a text that follow `//`, or have a port after them.
fn servers_in(text: &str) -> Vec<String> {
    let is_of_host = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let in_urls = text.split("//").skip(1).filter_map(|rest| rest.split(|c| !is_of_host(c)).next());
    let parts = Vec::from_iter(text.split(':'));
    let with_ports = parts.windows(2).filter(|it| it[1].starts_with(|c: char| c.is_ascii_digit()));
    let with_ports = with_ports.filter_map(|pair| pair[0].rsplit(|c| !is_of_host(c)).next());
    let hosts = in_urls.chain(with_ports).map(str::to_ascii_lowercase);
    hosts.map(|host| host.strip_prefix("tasks.").unwrap_or(&host).to_owned()).collect()
}
