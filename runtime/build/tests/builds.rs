//! Builds with the Buildah in `PATH`, without a daemon and without a network.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

#[path = "builds/syntax.rs"]
mod syntax;

use base64::{Engine, engine::general_purpose::STANDARD};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_build::{Build, BuildError, Builder, BuilderConfig, Network, Options, Prune, Secrets};
use shoal_images::{Cancel, ImageStore, Reference, testimage};
use shoal_test_support::until;
use std::{
    collections::BTreeSet,
    fs,
    io::Cursor,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tar::{EntryType, Header};
use tempfile::TempDir;
use tokio::{
    sync::{mpsc, watch},
    task::block_in_place,
};

const KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

struct Node {
    directory: TempDir,
    cgroup: String,
    images: Arc<ImageStore>,
    builder: Arc<Builder>,
    /// The output of all builds so far.
    output: watch::Sender<String>,
}

impl Node {
    /// It has the image `base`. With `disk`, its builds have a file system of that size.
    async fn new(cache_size: u64, disk: Option<&std::ffi::CStr>) -> Node {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        let images = Arc::new(ImageStore::open(&path("images")).unwrap());
        let layer = testimage::busybox_layer(Path::new("/bin/busybox"), &[]).unwrap();
        let config = json!({ "Healthcheck": { "Test": ["CMD", "true"] }, "Env": ["PATH=/bin"] });
        images.load(&*testimage::docker_archive("base:latest", config, &[layer]).unwrap()).unwrap();
        let (data, run) = (path("build"), path("run"));
        if let Some(options) = disk {
            fs::create_dir(&data).unwrap();
            mount("tmpfs", &data, "tmpfs", MountFlags::empty(), options).unwrap();
        }
        let cgroup = format!("shoal-build-test{}", directory.path().file_name().unwrap().display());
        let config = BuilderConfig {
            data,
            run,
            cgroup_parent: cgroup.clone(),
            cache_size,
            host_cgroupns: false,
        };
        let builder = Builder::open(config, images.clone()).await;
        Node { builder, directory, cgroup, images, output: watch::Sender::default() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The client leaves at a line that is `leave`. Returns the result and the output.
    async fn run(
        &self,
        tar: Vec<u8>,
        options: Options,
        secrets: Secrets,
    ) -> (Result<String, BuildError>, String) {
        let receive = || self.builder.receive(Cursor::new(tar), options, &Cancel::default());
        let context = match block_in_place(receive) {
            Ok(context) => context,
            Err(error) => return (Err(error), String::new()),
        };
        let bases = context.bases().iter().map(|base| self.images.resolve(&base.name).unwrap().id);
        let (bases, (output, mut lines)) = (bases.collect(), mpsc::channel::<String>(1));
        let read = async move {
            let mut text = String::new();
            while let Some(line) = lines.recv().await.filter(|line| line != "leave\n") {
                text += &line;
                self.output.send_modify(|all| *all += &line);
            }
            text
        };
        let build = Build { context, bases, network: Network::default(), secrets, output };
        tokio::join!(self.builder.build(build), read)
    }

    async fn build(&self, dockerfile: &str) -> (Result<String, BuildError>, String) {
        self.run(tar(&[("Dockerfile", dockerfile)], 0), app(), Secrets::default()).await
    }

    /// Builds from a context whose files the node keeps. `list` has `|` between its entries.
    async fn with_list(&self, files: &[(&str, &str)], list: &str) -> Result<String, BuildError> {
        let (name, list) = (format!(".{KEY}"), format!("{list}|").replace('|', "\0"));
        let files = [files, &[("Dockerfile", "FROM base\nCOPY . /src"), (&name, &list)]].concat();
        let options = Options { context_key: Some(KEY.parse().unwrap()), ..app() };
        self.run(tar(&files, 100), options, Secrets::default()).await.0
    }

    fn kept(&self) -> BTreeSet<String> {
        self.builder.kept_files(&KEY.parse().unwrap()).into_iter().collect()
    }

    /// A file in the layers of `app`.
    fn file(&self, name: &str) -> Option<PathBuf> {
        let layers = self.images.layer_directories(&self.images.resolve("app").unwrap());
        layers.iter().rev().map(|layer| layer.join(name)).find(|path| path.exists())
    }

    /// Waits until builds have left no mount, cgroup and context.
    async fn settle(&self) {
        let cgroup = shoal_containers::cgroup_v2_root().unwrap().join(&self.cgroup).join("builds");
        let has_files =
            |name| fs::read_dir(self.path(name)).is_ok_and(|mut it| it.next().is_some());
        until("builds have left nothing", || {
            !(cgroup.exists() || has_files("run") || has_files("build/jobs"))
        })
        .await;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        shoal_build::end_builds(&self.cgroup);
        shoal_containers::kill_cgroup(&self.cgroup);
        for name in ["run", "build"] {
            let _ = unmount(self.path(name), UnmountFlags::DETACH);
        }
    }
}

fn digest(content: &str) -> String {
    hex::encode(Sha256::digest(content))
}

fn app() -> Options {
    Options { tags: vec![Reference::parse("app").unwrap()], ..Options::default() }
}

/// A content that begins with `->` is the target of a link.
fn tar(files: &[(&str, &str)], mtime: u64) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, mut content) in files.iter().copied() {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        if let Some(target) = content.strip_prefix("->") {
            header.set_entry_type(EntryType::Symlink);
            header.set_link_name(target).unwrap();
            content = "";
        }
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(1000);
        header.set_gid(1000);
        header.set_mtime(mtime);
        header.set_cksum();
        tar.append(&header, content.as_bytes()).unwrap();
    }
    tar.into_inner().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_sources_give_the_same_image_and_a_change_only_its_layer() {
    let node = Node::new(1 << 30, None).await;
    let dockerfile = "FROM base AS Tools\nARG WORD\nRUN echo $WORD >/made\n\
        FROM base\nCOPY --from=tools /made /\nCOPY . /src\nCMD [\"sh\"]\n";
    let build = async |source, mtime| {
        let files = [("Dockerfile", dockerfile), (".dockerignore", "Docker*"), ("a", source)];
        let labels = [("a".into(), "$b \"c\"".into()), ("d".into(), String::new())].into();
        let options =
            Options { labels, arguments: [("WORD".into(), "x,y".into())].into(), ..app() };
        let (id, output) = node.run(tar(&files, mtime), options, Secrets::default()).await;
        node.images.resolve(&id.expect(&output)).unwrap()
    };
    let first = build("1", 100).await;
    assert_eq!(fs::read(node.file("made").unwrap()).unwrap(), b"x,y\n");
    assert_eq!(node.file("src/Dockerfile"), None);
    assert_eq!(first.config_json["config"]["Labels"]["a"], "$b \"c\"");
    assert_eq!(first.config_json["config"]["Healthcheck"]["Test"][1], "true");
    assert_eq!(build("1", 200).await.id, first.id);

    let inode = || node.file("made").unwrap().metadata().unwrap().ino();
    let (before, second) = (inode(), build("2", 200).await);
    assert_eq!((&second.layers[..2], inode()), (&first.layers[..2], before));
    assert_eq!(fs::read(node.file("src/a").unwrap()).unwrap(), b"2");
    assert_eq!(build("1", 300).await.id, first.id);
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_build_follows_the_cache_through_new_arguments_rebuilds_and_pruning() {
    let node = Node::new(1 << 30, None).await;
    let dockerfile = "FROM base\nARG WORD\nRUN head -c 16 /dev/urandom >/made\n";
    let build = async |word: &str, no_cache| {
        let arguments = [("WORD".into(), word.into())].into();
        let options = Options { arguments, no_cache, ..app() };
        let files = tar(&[("Dockerfile", dockerfile)], 0);
        let (id, output) = node.run(files, options, Secrets::default()).await;
        (id.expect(&output), output)
    };
    let (first, _) = build("a", false).await;
    let steps = "Step 1/3 : FROM base\nStep 2/3 : ARG WORD\n ---> Using cache\n\
        Step 3/3 : RUN head -c 16 /dev/urandom >/made\n ---> Using cache\n";
    assert_eq!(build("a", false).await, (first.clone(), steps.to_owned()));
    assert_ne!(build("b", false).await.0, first);

    let (fresh, _) = build("a", true).await;
    assert_ne!(fresh, first);
    // Buildah's cache now has both steps, and its versions choose differently.
    let (rebuilt, _) = build("a", false).await;
    assert!(rebuilt == fresh || rebuilt == first, "{rebuilt:?}");

    node.settle().await;
    node.builder.prune(Prune::default()).await.unwrap();
    assert_ne!(build("a", false).await.0, rebuilt);
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_is_in_memory_and_in_no_file_afterwards() {
    let node = Node::new(1 << 30, None).await;
    let header = STANDARD.encode(json!({ "key": STANDARD.encode("hunter\0two") }).to_string());
    let dockerfile = "FROM base\nRUN --mount=type=secret,id=key wc -c /run/secrets/key; \
        stat -f -c 'on %T' /run/secrets/key";
    let secrets = Secrets::decode(header.as_bytes()).unwrap();
    let (id, output) = node.run(tar(&[("Dockerfile", dockerfile)], 0), app(), secrets).await;
    id.expect(&output);
    assert!(output.contains("10 /run/secrets/key\non tmpfs\n"), "{output}");
    node.settle().await;
    let mut grep = std::process::Command::new("grep");
    let found = grep.args(["-rlaP", r"hunter\x00two"]).arg(node.directory.path()).output().unwrap();
    assert_eq!((found.status.code(), found.stdout), (Some(1), Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_build_that_fails_or_is_left_changes_no_name_and_leaves_nothing() {
    let node = Node::new(1 << 30, Some(c"size=200m")).await;
    let good = node.build("FROM base\nRUN touch /good").await.0.unwrap();
    let (failed, output) = node.build("FROM base\nRUN echo why >&2; exit 3").await;
    let failed = failed.unwrap_err().to_string();
    assert!(
        failed == "The command '/bin/sh -c echo why >&2; exit 3' returned a non-zero code: 3"
            && output.contains("\x1b[91mwhy\n"),
        "{failed}: {output}"
    );
    let (left, _) = node.build("FROM base\nRUN sleep 999 & echo leave; sleep 999").await;
    assert!(left.unwrap_err().to_string().contains("closed the connection"));
    node.settle().await;
    // The cache has outlived both.
    assert_eq!(node.build("FROM base\nRUN touch /good").await.0.unwrap(), good);
    let (full, output) = node.build("FROM base\nRUN cat /dev/zero >/all; sleep 999").await;
    assert!(matches!(full, Err(BuildError::DiskFull)), "{full:?}: {output}");
    node.settle().await;
    assert_eq!(node.images.list().unwrap().len(), 2);
    assert_eq!(node.images.resolve("app").unwrap().id, good);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_build_announces_its_image_with_or_without_a_name() {
    let node = Node::new(1 << 30, None).await;
    let mut events = node.images.events();
    for (options, expected) in [(Options::default(), &["create"][..]), (app(), &["create", "tag"])]
    {
        let files = tar(&[("Dockerfile", "FROM base\nENV A=1")], 0);
        let id = node.run(files, options, Secrets::default()).await.0.unwrap();
        let sent = Vec::from_iter(std::iter::from_fn(|| events.try_recv().ok()));
        assert_eq!(Vec::from_iter(sent.iter().map(|event| event.action.as_str())), expected);
        assert!(sent.iter().all(|event| event.id == id), "{sent:?}");
    }
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_has_its_own_cgroup_namespace() {
    let node = Node::new(1 << 30, None).await;
    let (id, output) = node.build("FROM base\nRUN readlink /proc/self/ns/cgroup").await;
    id.expect(&output);
    let of_host = fs::read_link("/proc/self/ns/cgroup").unwrap();
    assert!(output.contains("cgroup:[") && !output.contains(of_host.to_str().unwrap()), "{output}");
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_in_a_context_leads_out_of_it() {
    let node = Node::new(1 << 30, None).await;
    let outside = node.path("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "FROM base").unwrap();
    let (to_directory, to_file) =
        (format!("->{}", outside.display()), format!("->{}/file", outside.display()));
    for (files, expected) in [
        (&[("../../../../outside/new", "x")][..], "its path leaves the directory"),
        (&[("Dockerfile", to_file.as_str())], "Cannot locate specified Dockerfile"),
        (&[("out", &to_directory), ("Dockerfile", "FROM base\nCOPY out/file /")], "no such file"),
        (&[("out", &to_directory), ("out/new", "x")], ""),
    ] {
        let refusal = node.run(tar(files, 0), app(), Secrets::default()).await.0.unwrap_err();
        assert!(refusal.to_string().contains(expected), "{refusal}");
    }
    let mut cut = tar(&[("Dockerfile", "FROM base"), ("big", &"x".repeat(9_000))], 0);
    cut.truncate(4_000);
    let refusal = node.run(cut, app(), Secrets::default()).await.0.unwrap_err();
    assert!(refusal.to_string().contains("invalid build context"), "{refusal}");
    assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_keeps_its_bound_and_what_was_used_last() {
    const BOUND: u64 = 14 << 20;
    let node = Node::new(BOUND, None).await;
    let step = |name| format!("FROM base\nRUN head -c 5000000 /dev/urandom >/{name}");
    let size = || node.builder.cache().iter().map(|record| record.size).sum::<u64>();
    let mut ids = Vec::new();
    for name in ["a", "b", "a", "c", "a", "b"] {
        ids.push(node.build(&step(name)).await.0.unwrap());
        node.settle().await;
        assert!(size() <= BOUND, "{:?}", node.builder.cache());
    }
    assert!(ids[0] == ids[4] && ids[1] != ids[5], "{ids:?}");
    node.build("FROM base\nRUN --mount=type=cache,target=/c touch /c/x").await.0.unwrap();
    node.settle().await;
    assert!(node.builder.cache().iter().any(|record| record.mount.is_some()));
    let before = size();
    assert_eq!(node.builder.prune(Prune::default()).await.unwrap().reclaimed, before);
    assert_eq!(node.builder.cache(), []);
    assert!(node.file("bin/busybox").is_some(), "images do not depend on the cache");
}

#[tokio::test(flavor = "multi_thread")]
async fn builds_that_overlap_wait_until_a_cache_of_twice_its_bound_is_trimmed() {
    const BOUND: u64 = 4 << 20;
    const WAITING: &str = "the build cache can be trimmed";
    let node = Node::new(BOUND, None).await;
    let printed = async |text| drop(node.output.subscribe().wait_for(|it| it.contains(text)).await);
    let long = "FROM base\nRUN --mount=type=cache,target=/c echo $((6*7))nd; \
        until [ -e /c/end ]; do sleep 0.05; done";
    let end_long = async {
        printed(WAITING).await;
        let mount = node.builder.cache().into_iter().find_map(|record| record.mount).unwrap();
        fs::write(mount.join("end"), "").unwrap();
    };
    let others = async {
        printed("42nd").await;
        node.build("FROM base\nRUN head -c 9000000 /dev/urandom >/large").await.0.unwrap();
        // The cache is measured in the background, so the next build may still be admitted.
        loop {
            let (id, output) = node.build("FROM base\nRUN touch /small").await;
            id.expect(&output);
            if output.contains(WAITING) {
                break node.builder.cache();
            }
        }
    };
    let all = async { tokio::join!(node.build(long), end_long, others) };
    let (long, (), cache) = tokio::time::timeout(Duration::from_secs(180), all).await.unwrap();
    long.0.unwrap();
    assert!(cache.iter().all(|record| record.size < 9_000_000), "{cache:?}");
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_left_out_comes_whole_from_the_last_context_or_is_asked_for() {
    let node = Node::new(20 << 20, None).await;
    let (one, two, large) = (digest("one"), digest("two"), "x".repeat(11 << 20));
    let first = node.with_list(&[("a b", "one"), ("c", "two")], "- a b|- c").await.unwrap();
    assert_eq!(node.kept(), [one.clone(), two.clone()].into());
    let same = node.with_list(&[("a b", ""), ("c", "")], &format!("{one} a b|{two} c")).await;
    assert_eq!(same.unwrap(), first);

    let (files, list) = ([("moved", ""), ("large", &large)], format!("{one} moved|- large"));
    node.with_list(&files, &list).await.unwrap();
    let moved = node.file("src/moved").unwrap();
    assert_eq!(fs::read(&moved).unwrap(), b"one");
    assert_eq!(moved.metadata().map(|it| (it.mtime(), it.mode() & 0o7777)).unwrap(), (100, 0o644));
    assert_eq!(node.file(&format!("src/.{KEY}")), None);
    assert_eq!(node.kept(), [one.clone()].into(), "a context may fill half of the cache");

    node.settle().await;
    fs::write(node.path("build/contexts").join(KEY).join(&one), "0ne").unwrap();
    for lost in [&two, &one] {
        let result = node.with_list(&[("a", "")], &format!("{lost} a")).await;
        assert!(matches!(result, Err(BuildError::NotKept)), "{result:?}");
    }
    node.with_list(&[("a", "one")], "- a").await.unwrap();
    node.settle().await;
    assert!(node.builder.cache().iter().any(|record| record.is_context && record.size > 0));
    node.builder.prune(Prune::default()).await.unwrap();
    assert_eq!(node.kept(), BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_has_changed_during_its_transfer_is_cut_and_not_kept() {
    let node = Node::new(1 << 30, None).await;
    let files = [("same", "one"), ("shrunk", "two\0\0"), ("unread", "")];
    node.with_list(&files, "=3 shrunk|=0 unread|- same|- shrunk|- unread").await.unwrap();
    assert_eq!(fs::read(node.file("src/shrunk").unwrap()).unwrap(), b"two");
    assert_eq!(node.kept(), [digest("one")].into());
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_in_the_list_of_a_context_leads_out_of_it() {
    let node = Node::new(1 << 30, None).await;
    node.with_list(&[("a", "one")], "- a").await.unwrap();
    let (one, outside) = (digest("one"), node.path("outside"));
    fs::write(&outside, "").unwrap();
    let link = format!("->{}", outside.display());
    for list in [
        format!("{one} link"),
        format!("{one} ../../../../outside"),
        format!("{one} {}", outside.display()),
        format!("{one} Dockerfile"),
        format!("{one} {}", "x".repeat(5_000)),
        "- link".to_owned(),
        "=0 link".to_owned(),
        "../../../outside empty".to_owned(),
        "empty".to_owned(),
    ] {
        let refusal = node.with_list(&[("link", &link), ("empty", "")], &list).await.unwrap_err();
        assert!(refusal.to_string().starts_with("invalid build context"), "{list}: {refusal}");
    }
    assert_eq!((fs::read(outside).unwrap(), node.kept()), (Vec::new(), [one].into()));
    assert!("../store".parse::<shoal_build::ContextKey>().is_err());
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn contexts_of_builds_that_never_run_keep_the_bound_of_the_cache() {
    const BOUND: u64 = 3 << 20;
    let (node, content) = (Node::new(BOUND, None).await, "x".repeat(1 << 20));
    for (digit, dockerfile) in
        ["1", "2", "3", "4", "5", "6"].into_iter().zip(["FORM a", "FROM a"].iter().cycle())
    {
        let key = digit.repeat(64);
        let files = [("Dockerfile", *dockerfile), ("a", &content), (&format!(".{key}"), "- a\0")];
        let options = Options { context_key: Some(key.parse().unwrap()), ..app() };
        let tar = Cursor::new(tar(&files, 0));
        drop(block_in_place(|| node.builder.receive(tar, options, &Cancel::default())));
    }
    let size = || node.builder.cache().iter().map(|record| record.size).sum::<u64>();
    until("the cache is within its limit", || size() <= BOUND).await;
    node.settle().await;
}

#[tokio::test]
async fn refused_builds_share_one_task_that_tidies_up() {
    let node = Node::new(1 << 30, None).await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    // No task runs meanwhile, as the runtime has only this thread.
    for _ in 0..20 {
        let tar = Cursor::new(tar(&[("Dockerfile", "FORM a")], 0));
        assert!(node.builder.receive(tar, app(), &Cancel::default()).is_err());
    }
    assert_eq!(tasks(), before + 1);
    node.settle().await;
}
