//! Events of this node's containers, images, volumes and networks in Docker's form.
use super::{
    Events,
    event::{Event, Scope},
};
use chrono::{DateTime, Utc};
use shoal_containers::{ContainerEvent, MountPoint, Runtime};
use shoal_images::{ImageEvent, ImageStore};
use shoal_model::Timestamp;
use shoal_network::NetworkEvent;
use shoal_standalone::Standalone;
use shoal_volumes::VolumeEvent;
use std::collections::BTreeMap;
use tokio::sync::broadcast::{
    Receiver,
    error::{RecvError, TryRecvError},
};

/// Publishes the events of this node from now on. The future never completes.
pub(crate) fn follow(
    publisher: Events,
    runtime: Runtime,
    images: &ImageStore,
    standalone: &Standalone,
) -> impl Future<Output = ()> + Send + use<> {
    let mut containers = runtime.events();
    let mut images = images.events();
    let mut volumes = runtime.volumes().events();
    let mut networks = standalone.network_events();
    let mut requests = publisher.0.of_node.requests();
    async move {
        let with_mount = |event: &VolumeEvent| {
            let container = event.container.as_ref();
            let container = container.and_then(|id| runtime.inspect(id).ok());
            let mounts = container.map(|container| container.mounts).unwrap_or_default();
            of_volume(event, mounts.iter().find(|mount| mount.name == event.name))
        };
        loop {
            let event = tokio::select! {
                event = containers.recv() => event.map(|event| of_container(&event)),
                event = images.recv() => event.map(|event| of_image(&event)),
                event = networks.recv() => event.map(|event| of_network(&event)),
                event = volumes.recv() => event.map(|event| with_mount(&event)),
                () = requests.arrival() => {
                    let request = requests.latest();
                    let mut waiting = Vec::new();
                    waiting.extend(queued(&mut containers).map(|event| of_container(&event)));
                    waiting.extend(queued(&mut images).map(|event| of_image(&event)));
                    waiting.extend(queued(&mut networks).map(|event| of_network(&event)));
                    waiting.extend(queued(&mut volumes).map(|event| with_mount(&event)));
                    waiting.sort_by_key(|event| event.time);
                    waiting.into_iter().for_each(|event| publisher.publish(event));
                    requests.answer(request);
                    continue;
                }
            };
            match event {
                Ok(event) => publisher.publish(event),
                Err(RecvError::Lagged(missed)) => warn_of_loss(missed),
                // The parts of the daemon that send events end with it.
                Err(RecvError::Closed) => return,
            }
        }
    }
}

/// The events that wait now. Later ones are left, so that a busy sender cannot delay a query.
fn queued<T: Clone>(receiver: &mut Receiver<T>) -> impl Iterator<Item = T> {
    (0..receiver.len()).filter_map(|_| match receiver.try_recv() {
        Ok(event) => Some(event),
        Err(TryRecvError::Lagged(missed)) => {
            warn_of_loss(missed);
            None
        }
        Err(TryRecvError::Empty | TryRecvError::Closed) => None,
    })
}

fn warn_of_loss(missed: u64) {
    tracing::warn!(missed, "this node has more events than can be published");
}

fn event(
    kind: &'static str,
    time: DateTime<Utc>,
    action: &str,
    id: &str,
    attributes: BTreeMap<String, String>,
) -> Event {
    Event {
        kind,
        action: action.to_owned(),
        id: id.to_owned(),
        attributes,
        labels: BTreeMap::new(),
        scope: Scope::Local,
        time: Timestamp(time.timestamp_nanos_opt().unwrap_or(i64::MAX)),
    }
}

fn pair(key: &str, value: &str) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

fn of_container(e: &ContainerEvent) -> Event {
    let mut attributes = e.attributes.clone();
    attributes.extend(e.labels.iter().map(|(key, value)| pair(key, value)));
    attributes.extend([pair("image", &e.image), pair("name", &e.name)]);
    event("container", e.time, &e.action, &e.id, attributes)
}

fn of_image(e: &ImageEvent) -> Event {
    let labels = e.labels.iter().map(|(key, value)| pair(key, value));
    // A prune has no name.
    let name = Some(pair("name", &e.name)).filter(|(_, name)| !name.is_empty());
    let attributes = labels.chain(name).collect();
    event("image", e.time, &e.action, &e.id, attributes)
}

fn of_network(e: &NetworkEvent) -> Event {
    let kind = e.network.driver_name();
    let mut attributes = BTreeMap::from([pair("name", &e.network.name), pair("type", kind)]);
    attributes.extend(e.container.as_ref().map(|container| pair("container", container)));
    event("network", e.time, e.action, &e.network.id, attributes)
}

/// `mount` is that of the event's container, if it still exists.
fn of_volume(e: &VolumeEvent, mount: Option<&MountPoint>) -> Event {
    let mut attributes = BTreeMap::from([pair("driver", &e.driver)]);
    attributes.extend(e.container.as_ref().map(|container| pair("container", container)));
    if let Some(mount) = mount.filter(|_| e.action == "mount") {
        attributes.extend([
            pair("destination", &mount.destination.to_string_lossy()),
            pair("read/write", if mount.read_write { "true" } else { "false" }),
            pair("propagation", mount.propagation),
        ]);
    }
    event("volume", e.time, e.action, &e.name, attributes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_container_s_event_has_its_labels_image_and_name() {
        let json = of_container(&ContainerEvent {
            time: DateTime::from_timestamp(5, 7).unwrap(),
            id: "c1".to_owned(),
            name: "web".to_owned(),
            image: "app:1".to_owned(),
            labels: BTreeMap::from([pair("com.docker.compose.project", "shop")]),
            action: "die".to_owned(),
            attributes: BTreeMap::from([pair("exitCode", "137")]),
        })
        .json();
        let attributes = json!({
            "com.docker.compose.project": "shop", "exitCode": "137", "image": "app:1", "name": "web",
        });
        assert_eq!(json["Actor"], json!({ "ID": "c1", "Attributes": attributes }));
        assert_eq!(
            (&json["scope"], &json["timeNano"]),
            (&json!("local"), &json!(5_000_000_007_i64))
        );
    }

    #[test]
    fn a_volume_s_event_says_where_it_is_mounted() {
        let event = |action| VolumeEvent {
            time: DateTime::UNIX_EPOCH,
            action,
            name: "data".to_owned(),
            driver: "local".to_owned(),
            container: Some("c1".to_owned()),
        };
        let mount = MountPoint { destination: "/d".into(), ..MountPoint::default() };
        let attributes =
            |action| of_volume(&event(action), Some(&mount)).json()["Actor"]["Attributes"].take();
        let unmount = json!({ "driver": "local", "container": "c1" });
        assert_eq!(attributes("unmount"), unmount);
        assert_eq!(attributes("mount")["destination"], "/d");
        assert_eq!(attributes("mount")["read/write"], "false");
    }
}
