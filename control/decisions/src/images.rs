//! Directory of the nodes' images. It decides from which node or registry an image is fetched.
//!
//! A node that needs an image requests a source. It gets another node that has the image and has
//! free uploads; while all of those are busy it waits. So an image spreads like a tree. If no node
//! has the image, the first requester pulls it from the registry, and the others wait for that one.
//! If the pull fails or gives no image for the others, each of them pulls by itself.
//!
//! A name with a tag stands for the image that a manager last loaded or pulled under that name.
//! Tags reported by workers do not count: otherwise a worker could choose the images of other
//! nodes. Digests reported by workers count, but are marked, and the receiving node must verify
//! them.
mod second_copy;

use shoal_model::{Fault, Finding, MAX_OFFERED_IMAGES, Severity, State};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound::{Excluded, Unbounded},
};

/// Maximum number of simultaneous uploads of a node. With two an image reaches all nodes in the
/// fewest steps if uplinks are the bottleneck: the second upload uses the link while the first
/// receiver unpacks.
pub const MAX_UPLOADS: usize = 2;
/// Maximum number of names of an image on one node; further ones are ignored.
const MAX_NAMES: usize = 64;
/// Maximum number of simultaneous requests of a node; further ones are sent to the registry.
const MAX_REQUESTS: usize = 64;
/// Maximum number of nodes checked for a free upload. The next search continues after them.
const MAX_HOLDERS_CHECKED: usize = 64;
/// Maximum number of waiting requests for one image that are skipped to serve later ones.
const MAX_WAITING_CHECKED: usize = 8;

/// An image that a node has.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HeldImage {
    /// `sha256:…`
    pub id: String,
    /// In normal form: `repository:tag` and `repository@sha256:…`.
    pub names: Vec<String>,
    /// When it was last loaded or pulled, nanoseconds since the epoch.
    pub since: i64,
    /// Architecture in Go's terms. A name may stand for one image of each architecture.
    pub architecture: String,
}

/// A node from which an image can be fetched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageSource {
    /// Its id.
    pub node: String,
    /// `host:port`
    pub addr: String,
    /// Id of the image.
    pub image: String,
    /// As in [`HeldImage`].
    pub since: i64,
    /// Whether a manager reports that the requested name stands for this image.
    pub proven: bool,
}

/// The answer to a request for an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageAnswer {
    /// The requesting node.
    pub node: String,
    /// The node's number of the request.
    pub ticket: u64,
    /// Source of the image; `None`: the registry.
    pub source: Option<ImageSource>,
}

/// Images of all nodes, and requests for them. The methods `handle_*` take input;
/// [`poll_answer`](Self::poll_answer) gives output.
#[derive(Debug, Default)]
pub struct ImageDirectory {
    nodes: BTreeMap<String, Holder>,
    /// Nodes by image.
    holders: BTreeMap<String, BTreeSet<String>>,
    /// Images by name, the newest last.
    names: BTreeMap<Name, BTreeMap<Version, Reporters>>,
    requests: BTreeMap<Ticket, Request>,
    /// Waiting requests by name, the first one first.
    waiting: BTreeMap<Name, VecDeque<Ticket>>,
    /// Number of pulls from a registry, by name.
    pulling: BTreeMap<Name, usize>,
    answers: VecDeque<ImageAnswer>,
    /// Where the last search for a free upload ended.
    last: String,
}

type Ticket = (String, u64);

/// Name and architecture.
type Name = (String, String);

#[derive(Debug, Default)]
struct Holder {
    manager: bool,
    addr: String,
    images: BTreeMap<String, HeldImage>,
    /// Those of them that it was allowed to delete.
    released: BTreeSet<String>,
    uploads: usize,
    wanted: usize,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Version {
    since: i64,
    image: String,
}

/// Number of nodes that report a name for a version.
#[derive(Debug, Default)]
struct Reporters {
    managers: usize,
    workers: usize,
}

#[derive(Debug)]
struct Request {
    name: Name,
    image: Option<String>,
    /// Nodes that failed as a source.
    tried: BTreeSet<String>,
    at: Stage,
}

#[derive(Debug)]
enum Stage {
    Waiting,
    Fetching(String),
    Pulling,
}

enum FreeHolder {
    Free(String),
    Busy,
    None,
}

impl ImageDirectory {
    /// A node's session begins, without any images yet.
    pub fn handle_join(&mut self, node: &str, manager: bool) {
        self.handle_leave(node);
        self.nodes.insert(node.to_owned(), Holder { manager, ..Holder::default() });
    }

    /// A node reports new images, and removed ones in `gone`. It provides images at `addr`; an
    /// empty address means that it does not.
    pub fn handle_images(
        &mut self,
        node: &str,
        addr: String,
        images: Vec<HeldImage>,
        gone: &[String],
    ) {
        let Some(holder) = self.nodes.get_mut(node) else { return };
        holder.addr = addr;
        holder.released.retain(|image| !gone.contains(image));
        for image in gone {
            self.forget(node, image);
        }
        for mut image in images {
            self.forget(node, &image.id);
            image.names.truncate(MAX_NAMES);
            if !self.make_room(node, &image) {
                continue;
            }
            let Some(holder) = self.nodes.get_mut(node) else { return };
            for name in &image.names {
                let version = Version { since: image.since, image: image.id.clone() };
                let name = (name.clone(), image.architecture.clone());
                let reporters = self.names.entry(name).or_default().entry(version);
                *reporters.or_default().of(holder.manager) += 1;
            }
            self.holders.entry(image.id.clone()).or_default().insert(node.to_owned());
            holder.images.insert(image.id.clone(), image);
        }
        self.serve();
    }

    /// A node requests an image by name and architecture, or by id if that is known.
    pub fn handle_request(&mut self, node: &str, ticket: u64, name: Name, image: Option<String>) {
        let Some(holder) = self.nodes.get_mut(node) else { return };
        let key = (node.to_owned(), ticket);
        if holder.wanted >= MAX_REQUESTS || self.requests.contains_key(&key) {
            return self.answer(key, None);
        }
        holder.wanted += 1;
        self.waiting.entry(name.clone()).or_default().push_back(key.clone());
        let request = Request { name, image, tried: BTreeSet::new(), at: Stage::Waiting };
        self.requests.insert(key, request);
        self.serve();
    }

    /// A node could not use its source.
    pub fn handle_failure(&mut self, node: &str, ticket: u64) {
        let key = (node.to_owned(), ticket);
        let Some(request) = self.requests.get_mut(&key) else { return };
        let Stage::Fetching(source) = &request.at else { return }; // a failed pull ends the request
        let source = source.clone();
        request.at = Stage::Waiting;
        request.tried.insert(source.clone());
        self.waiting.entry(request.name.clone()).or_default().push_front(key);
        self.release(&source);
        self.serve();
    }

    /// A request has ended: the node has reported the image, or has given up.
    pub fn handle_end(&mut self, node: &str, ticket: u64) {
        self.end(&(node.to_owned(), ticket));
        self.serve();
    }

    /// A node's session has ended.
    pub fn handle_leave(&mut self, node: &str) {
        let Some(holder) = self.nodes.get(node) else { return };
        for image in holder.images.keys().cloned().collect::<Vec<_>>() {
            self.forget(node, &image);
        }
        let own = (node.to_owned(), 0)..=(node.to_owned(), u64::MAX);
        for key in self.requests.range(own).map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.end(&key);
        }
        self.nodes.remove(node);
        self.serve();
    }

    /// A node wants to delete an image. Returns whether a registry or another node will still have it
    /// under the same names. A manager relies only on managers, as only their tags count.
    pub fn handle_release(&mut self, node: &str, image: &str, in_registry: bool) -> bool {
        let Some((own, held)) =
            self.nodes.get(node).and_then(|own| Some((own, own.images.get(image)?)))
        else {
            return in_registry;
        };
        let is_spare = in_registry
            || self
                .holders_of(image)
                .filter(|other| *other != node)
                .filter_map(|other| self.nodes.get(other))
                .any(|other| {
                    let has_names =
                        |copy: &HeldImage| held.names.iter().all(|name| copy.names.contains(name));
                    (other.manager || !own.manager)
                        && !other.released.contains(image)
                        && other.images.get(image).is_some_and(has_names)
                });
        if is_spare && let Some(own) = self.nodes.get_mut(node) {
            own.released.insert(image.to_owned());
        }
        is_spare
    }

    /// The next answer to send.
    pub fn poll_answer(&mut self) -> Option<ImageAnswer> {
        self.answers.pop_front()
    }

    /// The image that a name stands for, as reported by managers. `None` if there is one for each
    /// architecture.
    pub fn image_of(&self, name: &str) -> Option<&str> {
        let all = self.names.range((name.to_owned(), String::new())..);
        let mut all = all.take_while(|((of, _), _)| of == name).map(|(name, _)| name);
        let only = all.next().filter(|_| all.next().is_none())?;
        self.version_of(only).filter(|(_, proven)| *proven).map(|(v, _)| v.image.as_str())
    }

    /// [`image_of`](Self::image_of), unless the `running` image got that name later. That happens
    /// while the manager that loaded it is down, and a deployment must not return to the older one.
    pub fn successor(&self, name: &str, running: Option<&str>) -> Option<&str> {
        let proven = self.image_of(name)?;
        let (_, versions) = self.names.range((name.to_owned(), String::new())..).next()?;
        let mut newest_first = versions.keys().rev().map(|version| version.image.as_str());
        newest_first.find(|image| *image == proven || Some(*image) == running)
    }

    /// Whether any node has an image with this name.
    pub fn has_name(&self, name: &str) -> bool {
        let mut all = self.names.range((name.to_owned(), String::new())..);
        all.next().is_some_and(|((first, _), _)| first == name)
    }

    /// Nodes that have an image.
    pub fn holders_of(&self, image: &str) -> impl Iterator<Item = &str> {
        self.holders.get(image).into_iter().flatten().map(String::as_str)
    }

    /// Warnings about nodes whose images or names may not all be known.
    pub fn findings(&self, state: &State) -> Vec<Finding> {
        let finding = |(id, holder): (&String, &Holder)| {
            let what = if holder.images.len() >= MAX_OFFERED_IMAGES {
                format!(
                    "the node has {MAX_OFFERED_IMAGES} images or more, and other nodes do not get \
                     the oldest ones from it"
                )
            } else {
                let image = holder.images.values().find(|image| image.names.len() >= MAX_NAMES)?;
                format!(
                    "the image {} has {MAX_NAMES} names or more, and other nodes do not find it \
                     by the remaining names",
                    image.id
                )
            };
            Some(Finding {
                severity: Severity::Warning,
                fault: Fault::TooManyImages,
                object: format!("node {}", state.nodes.get(id)?.hostname()),
                what,
                since: None,
                remedy:
                    "remove what is not needed there: `shoal image prune -a`, or `shoal rmi NAME`"
                        .to_owned(),
            })
        };
        self.nodes.iter().filter_map(finding).collect()
    }

    /// At the bound, forgets a node's image that matters less than this one: one without a name,
    /// else the oldest. Returns whether there is room.
    fn make_room(&mut self, node: &str, image: &HeldImage) -> bool {
        let worth = |image: &HeldImage| (!image.names.is_empty(), image.since);
        let full = self.nodes.get(node).filter(|holder| holder.images.len() >= MAX_OFFERED_IMAGES);
        match full.and_then(|holder| holder.images.values().min_by_key(|held| worth(held))) {
            None => true,
            Some(least) if worth(least) > worth(image) => false,
            Some(least) => {
                let least = least.id.clone();
                self.forget(node, &least);
                true
            }
        }
    }

    fn version_of(&self, name: &Name) -> Option<(&Version, bool)> {
        let versions = self.names.get(name)?;
        let newest = |proven: bool| {
            let mut all = versions.iter().rev();
            all.find(|(_, c)| if proven { c.managers > 0 } else { c.workers > 0 })
        };
        let by_digest = name.0.contains('@');
        newest(true)
            .map(|(version, _)| (version, true))
            .or_else(|| newest(false).filter(|_| by_digest).map(|(version, _)| (version, false)))
    }

    /// Removes an image of a node.
    fn forget(&mut self, node: &str, image: &str) {
        let Some(holder) = self.nodes.get_mut(node) else { return };
        let Some(held) = holder.images.remove(image) else { return };
        let version = Version { since: held.since, image: held.id };
        for name in held.names {
            let name = (name, held.architecture.clone());
            let Some(versions) = self.names.get_mut(&name) else { continue };
            if let Some(reporters) = versions.get_mut(&version) {
                *reporters.of(holder.manager) -= 1;
                if reporters.managers + reporters.workers == 0 {
                    versions.remove(&version);
                }
            }
            if versions.is_empty() {
                self.names.remove(&name);
            }
        }
        if let Some(holders) = self.holders.get_mut(image) {
            holders.remove(node);
            if holders.is_empty() {
                self.holders.remove(image);
            }
        }
    }

    fn end(&mut self, key: &Ticket) {
        let Some(request) = self.requests.remove(key) else { return };
        if let Some(holder) = self.nodes.get_mut(&key.0) {
            holder.wanted -= 1;
        }
        match request.at {
            Stage::Waiting => {
                if let Some(queue) = self.waiting.get_mut(&request.name) {
                    queue.retain(|waiting| waiting != key);
                }
            }
            Stage::Fetching(source) => self.release(&source),
            Stage::Pulling => {
                let left = self.pulling.get_mut(&request.name).map(|pulling| {
                    *pulling -= 1;
                    *pulling
                });
                if left == Some(0) {
                    self.pulling.remove(&request.name);
                    self.send_to_registry(&request.name);
                }
            }
        }
    }

    /// After a pull, waiting nodes get the image from that node if they can use it; the others pull
    /// by themselves.
    fn send_to_registry(&mut self, name: &Name) {
        let queue = self.waiting.remove(name).unwrap_or_default();
        let (rest, alone) = queue.into_iter().partition::<VecDeque<_>, _>(|key| {
            self.requests
                .get(key)
                .is_some_and(|request| !matches!(self.source(key, request).0, FreeHolder::None))
        });
        if !rest.is_empty() {
            self.waiting.insert(name.clone(), rest);
        }
        for key in alone {
            self.pull(key);
        }
    }

    fn release(&mut self, source: &str) {
        // The source may have reconnected meanwhile.
        if let Some(holder) = self.nodes.get_mut(source) {
            holder.uploads = holder.uploads.saturating_sub(1);
        }
    }

    /// Assigns free sources to waiting requests.
    fn serve(&mut self) {
        for name in self.waiting.keys().cloned().collect::<Vec<_>>() {
            let mut passed = 0;
            while passed < MAX_WAITING_CHECKED {
                let key = self.waiting.get(&name).and_then(|queue| queue.get(passed)).cloned();
                let Some(key) = key else { break };
                if self.serve_one(&name, &key) {
                    self.waiting.get_mut(&name).and_then(|queue| queue.remove(passed));
                } else {
                    passed += 1;
                }
            }
            if self.waiting.get(&name).is_some_and(VecDeque::is_empty) {
                self.waiting.remove(&name);
            }
        }
    }

    /// Whether the request has an answer and need not wait.
    fn serve_one(&mut self, name: &Name, key: &Ticket) -> bool {
        let Some(request) = self.requests.get(key) else { return true };
        match self.source(key, request) {
            (FreeHolder::Free(node), Some((version, proven))) => {
                self.last.clone_from(&node);
                let Some(holder) = self.nodes.get_mut(&node) else { return false };
                holder.uploads += 1;
                let Version { since, image } = version;
                let addr = holder.addr.clone();
                if let Some(request) = self.requests.get_mut(key) {
                    request.at = Stage::Fetching(node.clone());
                }
                let source = ImageSource { node, addr, image, since, proven };
                self.answer(key.clone(), Some(source));
                true
            }
            (FreeHolder::None, _)
                if !request.tried.is_empty() || !self.pulling.contains_key(name) =>
            {
                self.pull(key.clone());
                true
            }
            _ => false,
        }
    }

    fn pull(&mut self, key: Ticket) {
        if let Some(request) = self.requests.get_mut(&key) {
            request.at = Stage::Pulling;
            *self.pulling.entry(request.name.clone()).or_default() += 1;
        }
        self.answer(key, None);
    }

    /// A source for a request, and the version of the image.
    fn source(&self, key: &Ticket, request: &Request) -> (FreeHolder, Option<(Version, bool)>) {
        let known = request.image.as_ref().filter(|image| self.holders.contains_key(*image));
        let found = match known {
            Some(image) => {
                let holder = self.holders[image].first().and_then(|node| self.nodes.get(node));
                let since = holder.and_then(|h| h.images.get(image)).map_or(0, |held| held.since);
                Some((Version { since, image: image.clone() }, true))
            }
            None => {
                self.version_of(&request.name).map(|(version, proven)| (version.clone(), proven))
            }
        };
        let Some((version, _)) = &found else { return (FreeHolder::None, None) };
        (self.free_holder(&version.image, &key.0, &request.tried), found)
    }

    fn free_holder(&self, image: &str, requester: &str, tried: &BTreeSet<String>) -> FreeHolder {
        let Some(all) = self.holders.get(image) else { return FreeHolder::None };
        let after = all.range::<str, _>((Excluded(self.last.as_str()), Unbounded));
        let seen = after.chain(all.iter()).take(MAX_HOLDERS_CHECKED.min(2 * all.len()));
        let able = seen
            .filter(|node| *node != requester && !tried.contains(*node))
            .filter_map(|node| Some((node, self.nodes.get(node)?)))
            .filter(|(_, holder)| !holder.addr.is_empty());
        let least = able.min_by_key(|(_, holder)| holder.uploads);
        match least {
            Some((node, holder)) if holder.uploads < MAX_UPLOADS => FreeHolder::Free(node.clone()),
            Some(_) => FreeHolder::Busy,
            None => FreeHolder::None,
        }
    }

    fn answer(&mut self, (node, ticket): Ticket, source: Option<ImageSource>) {
        self.answers.push_back(ImageAnswer { node, ticket, source });
    }
}

impl Reporters {
    fn of(&mut self, manager: bool) -> &mut usize {
        if manager { &mut self.managers } else { &mut self.workers }
    }
}

#[cfg(test)]
mod tests;
