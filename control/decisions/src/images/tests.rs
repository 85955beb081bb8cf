//! Tests of the image directory.
use super::*;
use proptest::prelude::*;

const WEB: &str = "docker.io/library/web:1";
const PINNED: &str = "docker.io/library/web@sha256:d";

fn image(id: &str, name: &str, since: i64) -> HeldImage {
    let (id, names) = (id.to_owned(), vec![name.to_owned()]);
    HeldImage { id, names, since, architecture: "amd64".to_owned() }
}

fn on_amd64(name: &str) -> Name {
    (name.to_owned(), "amd64".to_owned())
}

/// Nodes `n0`, `n1`, …; the first one is a manager.
fn directory(nodes: usize) -> ImageDirectory {
    let mut all = ImageDirectory::default();
    for index in 0..nodes {
        all.handle_join(&format!("n{index}"), index == 0);
        all.handle_images(&format!("n{index}"), format!("addr{index}"), Vec::new(), &[]);
    }
    all
}

/// Answers since the last call: node and source (`-`: the registry).
fn answers(all: &mut ImageDirectory) -> Vec<String> {
    let next = std::iter::from_fn(|| all.poll_answer());
    let text = next.map(|a| match a.source {
        Some(source) => format!("{}<{}:{}", a.node, source.node, source.image),
        None => format!("{}<-", a.node),
    });
    text.collect()
}

fn has(all: &mut ImageDirectory, node: &str, image: HeldImage) {
    let addr = all.nodes[node].addr.clone();
    all.handle_images(node, addr, vec![image], &[]);
}

#[test]
fn a_deployment_keeps_a_newer_image_whose_manager_is_down() {
    let mut all = directory(2);
    has(&mut all, "n0", image("old", WEB, 1));
    has(&mut all, "n1", image("new", WEB, 2));
    assert_eq!(all.successor(WEB, Some("new")), Some("new"));
    assert_eq!(all.successor(WEB, Some("old")), Some("old"), "a worker's tag does not count");
    has(&mut all, "n0", image("newest", WEB, 3));
    assert_eq!(all.successor(WEB, Some("new")), Some("newest"));
}

#[test]
fn the_newest_load_on_a_manager_wins_and_a_worker_s_tag_does_not_count() {
    let mut all = directory(4);
    all.handle_join("n1", true);
    all.handle_images("n1", "addr1".into(), vec![image("new", WEB, 2)], &[]);
    has(&mut all, "n0", image("old", WEB, 1));
    has(&mut all, "n2", image("evil", WEB, 9));
    assert_eq!(all.image_of(WEB), Some("new"));
    all.handle_request("n3", 1, on_amd64(WEB), None);
    assert_eq!(answers(&mut all), ["n3<n1:new"]);
    all.handle_images("n1", "addr1".into(), Vec::new(), &["new".to_owned()]);
    assert_eq!(all.image_of(WEB), Some("old"));
    all.handle_leave("n0");
    assert_eq!(all.image_of(WEB), None);
}

#[test]
fn a_digest_that_only_workers_know_has_to_be_proved() {
    let mut all = directory(3);
    has(&mut all, "n1", image("a", PINNED, 1));
    assert_eq!(all.image_of(PINNED), None);
    all.handle_request("n2", 1, on_amd64(PINNED), None);
    let source = all.poll_answer().unwrap().source.unwrap();
    assert_eq!((source.image.as_str(), source.proven), ("a", false));
    has(&mut all, "n0", image("a", PINNED, 1));
    all.handle_failure("n2", 1);
    assert!(all.poll_answer().unwrap().source.unwrap().proven);
}

#[test]
fn a_known_image_comes_by_its_id_whatever_its_name_stands_for_by_now() {
    let mut all = directory(3);
    has(&mut all, "n1", image("old", WEB, 1));
    has(&mut all, "n0", image("new", WEB, 2));
    all.handle_request("n2", 1, on_amd64(WEB), Some("old".to_owned()));
    assert_eq!(answers(&mut all), ["n2<n1:old"]);
    all.handle_end("n2", 1);
    all.handle_leave("n1");
    all.handle_request("n2", 2, on_amd64(WEB), Some("old".to_owned()));
    assert_eq!(answers(&mut all), ["n2<n0:new"], "better than none");
}

#[test]
fn each_kind_of_processor_has_its_own_image_of_a_name() {
    let mut all = directory(4);
    has(&mut all, "n0", image("a", PINNED, 1));
    let for_arm = HeldImage { architecture: "arm64".to_owned(), ..image("b", PINNED, 2) };
    all.handle_request("n2", 1, (PINNED.to_owned(), "arm64".to_owned()), None);
    assert_eq!(answers(&mut all), ["n2<-"]);
    assert_eq!(all.image_of(PINNED), Some("a"));
    has(&mut all, "n2", for_arm);
    assert_eq!(all.image_of(PINNED), None);
    all.handle_request("n3", 1, on_amd64(PINNED), None);
    assert_eq!(answers(&mut all), ["n3<n0:a"]);
}

#[test]
fn one_node_pulls_and_the_others_wait_for_it() {
    let mut all = directory(5);
    for node in ["n1", "n2", "n3", "n4"] {
        all.handle_request(node, 1, on_amd64(PINNED), None);
    }
    assert_eq!(answers(&mut all), ["n1<-"]);
    has(&mut all, "n1", image("a", PINNED, 1));
    all.handle_end("n1", 1);
    assert_eq!(answers(&mut all), ["n2<n1:a", "n3<n1:a"], "it gives to two at a time");
    has(&mut all, "n2", image("a", PINNED, 2));
    assert_eq!(answers(&mut all), ["n4<n2:a"]);
}

#[test]
fn if_the_pull_fails_all_pull_at_once() {
    let mut all = directory(4);
    for node in ["n1", "n2", "n3"] {
        all.handle_request(node, 1, on_amd64(PINNED), None);
    }
    assert_eq!(answers(&mut all), ["n1<-"]);
    all.handle_end("n1", 1);
    assert_eq!(answers(&mut all), ["n2<-", "n3<-"]);
    // The same if the node that pulls leaves.
    let mut all = directory(3);
    all.handle_request("n1", 1, on_amd64(PINNED), None);
    all.handle_request("n2", 1, on_amd64(PINNED), None);
    all.handle_leave("n1");
    assert_eq!(answers(&mut all), ["n1<-", "n2<-"]);
}

#[test]
fn who_fails_with_all_nodes_asks_the_registry() {
    let mut all = directory(3);
    has(&mut all, "n0", image("a", PINNED, 1));
    has(&mut all, "n1", image("a", PINNED, 1));
    all.handle_request("n2", 1, on_amd64(PINNED), None);
    let first = answers(&mut all);
    all.handle_failure("n2", 1);
    let second = answers(&mut all);
    all.handle_failure("n2", 1);
    assert_eq!(answers(&mut all), ["n2<-"]);
    let mut both = [first, second].concat();
    both.sort();
    assert_eq!(both, ["n2<n0:a", "n2<n1:a"]);
}

#[test]
fn a_node_without_uploads_is_never_a_source() {
    let mut all = directory(3);
    all.handle_images("n0", String::new(), vec![image("a", WEB, 1)], &[]);
    all.handle_request("n2", 1, on_amd64(WEB), None);
    assert_eq!(answers(&mut all), ["n2<-"]);
}

proptest! {
    /// Nodes join, request, fail, end and leave in any order. No node has too many uploads, each
    /// request gets one answer, and none waits when nothing is in progress.
    #[test]
    fn every_request_is_answered_in_the_end(
        nodes in 2..12_usize,
        steps in prop::collection::vec((0..12_usize, 0..6_u8), 0..80),
    ) {
        let mut all = directory(nodes);
        // Open requests, and whether they were answered.
        let mut open: BTreeMap<String, bool> = BTreeMap::new();
        let name = |index: usize| format!("n{}", index % nodes);
        let check = |all: &mut ImageDirectory, open: &mut BTreeMap<String, bool>| {
            while let Some(answer) = all.poll_answer() {
                if let Some(answered) = open.get_mut(&answer.node) {
                    prop_assert!(!*answered, "{} is answered twice", answer.node);
                    *answered = true;
                }
                if let Some(source) = answer.source {
                    prop_assert_ne!(source.node, answer.node);
                }
            }
            for holder in all.nodes.values() {
                prop_assert!(holder.uploads <= MAX_UPLOADS);
            }
            Ok(())
        };
        let finish = |all: &mut ImageDirectory, node: &str, well: bool| {
            if well {
                has(all, node, image("a", PINNED, 1));
            }
            all.handle_end(node, 1);
        };
        for (index, step) in steps {
            let node = name(index);
            match (step, open.get(&node).copied()) {
                (0 | 1, None) => {
                    open.insert(node.clone(), false);
                    all.handle_request(&node, 1, on_amd64(PINNED), None);
                }
                (2, Some(true)) => {
                    open.insert(node.clone(), !matches!(
                        all.requests[&(node.clone(), 1)].at, Stage::Fetching(_)
                    ));
                    all.handle_failure(&node, 1);
                }
                (3 | 4, Some(true)) => {
                    open.remove(&node);
                    finish(&mut all, &node, step == 3);
                }
                (5, _) => {
                    open.remove(&node);
                    all.handle_join(&node, false);
                    all.handle_images(&node, "addr".to_owned(), Vec::new(), &[]);
                }
                _ => {}
            }
            check(&mut all, &mut open)?;
        }
        while let Some(node) = open.iter().find(|(_, answered)| **answered).map(|(n, _)| n.clone()) {
            open.remove(&node);
            finish(&mut all, &node, true);
            check(&mut all, &mut open)?;
        }
        prop_assert!(open.is_empty(), "{open:?} wait for ever");
        prop_assert!(all.requests.is_empty() && all.waiting.is_empty() && all.pulling.is_empty());
    }
}

#[test]
fn at_the_bound_images_without_a_name_go_first_and_then_the_oldest() {
    let mut all = directory(1);
    let bound = i64::try_from(MAX_OFFERED_IMAGES).unwrap();
    let tag = |n: i64| format!("docker.io/library/web:c{n}");
    (1..bound).for_each(|n| has(&mut all, "n0", image(&format!("i{n}"), &tag(n), n)));
    let mut world = crate::testing::World::new();
    world.node("n0");
    assert_eq!(all.findings(&world.state), []);

    has(&mut all, "n0", HeldImage { names: Vec::new(), ..image("nameless", "", bound) });
    has(&mut all, "n0", image("new", WEB, bound + 1));
    assert_eq!((all.image_of(WEB), all.image_of(&tag(1))), (Some("new"), Some("i1")));
    has(&mut all, "n0", image("newer", WEB, bound + 2));
    assert_eq!((all.image_of(WEB), all.image_of(&tag(1))), (Some("newer"), None));
    has(&mut all, "n0", image("ancient", &tag(0), 0));
    assert_eq!((all.image_of(&tag(0)), all.nodes["n0"].images.len()), (None, MAX_OFFERED_IMAGES));
    assert_eq!(all.findings(&world.state)[0].fault, Fault::TooManyImages);
}
