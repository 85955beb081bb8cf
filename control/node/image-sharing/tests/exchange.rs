//! Images between real exchanges: a leading manager and workers that serve and fetch, over TLS on
//! loopback.

mod support;

use serde_json::json;
use shoal_images::Reference;
use shoal_test_support::eventually_async;
use std::sync::atomic::{AtomicUsize, Ordering};
use support::{Cluster, FakeNode, digest, image_of, wanted};
use tonic::{Code, Status};

#[tokio::test(flavor = "multi_thread")]
async fn an_image_loaded_on_a_manager_reaches_every_node_without_a_registry() {
    let cluster = Cluster::start().await;
    let workers = [cluster.worker().await, cluster.worker().await, cluster.worker().await];
    let id = cluster.manager.load("app:1", &[b"base", b"top"]);
    cluster.known("app:1", &id).await;
    for worker in &workers {
        worker.provide("app:1", async { Err("a registry was asked") }).await.unwrap();
        let image = worker.images.resolve("app:1").unwrap();
        assert_eq!(image.id, id);
        assert_eq!(image.layers, cluster.manager.images.resolve("app:1").unwrap().layers);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_many_nodes_one_pulls_and_the_others_fetch_it_with_a_proof() {
    let cluster = Cluster::start().await;
    let mut workers = Vec::new();
    for _ in 0..6 {
        workers.push(cluster.worker().await);
    }
    let (layers, pulls) = ([b"one".as_slice(), b"two"], AtomicUsize::new(0));
    let (config, _) = image_of(&layers);
    let manifest = json!({ "config": { "digest": digest(&config) } }).to_string();
    let name = format!("registry.example/app@{}", digest(manifest.as_bytes()));
    let all = workers.iter().map(|worker| {
        let pull = async {
            pulls.fetch_add(1, Ordering::Relaxed);
            worker.pull(&name, &manifest, &layers);
            Ok::<_, &str>(())
        };
        worker.provide(&name, pull)
    });
    for result in futures_util::future::join_all(all).await {
        result.unwrap();
    }
    assert_eq!(pulls.load(Ordering::Relaxed), 1);
    for worker in &workers {
        assert_eq!(worker.images.resolve(&name).unwrap().id, digest(&config));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_that_a_source_has_pulled_counts_as_pulled_here_too() {
    let cluster = Cluster::start().await;
    let worker = cluster.worker().await;
    let id = cluster.manager.pull_tag("app:1", &[b"base"]);
    cluster.held(&cluster.manager, &id).await;
    worker.provide("app:1", async { Err("the registry does not answer") }).await.unwrap();
    assert!(worker.images.is_pulled(&Reference::parse("app:1").unwrap()));

    let id = cluster.manager.load("other:1", &[b"other"]);
    cluster.known("other:1", &id).await;
    worker.provide("other:1", async { Err("a registry was asked") }).await.unwrap();
    assert!(!worker.images.is_pulled(&Reference::parse("other:1").unwrap()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_cannot_choose_what_others_run() {
    let cluster = Cluster::start().await;
    let (evil, other) = (cluster.worker().await, cluster.worker().await);
    // By a tag, and by a digest whose manifests do not lead to its image.
    let id = evil.load("app:1", &[b"evil"]);
    let wrong = json!({ "config": { "digest": digest(b"good") } }).to_string();
    let pinned = format!("app@{}", digest(wrong.as_bytes()));
    evil.pull(&pinned, &wrong, &[b"evil"]);
    cluster.held(&evil, &id).await;
    for name in ["app:1", &pinned] {
        let refused = other.provide(name, async { Err("the registry was asked") }).await;
        assert_eq!(refused.unwrap_err(), "the registry was asked", "{name}");
        assert!(other.images.resolve(name).is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_breaks_off_or_sends_wrong_bytes_is_skipped() {
    // The manager knows which image the name means, but does not serve it at first.
    let mut cluster = Cluster::start_without_serving().await;
    let asks = cluster.worker().await;
    let (config, layers) = image_of(&[b"base"]);
    let id = cluster.manager.load("app:1", &[b"base"]);
    cluster.known("app:1", &id).await;
    type Answer = fn(&[u8]) -> Vec<Result<Vec<u8>, Status>>;
    let answers: [Answer; 4] = [
        |layer| vec![Ok(layer[..700].to_vec()), Err(Status::data_loss("broken"))],
        |layer| vec![Ok(layer[..700].to_vec())],
        |layer| vec![Ok(layer.iter().map(|byte| byte ^ 1).collect())],
        |_| vec![Err(Status::not_found("none"))],
    ];
    for answer in answers {
        let (config, layer, own) = (config.clone(), layers[0].clone(), id.clone());
        let answer = move |digest: &str| match digest == own {
            true => vec![Ok(config.clone())],
            false => answer(&layer),
        };
        let fake = FakeNode::start(&cluster, &id, answer).await;
        let failed = asks.provide("app:1", async { Err("the registry was asked") }).await;
        assert_eq!(failed.unwrap_err(), "the registry was asked");
        assert_eq!(fake.asked.load(Ordering::Relaxed), 2, "configuration and layer");
        assert!(asks.images.list().unwrap().is_empty(), "half an image is visible");
        fake.end(&cluster, &id).await;
    }
    cluster.serve_on_manager();
    // The leader receives the new address a moment later.
    eventually_async("the manager serves the image", async || {
        asks.provide("app:1", async { Err("the registry was asked") }).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_own_store_fails_reports_that_instead_of_asking_the_registry() {
    let cluster = Cluster::start().await;
    let worker = cluster.worker().await;
    let id = cluster.manager.load("app:1", &[b"base"]);
    cluster.known("app:1", &id).await;
    worker.break_store();
    let failed = worker.provide("app:1", async { Err("the registry was asked") }).await;
    let error = failed.unwrap_err();
    assert!(error.contains("cannot create a temporary directory in"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_layer_is_resumed_where_it_stopped() {
    let cluster = Cluster::start_without_serving().await;
    let (serves, asks) = (cluster.worker().await, cluster.worker().await);
    let (config, layers) = image_of(&[&[7; 600_000]]);
    let id = serves.load("app:1", &[&[7; 600_000]]);
    let rest = asks.get_after(300_001, &serves, &digest(&layers[0])).await.unwrap();
    assert!(rest == layers[0][300_001..]);

    let id_of_manager = cluster.manager.load("app:1", &[&[7; 600_000]]);
    assert_eq!(id_of_manager, id);
    cluster.known("app:1", &id).await;
    drop(serves);
    let (own, layer, times) = (id.clone(), layers[0].clone(), AtomicUsize::new(0));
    let answer = move |digest: &str| match digest == own {
        true => vec![Ok(config.clone())],
        false if times.fetch_add(1, Ordering::Relaxed) == 0 => {
            vec![Ok(layer[..700].to_vec()), Err(Status::unavailable("connection lost"))]
        }
        false => vec![Ok(layer[700..].to_vec())],
    };
    let fake = FakeNode::start(&cluster, &id, answer).await;
    asks.provide("app:1", async { Err("the registry was asked") }).await.unwrap();
    assert_eq!(fake.asked.load(Ordering::Relaxed), 3, "configuration, and the layer twice");
    assert_eq!(fake.offset.load(Ordering::Relaxed), 700);
    assert_eq!(asks.images.resolve("app:1").unwrap().id, id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_continues_where_it_stopped_after_its_source_and_the_registry_have_failed() {
    let cluster = Cluster::start_without_serving().await;
    let asks = cluster.worker().await;
    let (config, layers) = image_of(&[&[7; 600_000]]);
    let id = cluster.manager.load("app:1", &[&[7; 600_000]]);
    cluster.known("app:1", &id).await;
    let own = id.clone();
    let times = AtomicUsize::new(0);
    let answer = move |digest: &str| {
        if digest == own {
            return vec![Ok(config.clone())];
        }
        match times.fetch_add(1, Ordering::Relaxed) {
            // Like silence, this error ends the attempt with this source.
            0 => vec![Ok(layers[0][..400_000].to_vec()), Err(Status::resource_exhausted("busy"))],
            _ => vec![Ok(layers[0][400_000..].to_vec())],
        }
    };
    let fake = FakeNode::start(&cluster, &id, answer).await;
    asks.provide("app:1", async { Err("the registry is out of reach") }).await.unwrap();
    assert_eq!(fake.offset.load(Ordering::Relaxed), 400_000);
    assert_eq!(asks.images.resolve("app:1").unwrap().id, id);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_nodes_of_the_cluster_get_content_and_only_images() {
    let cluster = Cluster::start().await;
    let (serves, asks) = (cluster.worker().await, cluster.worker().await);
    let id = serves.load("app:1", &[b"base"]);
    cluster.held(&serves, &id).await;
    let get = async |digest: &str| asks.get(&serves, digest).await.map_err(|s| s.code());
    assert_eq!(digest(&get(&id).await.unwrap()), id);
    for none in ["", "../index.json", "/etc/passwd", &digest(b"absent")] {
        assert_eq!(get(none).await, Err(Code::NotFound), "{none:?}");
    }
    cluster.remove(&asks).await;
    assert_eq!(get(&id).await, Err(Code::NotFound));
    let refusal = asks.get(&serves, &id).await.unwrap_err();
    assert!(refusal.message().contains("not in this swarm any more"), "{refusal}");
}

#[test]
fn a_name_with_a_digest_is_known_by_that() {
    let pinned = format!("app:1@{}", digest(b""));
    assert_eq!(wanted(&pinned).name, Reference::parse(&pinned).unwrap());
}
