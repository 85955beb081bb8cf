//! The changes of the node's images since the last report to the leader. Pure.
use shoal_images::Held;
use shoal_model::MAX_OFFERED_IMAGES;
use shoal_rpc::{HeldImage, ImagesHeld};
use std::{cmp::Reverse, collections::BTreeMap};

/// Most images in one message. Each has a few hundred bytes.
const MAX_PER_MESSAGE: usize = 200;

/// Images by id.
pub(crate) type Inventory = BTreeMap<String, Held>;

/// The images that the leader would keep. The others do not count as reported, so that they are
/// reported when a prune has made room.
pub(crate) fn offered(all: Inventory) -> Inventory {
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, held)| {
        Reverse((!held.names.is_empty() || !held.pulled.is_empty(), held.since))
    });
    all.into_iter().take(MAX_OFFERED_IMAGES).collect()
}

/// Messages with the changes from `sent` to `now`. There is always at least one, which has the
/// address.
pub(crate) fn messages(sent: &Inventory, now: &Inventory, addr: &str) -> Vec<ImagesHeld> {
    let changed: Vec<HeldImage> = now
        .iter()
        .filter(|(id, held)| sent.get(*id) != Some(held))
        .map(|(id, held)| HeldImage {
            id: id.clone(),
            names: names(held),
            since: held.since,
            architecture: held.architecture.clone(),
        })
        .collect();
    let gone: Vec<String> = sent.keys().filter(|id| !now.contains_key(*id)).cloned().collect();
    let count = changed.len().max(gone.len()).div_ceil(MAX_PER_MESSAGE).max(1);
    let (mut changed, mut gone) = (changed.into_iter(), gone.into_iter());
    let message = |_| ImagesHeld {
        addr: addr.to_owned(),
        images: changed.by_ref().take(MAX_PER_MESSAGE).collect(),
        gone: gone.by_ref().take(MAX_PER_MESSAGE).collect(),
    };
    (0..count).map(message).collect()
}

/// The form in which the leader knows a tag that came from a registry.
pub fn name_of_pulled(name: &str) -> String {
    format!("~{name}")
}

fn names(held: &Held) -> Vec<String> {
    held.names.iter().cloned().chain(held.pulled.iter().map(|name| name_of_pulled(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sent() -> impl Strategy<Value = Inventory> {
        let held = (0..3_i64).prop_map(|since| Held {
            names: vec![format!("n{since}")],
            since,
            architecture: "arm64".to_owned(),
            pulled: Vec::new(),
        });
        prop::collection::btree_map("[a-z]{1,2}", held, 0..300)
    }

    #[test]
    fn the_newest_images_with_a_name_are_offered() {
        let held = |since: i64| {
            let names = Vec::from_iter((since < 1_001).then(|| format!("n{since}")));
            (since.to_string(), Held { names, since, architecture: String::new(), pulled: vec![] })
        };
        assert_eq!(offered((0..1_002).map(held).collect()), (1..1_001).map(held).collect());
    }

    proptest! {
        #[test]
        fn messages_lead_from_the_sent_inventory_to_the_present_one(before in sent(), now in sent()) {
            let mut known = before.clone();
            for message in messages(&before, &now, "a") {
                prop_assert_eq!(&message.addr, "a");
                prop_assert!(message.images.len() <= MAX_PER_MESSAGE && message.gone.len() <= MAX_PER_MESSAGE);
                known.retain(|id, _| !message.gone.contains(id));
                known.extend(message.images.into_iter().map(|image| {
                    let (names, since, architecture) = (image.names, image.since, image.architecture);
                    (image.id, Held { names, since, architecture, pulled: Vec::new() })
                }));
            }
            prop_assert_eq!(known, now);
        }
    }
}
