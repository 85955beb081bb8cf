//! One build, from its bases to its image.

use crate::{
    buildah::{self, Buildah},
    context::{Context, FILES},
    error::{At, BuildError},
    output::Output,
    places::{Places, private_directory, remove},
    sandbox::{Network, Sandbox},
    secrets::Secrets,
    transfer::Transfer,
};
use rustix::process::{Resource, getrlimit};
use shoal_containers::app_armor_profile;
use shoal_images::{Cancel, ImageStore, in_own_thread};
use std::{
    fs, io,
    path::Path,
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::AsyncReadExt,
    process::Command,
    sync::mpsc,
    time::{sleep, timeout},
};

/// Flags of every build.
const FLAGS: [&str; 8] = [
    "--layers",
    "--force-rm",
    "--format=docker",
    "--pull=never",
    "--http-proxy=false",
    "--identity-label=false",
    "--iidfile=id",
    // The client has applied .dockerignore.
    "--ignorefile=/dev/null",
];
/// Bytes of output that are read at once.
const CHUNK: usize = 16 << 10;
/// Time for more output after Buildah's end. A process that it has left may keep the pipes open.
const LAST_OUTPUT: Duration = Duration::from_secs(1);
/// How long the result waits for the deletion of the context. Large files are gone by then, and many small
/// ones take longer to delete than to sync.
const DELETING: Duration = Duration::from_millis(200);

/// All that a build needs.
pub struct Build {
    /// Its files and options.
    pub context: Context,
    /// For each of the context's bases, the id of an image in the node's store.
    pub bases: Vec<String>,
    /// The network of its steps.
    pub network: Network,
    /// What its steps may mount.
    pub secrets: Secrets,
    /// Takes its output. The build waits while this is full, and ends when it is closed.
    pub output: mpsc::Sender<String>,
}

pub(crate) struct Job<'a> {
    pub(crate) places: &'a Places,
    pub(crate) images: &'a Arc<ImageStore>,
    pub(crate) build: &'a mut Build,
    /// Ids of the cache's images that it has needed so far.
    pub(crate) used: Vec<String>,
}

impl Job<'_> {
    /// Returns the image's id. If the future is dropped, the caller has to end the build's cgroup.
    pub(crate) async fn run(&mut self) -> Result<String, BuildError> {
        let (places, images, cancel) = (self.places, self.images, &Cancel::default());
        let _cancel_on_drop = cancel.on_drop();
        let secrets = std::mem::take(&mut self.build.secrets);
        let Build { context, bases, network, output: client, .. } = &*self.build;
        let (Context { dockerfile, options, .. }, directory) = (context, &context.directory.path);
        let buildah = &Buildah::new(places, context.id(), directory)?;
        let transfer = Transfer { images, places, buildah, directory, cancel };
        let mut ids = Vec::new();
        for base in bases {
            ids.push(transfer.import(base).await?);
        }
        self.used.clone_from(&ids);
        fs::write(directory.join("Dockerfile"), dockerfile.with(&ids)).at("write to", directory)?;

        let in_memory = places.run.join(context.id());
        private_directory(&in_memory)?;
        let secrets = secrets.write(&in_memory)?;
        let mut command = buildah.command("build", sandbox(network, &in_memory)?)?;
        command.arg("--file").arg(directory.join("Dockerfile"));
        command.args(FLAGS).args(secrets.flags()).args(own_ulimits(context)).args(options.flags());
        command.args(dockerfile.target.iter().map(|stage| format!("--target={stage}")));
        // Buildah's own network is the build's, so that it need not make one with firewall rules.
        command.arg(if network.namespace.is_some() { "--network=host" } else { "--network=none" });
        command.arg(format!("--cgroup-parent={}/{}/steps", places.cgroup, context.id()));
        // Buildah confines steps only if it is told a profile.
        let id = context.id().to_owned();
        let profile = in_own_thread(move || Ok::<_, BuildError>(app_armor_profile(&id))).await?;
        command.args(profile.map(|name| format!("--security-opt=apparmor={name}")));
        // A base's ONBUILD may run a command, too.
        match buildah::runtime() {
            Ok(runtime) => drop(command.arg("--runtime").arg(runtime)),
            Err(missing) if dockerfile.runs => return Err(missing),
            Err(_) => {}
        }
        command.arg(format!("--runtime-flag=root={}/runtime", in_memory.display())).arg(FILES);

        let names = dockerfile.bases.iter().map(|base| base.name.clone());
        let mut output = Output::new(ids.iter().cloned().zip(names).collect());
        let ended = follow(command, &mut output, client).await;
        drop(secrets);
        self.used.append(&mut output.cached);
        let status = ended.at("run", Path::new("buildah"))?;
        let (rest, error) = output.finish(!status.success(), dockerfile.has_here_documents);
        say(client, rest).await;
        if !status.success() {
            return Err(buildah::failure(
                error.unwrap_or(format!("Buildah has failed ({status})")),
            ));
        }
        let id =
            fs::read_to_string(directory.join("id")).at("read the image's id in", directory)?;
        let id = id.trim().trim_start_matches("sha256:");
        self.used.push(id.to_owned());
        // Otherwise the sync of the image would write the context to the disk.
        let files = directory.join(FILES);
        // What is left then goes with the build's directory.
        drop(timeout(DELETING, in_own_thread(move || remove(&files))).await);
        transfer.export(id, ids.iter().any(|base| base == id), options).await
    }
}

/// Buildah gives steps the `hosts` and `resolv.conf` that it sees itself.
fn sandbox(network: &Network, directory: &Path) -> Result<Sandbox, BuildError> {
    let mut sandbox = Sandbox { namespace: network.namespace.clone(), ..Sandbox::default() };
    for (name, text, target) in [
        ("hosts", &network.hosts, c"/etc/hosts"),
        ("resolv.conf", &network.resolv_conf, c"/etc/resolv.conf"),
    ] {
        fs::write(directory.join(name), text).at("write to", directory)?;
        sandbox.files.push((directory.join(name), target));
    }
    Ok(sandbox)
}

/// The daemon's limits where the client sets none. Buildah's defaults may be higher than the host allows.
fn own_ulimits(context: &Context) -> impl Iterator<Item = String> {
    let is_given = |name| context.options.limits.ulimits.iter().any(|limit| limit.name == name);
    // Some versions lower their own limit of processes to this, and cannot raise it for a step.
    let pids = fs::read_to_string("/proc/sys/kernel/pid_max").ok();
    let pids = pids.and_then(|text| text.trim().parse().ok());
    let processes = getrlimit(Resource::Nproc).maximum.into_iter().chain(pids).min();
    let limits = [("nofile", getrlimit(Resource::Nofile).maximum), ("nproc", processes)];
    let limits = limits.into_iter().filter(move |(name, _)| !is_given(*name));
    limits.filter_map(|(name, most)| most.map(|most| format!("--ulimit={name}={most}:{most}")))
}

/// Runs Buildah to its end, and passes on what it and the steps write.
async fn follow(
    mut command: Command,
    output: &mut Output,
    client: &mpsc::Sender<String>,
) -> io::Result<ExitStatus> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (mut stdout, mut stderr) =
        child.stdout.take().zip(child.stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    let (mut chunks, mut is_open) = ([vec![0; CHUNK], vec![0; CHUNK]], [true; 2]);
    while is_open.contains(&true) {
        let [out, errors] = &mut chunks;
        let (pipe, length) = tokio::select! {
            // The line that begins a step comes before the step's errors.
            biased;
            length = stdout.read(out), if is_open[0] => (0, length?),
            length = stderr.read(errors), if is_open[1] => (1, length?),
            _ = async { (child.wait().await, sleep(LAST_OUTPUT).await) } => break,
        };
        is_open[pipe] = length > 0;
        say(client, output.handle(&chunks[pipe][..length], pipe == 1)).await;
    }
    child.wait().await
}

async fn say(client: &mpsc::Sender<String>, texts: Vec<String>) {
    for text in texts {
        // The caller notices if the client is gone.
        let _ = client.send(text).await;
    }
}
