//! `docker` and this command line send the same requests for the same flags.
use crate::{
    fixture::SHOAL,
    recorder::{Recorder, Request},
};
use shoal_api::{
    memory::MemorySwarm,
    testserver::{TestServer, run},
};
use std::{fs, process::Command};
use tempfile::TempDir;

/// Both clients, and the daemon that keeps their requests.
struct Clients {
    /// Runs `docker`. It does not get the requests.
    server: TestServer,
    recorder: Recorder,
    dir: TempDir,
}

impl Clients {
    fn new() -> Clients {
        let dir = tempfile::tempdir().unwrap();
        let recorder = Recorder::start(&dir.path().join("s")).unwrap();
        Clients { server: TestServer::start(MemorySwarm::new()).unwrap(), recorder, dir }
    }

    fn host(&self) -> String {
        format!("unix://{}/s", self.dir.path().display())
    }

    /// Writes a file, and returns its path.
    fn file(&self, name: &str, content: &str) -> String {
        let path = self.dir.path().join(name);
        fs::write(&path, content).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Compares the requests for a command. Its words have no blanks but those that `+` stands for.
    #[track_caller]
    fn compare(&self, line: &str) {
        let args: Vec<String> =
            line.split_whitespace().map(|word| word.replace('+', " ")).collect();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let docker = self.server.docker_at(&self.host(), &args, b"").unwrap();
        let theirs = self.requests(&args);
        assert!(!theirs.is_empty(), "docker {line}: {}", text(&docker.stderr));
        let mut command = Command::new(SHOAL);
        command.env("SHOAL_HOST", self.host()).env("DOCKER_CONFIG", self.dir.path()).args(&args);
        let shoal = run(command, b"").unwrap();
        assert_eq!(self.requests(&args), theirs, "{line}: {}", text(&shoal.stderr));
    }

    fn requests(&self, args: &[&str]) -> Vec<Request> {
        let mut requests = self.recorder.take();
        // docker's client waits for the end of a container in the background, too.
        requests.retain(|request| args[0] != "run" || !request.line.ends_with("/wait"));
        requests
    }
}

#[test]
fn containers_are_made_by_the_same_requests() {
    let clients = Clients::new();
    let env = clients.file("env", "# remark\nFROM_FILE=1\nHOME\n");
    let labels = clients.file("labels", "from=file\n");
    let seccomp = clients.file("seccomp", "{\n  \"defaultAction\": \"SCMP_ACT_ALLOW\"\n}\n");
    let files = format!("--env-file {env} --label-file {labels} --security-opt seccomp={seccomp}");
    for flags in [
        "img",
        "--name web -i -t img:1 sh -c -t --rm",
        "--rm --pull never --platform linux/amd64 img",
        "-e A=b -e HOME -e NOT_SET_HERE -l a=b -l c --annotation a=b img",
        &format!("{files} img"),
        "--entrypoint sh -w /x --init --stop-signal INT --stop-timeout 0 -u 5:6 --group-add 7 \
         --read-only --hostname h --domainname d img",
        "--health-cmd exit+0 --health-interval 2s --health-timeout 3s --health-retries 3 \
         --health-start-period 1s --health-start-interval 1s --log-driver local \
         --log-opt max-size=1m --storage-opt size=1G img",
        "--no-healthcheck --runtime other --restart on-failure:3 img",
        "-m 64m --memory-reservation 32m --memory-swap -1 --memory-swappiness 0 --cpus 1.5 \
         -c 512 --cpuset-cpus 0 --cpuset-mems 0 --pids-limit 5 --oom-kill-disable \
         --oom-score-adj -5 --shm-size 1g --ulimit nofile=5:6 --ulimit core=0 img",
        "--cpu-period 10000 --cpu-quota 5000 --cpu-rt-period 10 --cpu-rt-runtime 5 \
         --blkio-weight 10 --blkio-weight-device /dev/sda:500 --device-read-bps /dev/sda:1mb \
         --device-write-bps /dev/sda:2mb --device-read-iops /dev/sda:3 \
         --device-write-iops /dev/sda:4 img",
        "-p 8080:80 -p 127.0.0.1::53/udp -p 9000-9001:90-91 -p [::1]:7:7 --expose 7000-7002/udp \
         -P --add-host h:1.2.3.4 --dns 1.1.1.1 --dns-search x --dns-option y \
         --sysctl net.core.somaxconn=9 img",
        "--network app --network-alias a --network-alias b --ip 10.0.0.5 --ip6 fd00::5 \
         --link db:x --link-local-ip 169.254.1.1 --mac-address 92:d0:c6:0a:29:33 img",
        "--network name=app,alias=a,driver-opt=x=y,gw-priority=5 --network db img",
        "--network host img",
        "--network container:other img",
        "--mac-address 92:d0:c6:0a:29:33 img",
        "-v /a:/b:ro -v data:/d -v /anonymous --tmpfs /t:size=1m --volume-driver local \
         --volumes-from other --mount type=bind,src=/a,dst=/c,readonly,bind-propagation=rslave \
         --mount type=volume,src=v,dst=/v,volume-opt=a=b,volume-nocopy \
         --mount type=tmpfs,dst=/u,tmpfs-size=1m,tmpfs-mode=1777 img",
        "--privileged --cap-add net_admin --cap-add SYS_ADMIN --cap-drop ALL --userns host \
         --security-opt no-new-privileges --pid host --ipc host --uts host --cgroupns private \
         --cgroup-parent /x img",
        "--security-opt systempaths=unconfined --device /dev/null:/dev/n:r --gpus all \
         --device vendor.com/gpu=all --device-cgroup-rule c+1:3+mr img",
        "--gpus device=0,driver=nvidia img",
    ] {
        clients.compare(&format!("create {flags}"));
        clients.compare(&format!("run -d {flags}"));
    }
    clients.compare("create -i -a stdin -a STDERR img");
}

#[test]
fn other_commands_send_the_same_requests() {
    let clients = Clients::new();
    let file = clients.file("file", "content");
    let output = clients.dir.path().join("output").display().to_string();
    for line in [
        "ps",
        "ps -a -s -n 2 -f name=web --no-trunc",
        "ps -l -q",
        "start web",
        "stop -s INT -t 4 web",
        "restart web",
        "kill -s HUP web",
        "kill web",
        "pause web",
        "unpause web",
        "rename web db",
        "rm -f -v web",
        "wait web",
        "update --cpus 1.5 -m 64m --restart always web",
        "update --pids-limit 5 --cpuset-cpus 0 web",
        "port web",
        "diff web",
        "top web",
        "container top web -o pid",
        "logs -n 5 -t web",
        "logs --since 1 --until 2 --details web",
        "exec -d -e A=b -u me -w /x --privileged --detach-keys ctrl-a web ls -l",
        "stats --no-stream web",
        "commit web",
        "commit -a me -m two+words -c CMD+x -p=false web r/x:1",
        &format!("export -o {output} web"),
        &format!("save -o {output} a b"),
        &format!("load -i {file}"),
        &format!("import -m text -c CMD+x {file} r:t"),
        "import http://x/y r",
        "tag a b:1",
        "tag a r.example/b",
        "rmi -f --no-prune a",
        "images -a",
        "images busy",
        "history a",
        "pull busy",
        "pull -a busy",
        "pull --platform linux/arm64 busy:2",
        "push localhost:5000/a",
        "push -a a/b",
        "push --platform linux/arm/v7 a/b:1",
        "search --limit 4 -f is-official=true foo",
        "inspect --type container -s web",
        "volume create -o a=b --label c=d v",
        "volume create",
        "volume ls -f name=x",
        "volume rm -f v",
        "volume prune -f -a",
        "network create n",
        "network create -d overlay --attachable --internal --ipv6 --subnet 10.1.0.0/16 \
         --gateway 10.1.0.1 --ip-range 10.1.1.0/24 --aux-address h=10.1.0.5 --ipam-opt a=b \
         -o c=d --label e=f n",
        "network create --ipv4=false --config-from x --scope local n",
        "network connect --alias a --ip 1.2.3.4 --ip6 fd00::1 --link x:y --driver-opt a=b \
         --link-local-ip 169.254.1.1 --gw-priority 3 n web",
        "network connect n web",
        "network disconnect -f n web",
        "network rm n",
        "network prune -f",
        "container prune -f --filter label=a",
        "image prune -f",
        "image prune -a -f",
        "system prune -f",
        "system prune -f -a --volumes --filter label!=a",
        "system df",
        "events --since 1 --until 2 -f type=container",
        "cp web:/x -",
        &format!("cp {file} web:/d"),
        &format!("cp -a {file} web:/d"),
    ] {
        clients.compare(line);
    }
}
