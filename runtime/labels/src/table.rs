//! All labels. `SHOAL_WRITE_DOCS=1 cargo test -p shoal-labels` writes the manual's tables from them.
use crate::{
    Anonymous, Binds, ContainerFiles, Failover, Label, LabelClass, Overlap, Place, Rebalance,
    Type::{self, Form, Integer, Milliseconds, Seconds, Time, Words},
    VolumeCopies, Watch,
};

macro_rules! labels {
    ($($topic:literal {
        $(
            $id:ident $name:literal [$($place:ident)*] $guards:ident $class:ident
            $value:expr, $default:literal, $effect:literal $(, replaces $when:literal)?;
        )*
    })*) => {
        $($(
            #[doc = concat!("The name `", $name, "`.")]
            pub const $id: &str = $name;
        )*)*

        /// The table.
        pub const ALL: &[Label] = &[$($(Label {
            name: $name,
            topic: $topic,
            places: &[$(Place::$place),*],
            value: $value,
            default: $default,
            guards: $guards,
            class: LabelClass::$class,
            effect: $effect,
            replaces_when: concat!($($when)?),
        },)*)*];

        /// The name of a label as a literal, for `concat!`.
        #[macro_export]
        macro_rules! name {
            $($(($id) => { $name };)*)*
        }
    };
}

const GUARD: bool = true;
const PLAIN: bool = false;
const FLAG: Type = Words(&["true", "false"]);
const CHECK_TIME: Type = Milliseconds { least: 100, most: 60_000 };
const DAY: u32 = 86_400;
/// Maximum number of replicas of one service.
pub const MAX_REPLICAS: u32 = 10_000;

// A row has the constant, the name, the places, whether it guards, its class for deployers, the type, the
// default, the effect, and perhaps when a change replaces tasks.
labels! {
    "balancing" {
        ALGORITHM "shoal.lb.algorithm" [Service] PLAIN Free Words(&["p2c", "round-robin", "random", "hash", "maglev"]), "`p2c`",
            "which task gets a connection: the less loaded of two random ones, each in turn on each node, a random one, \
             or one by a hash of the client's address and ports (`maglev` is the same)";
        AFFINITY "shoal.lb.affinity" [Service] PLAIN Free Words(&["client-ip", "none"]), "`none`",
            "session affinity: a client stays with one task, but a new task may take it over";
        // Kubernetes has the same default and maximum.
        AFFINITY_TIMEOUT "shoal.lb.affinity-timeout" [Service] PLAIN Free Seconds { least: 1, most: DAY }, "`3h`",
            "how long affinity lasts after the client's last new connection; needs `client-ip`";
        PREFER_LOCAL "shoal.lb.prefer-local" [Service] PLAIN Free FLAG, "`false`",
            "tasks on the client's node come first, while one of them is healthy";
        PREFER "shoal.lb.prefer" [Service] PLAIN Free Words(&["near", "none"]), "`none`",
            "`near`: the [nearest tasks](../network/service-mesh.md#nearest-tasks-first) come first, by measured round trip";
        SPILL_AT "shoal.lb.spill-at" [Service] PLAIN Free Integer { least: 1, most: 65_535 }, "`100`",
            "open connections or requests for each near task at which traffic also goes to other tasks; needs `prefer=near`";
        // Linux gives up on an unanswered SYN after about 130 s.
        WAIT "shoal.lb.wait" [Service] PLAIN Free Seconds { least: 1, most: 120 }, "none",
            "new TCP connections [wait this long](../network/waiting-connections.md) for a task to accept them, and wake a service that is scaled to zero";
        CANARY_OF "shoal.lb.canary-of" [Service] PLAIN OwnName Form("a service"), "none",
            "this service gets a [share of that service's traffic](../network/service-mesh.md#canaries)",
            replaces "you add or remove it, and the service has no port in the routing mesh";
        CANARY_WEIGHT "shoal.lb.canary-weight" [Service] PLAIN Free Integer { least: 0, most: 100 }, "`0`",
            "the canary's share, in per cent; needs `canary-of`";
        CANARY_HEADER "shoal.lb.canary-header" [Service] PLAIN Free Form("such as `X-Canary=yes`"), "none",
            "the canary also gets all requests with this header; needs `canary-of`, and [HTTP ports](../network/service-mesh.md) or a route of that service";
        TRANSPORT "shoal.lb.transport" [Service] PLAIN Free Words(&["tunnel", "direct"]), "`tunnel`",
            "`direct`: published traffic between nodes is [not encrypted](../network/overlay-and-dns.md#what-is-encrypted)";
        ALLOW_FROM "shoal.policy.allow-from" [Service] GUARD Free
            Form("up to 64 services, also with ports, methods and paths; `outside`"), "all on a common network",
            "[who may connect](../network/network-policy.md#who-may-connect)";
        ALLOW_TO "shoal.policy.allow-to" [Service] GUARD Free
            Form("up to 1,000 names, wildcards, addresses or prefixes, also with ports"), "everything",
            "[the only destinations allowed](../network/network-policy.md#egress-allowlists) outside the cluster";
        EGRESS_VIA "shoal.egress.via" [Service] GUARD Granted
            Form("a node or a floating IP, also with up to 64 prefixes: `home for 192.168.1.0/24`"), "each task's own node",
            "outbound traffic [leaves from there](../network/egress.md)",
            replaces "you add or remove it, and the service has no port in the routing mesh";
        WATCH "shoal.policy.watch" [Service] GUARD Free Words(Watch::WORDS), "`false`",
            "connections are [recorded instead of \
             rejected](../network/network-policy.md#generate-a-policy-from-traffic); with \
             `egress`, `allow-from` is still enforced";
        ALLOW_CLIENTS "shoal.policy.allow-clients" [Service Container] GUARD Free Form("up to 1,000 addresses or prefixes"), "all",
            "the only [clients of its published ports](../network/network-policy.md#ip-allowlists-for-published-ports)";
        DENY_CLIENTS "shoal.policy.deny-clients" [Service Container] GUARD Free Form("up to 1,000 addresses or prefixes"), "none",
            "clients that its published ports reject";
        PUBLISH_ADDRESSES "shoal.publish.addresses" [Service] GUARD Free Form("such as `5432=127.0.0.1,53/udp=192.0.2.0/24`"), "all addresses",
            "the [only addresses](../network/published-ports.md#publish-on-one-address) at which a port is published",
            replaces "it changes a host-mode port";
        START_TIMEOUT "shoal.start.timeout" [Service] PLAIN Free Time("such as `10m`; `0s` disables the wait"), "`3m`, or `90s` for a first task",
            "how long a task may take until it [serves its ports](../deploy/rolling-updates.md#waiting-for-ports)";
        DNS_PORTS "shoal.dns.ports" [Service] PLAIN Free Form("such as `http=80,dns=53/udp`"), "none",
            "names of up to 64 ports, for [SRV records](../network/overlay-and-dns.md#dns-names)";
        FIXED_ADDRESSES "shoal.fixed-addresses" [Service Network] PLAIN Free Form("such as `172.20.0.53,fd00::53`"), "none",
            "the [static IP addresses](../network/overlay-and-dns.md#static-ip-addresses) of a service; a network keeps them free for such services";
        FAILOVER "shoal.failover" [Service] PLAIN Free Words(Failover::WORDS), "`default`",
            "`fast`: tasks of a [silent node](../operate/recovery.md#when-a-node-is-down) are replaced after 3 s, not 15 s";
        REBALANCE "shoal.rebalance" [Service Cluster] PLAIN Free Words(Rebalance::WORDS), "`false`",
            "running tasks [move to emptier nodes](../operate/maintenance.md#rebalance-tasks)";
    }
    "readiness" {
        CHECK "shoal.lb.check" [Service] GUARD Free Form("`http:PORT/PATH`, `tcp:PORT` or `cmd:COMMAND`"), "none",
            "only tasks that pass this [readiness check](../network/readiness-checks.md) get traffic; the others keep running";
        CHECK_INTERVAL "shoal.lb.check.interval" [Service] PLAIN Free CHECK_TIME, "`1s`",
            "how often each task is checked";
        CHECK_TIMEOUT "shoal.lb.check.timeout" [Service] PLAIN Free CHECK_TIME, "`3s`",
            "a check that takes longer fails";
        CHECK_CLOSE "shoal.lb.check.close" [Service] PLAIN Free Form("up to 32 ports, such as `5432,6432`"), "none",
            "clients' TCP connections to these ports are closed when a task is withdrawn";
        CHECK_SINGLE "shoal.lb.check.single" [Service] GUARD Free FLAG, "`false`",
            "only one task may pass; while several do, none gets new connections";
        GROUP "shoal.lb.group" [Service] PLAIN Free Form("a name, such as `db`"), "none",
            "up to 16 services of a stack are balanced as one under this DNS name; their own names lead to their tasks",
            replaces "you add or remove it, and the service has no port in the routing mesh";
        SECOND_NAME "shoal.lb.second-name" [Service] PLAIN Free Form("a name, such as `db-read`"), "none",
            "a DNS name with its own VIP, which leads to the tasks that pass `second-check`";
        SECOND_CHECK "shoal.lb.second-check" [Service] PLAIN Free Form("as `shoal.lb.check`"), "none",
            "the check for `second-name`";
    }
    "routes" {
        HTTP_HOST "shoal.http.host" [Service Container] PLAIN Free Form("up to 100 names, such as `shop.example,*.shop.example`"), "none",
            "requests for them go to the service's tasks",
            replaces "you add or remove it, and the service has neither such a port nor a network";
        HTTP_PORT "shoal.http.port" [Service Container] PLAIN Free Form("a port"),
            "the target port, if the service publishes or the container exposes only one; else `80`",
            "the port to which the route sends requests; for the service mesh, use `shoal.http.ports`";
        HTTP_PATH "shoal.http.path" [Service Container] GUARD Free Form("such as `/api`"), "all",
            "only this path and those below it, so not `/apiary`; tasks get the whole path. With `users` or `allow` the match \
             is case-insensitive";
        HTTP_SCHEME "shoal.http.scheme" [Service Container] PLAIN Free Words(&["http", "https", "h2c"]), "`http`",
            "what the tasks speak; gRPC without TLS is `h2c`";
        HTTP_USERS "shoal.http.users" [Service Container] GUARD Free Form("lines of `htpasswd -nB NAME`, separated by commas"), "none",
            "basic authentication; tasks do not see the password. In a stack file, double each `$`";
        HTTP_ALLOW "shoal.http.allow" [Service Container] GUARD Free Form("addresses or prefixes"), "all",
            "other clients get 403, even [behind a CDN](../ingress/trusted-proxies.md)";
        HTTP_RESOLVER "shoal.http.resolver" [Service Container] PLAIN Free Form("a resolver"), "`default`",
            "where the [certificates](../ingress/certificates.md) come from";
        HTTP_SHARE_WITH "shoal.http.share-with" [Service Container] PLAIN Free Form("names of stacks, or `*`"), "none",
            "these stacks may route [this stack's hostnames](../ingress/https.md#share-a-hostname-between-stacks), too";
        HTTP_DRAIN "shoal.http.drain" [Service] PLAIN Free Time("such as `2m`"), "`30s`",
            "how long a task's stop waits for its requests; also with [Traefik's labels](../ingress/traefik.md)";
    }
    "requests" {
        HTTP_PORTS "shoal.http.ports" [Service] PLAIN Free Form("up to 32 ports, such as `8080,50051`"), "none",
            "each request to these ports of the VIP is balanced individually: HTTP/1.1, HTTP/2 without TLS, gRPC";
        HTTP_RETRIES "shoal.http.retries" [Service Container] PLAIN Free Form("`0` to `5`"), "`0`; `1` with `retry-on`",
            "retries after a failure, within [a budget](../network/service-mesh.md)";
        HTTP_RETRY_ON "shoal.http.retry-on" [Service Container] PLAIN Free Form("a list of the failures below"), "`502,503,504,reset,unavailable`",
            "which failures are retried";
        HTTP_TIMEOUT "shoal.http.timeout" [Service Container] PLAIN Free Time("such as `2s`; `0` disables it"), "none",
            "how long each attempt waits for response headers before 504; streams are not cut";
        HTTP_MAX_REQUESTS "shoal.http.max-requests" [Service Container] PLAIN Free Form("`1` to `1000000`, or `off`"), "a limit only during overload",
            "how many requests each proxy lets wait for the service's response headers; further requests get 503";
    }
    "updates" {
        VERIFY "shoal.update.verify" [Service] GUARD Free FLAG, "`false`",
            "each step of an update must pass a comparison with the old tasks";
        VERIFY_ERRORS "shoal.update.verify.errors" [Service] PLAIN Free Form("`0%` to `100%`"), "`1%`",
            "the share of requests that may fail beyond the old tasks' share";
        VERIFY_LATENCY "shoal.update.verify.latency" [Service] PLAIN Free Form("`1.4x` to `100x`, `off`"), "`2x`",
            "how much higher the median and the p90 may be; up to 10 ms is never slow";
        VERIFY_WAIT "shoal.update.verify.wait" [Service] PLAIN Free Seconds { least: 1, most: 3_600 }, "`30s`",
            "how long a step waits for requests, and for its tasks to listen and warm up";
    }
    "scaling" {
        SCALE_MIN "shoal.scale.min" [Service] PLAIN Free Integer { least: 0, most: MAX_REPLICAS }, "`1`",
            "minimum replicas; with `0` the service [scales to \
             zero](../deploy/autoscaling.md#scale-to-zero) while it is not used";
        SCALE_MAX "shoal.scale.max" [Service] PLAIN Free Integer { least: 1, most: MAX_REPLICAS }, "required; `1` with `min=0` and neither of the next two",
            "maximum replicas";
        SCALE_REQUESTS "shoal.scale.requests" [Service] PLAIN Free Form("such as `10` or `0.7`"), "none",
            "target number of in-flight requests per task";
        SCALE_CPU "shoal.scale.cpu" [Service] PLAIN Free Form("such as `70%` or `150%`"), "none",
            "target CPU use per task, as `docker stats` shows it";
        SCALE_DOWN_AFTER "shoal.scale.down-after" [Service] PLAIN Free Seconds { least: 1, most: DAY }, "`5m`",
            "how long the load must stay low before scaling down";
    }
    "monitoring" {
        METRICS "shoal.metrics" [Service] PLAIN Free Form("a port and an optional path, such as `9100` or `8080/stats`"), "none",
            "each task is a [Prometheus target](../operate/prometheus.md#scrape-your-services); the default path is `/metrics`";
    }
    "data" {
        STANDBY "shoal.standby" [Service] GUARD Kept Time("`1s` to `24h`; `none`"), "`none`",
            "a second node keeps a [copy of its volumes](../data/standby.md), synced at this interval";
        STANDBY_TAKEOVER "shoal.standby.takeover" [Service] GUARD Kept Time("two intervals and at least `30s`, up to `168h`"), "manual only",
            "that node [takes over automatically](../data/standby.md#automatic-failover) if its copy is no older than this";
        STANDBY_PAUSE "shoal.standby.pause" [Service] PLAIN Kept Milliseconds { least: 1, most: 60_000 }, "`2s`",
            "a sync that would freeze the task for longer fails";
        BACKUP "shoal.backup" [Service] GUARD Kept Form("as `shoal.schedule`, in UTC or after `CRON_TZ=ZONE`; `none`"), "`none`",
            "when its volumes are [backed up](../data/backup-restore.md)";
        BACKUP_KEEP "shoal.backup.keep" [Service] GUARD Kept Form("such as `daily=7,weekly=4`; `all`"), "as set by `shoal backup enable`",
            "which [snapshots stay](../data/backup-restore.md#retention)";
        BACKUP_EXCLUDE "shoal.backup.exclude" [Service] GUARD Kept Form("paths in the container, such as `/cache,/media`"), "none",
            "mounts that [need no backup](../data/backup-restore.md#what-is-saved)";
    }
    "schedules" {
        SCHEDULE "shoal.schedule" [Service] PLAIN Free
            Form("cron's five fields; six with seconds first; `@daily` and the like; `@every 1h30m`"), "none",
            "when the job runs";
        SCHEDULE_TIME_ZONE "shoal.schedule.timezone" [Service] PLAIN Free
            Form("an IANA time zone; the database is built in"), "`UTC`",
            "the schedule's time zone";
        SCHEDULE_OVERLAP "shoal.schedule.overlap" [Service] PLAIN Free Words(Overlap::WORDS), "`skip`",
            "if the last run has not finished: skip this one, replace that one, or allow up to 10";
    }
    "foreign" {
        TRAEFIK_ENABLE "traefik.enable" [Service Container] PLAIN Free Form("`true`, `false`"), "the setting `exposed-by-default`",
            "the proxy reads [Traefik's labels](../ingress/traefik.md)";
        TRAEFIK_SWARM_NETWORK "traefik.swarm.network" [Service Container] PLAIN Free Form("a network"),
            "[chosen](../ingress/traefik.md#which-services-are-routed)",
            "the network on which the proxy reaches the tasks";
        TRAEFIK_DOCKER_NETWORK "traefik.docker.network" [Service Container] PLAIN Free Form("a network"), "the same",
            "the same";
        CRONJOB_ENABLE "swarm.cronjob.enable" [Service] PLAIN Free Form("`true`, `false`"), "`false`",
            "Shoal reads [swarm-cronjob's labels](../deploy/cron-jobs.md#migrate-from-swarm-cronjob)";
        CRONJOB_SCHEDULE "swarm.cronjob.schedule" [Service] PLAIN Free Form("a schedule, also with `CRON_TZ=`"), "required",
            "when the service runs";
        CRONJOB_SKIP_RUNNING "swarm.cronjob.skip-running" [Service] PLAIN Free Form("`true`, `false`"), "`false`",
            "a run is skipped while the previous run is still active";
        CRONJOB_REPLICAS "swarm.cronjob.replicas" [Service] PLAIN Free Integer { least: 1, most: MAX_REPLICAS }, "`1`",
            "the tasks of a run";
    }
    "sharing" {
        MAY_FINISH "shoal.restart.may-finish" [Service] PLAIN Free FLAG, "`false`",
            "a task that exits with 0 on its own [is not restarted](../deploy/compose.md#one-time-steps)";
        PLACEMENT_GROUP "shoal.placement.group" [Service] PLAIN Free Form("a name"), "none",
            "services of one stack with the same name run [on one node](../deploy/compose.md#placement-groups)";
        PLACEMENT_HOME "shoal.placement.home" [Service] PLAIN Free Form("a node's host name"), "none",
            "the group runs there whenever that node can run all its services";
        NETWORK_OF "shoal.network.of" [Tasks] GUARD OwnName Form("the full name of a service of its group"), "none",
            "tasks run in [that service's network namespace](../deploy/compose.md#share-a-network-namespace); needs the network `none`";
        NETWORK_WAIT "shoal.network.wait" [Tasks] PLAIN Free Words(&["started", "healthy"]), "`started`",
            "the state of that service's task that they wait for";
    }
    "privileges" {
        DEVICES "shoal.devices" [Tasks] PLAIN Admin Form("such as `/dev/a:/dev/b:rw,vendor.com/class=name`"), "none",
            "devices of the host";
        GPUS "shoal.gpus" [Tasks] PLAIN Admin Form("`all`, a number, or `device=0,1`"), "none", "GPUs of the host";
        PRIVILEGED "shoal.privileged" [Tasks] PLAIN Admin FLAG, "`false`", "all capabilities and devices";
        PID "shoal.pid" [Tasks] PLAIN Admin Words(&["host", "private"]), "`private`", "the PID namespace";
        IPC "shoal.ipc" [Tasks] PLAIN Admin Words(&["host", "private"]), "`private`", "the IPC namespace";
        SHM_SIZE "shoal.shm-size" [Tasks] PLAIN Free Form("such as `1g`"), "`64m`", "the size of `/dev/shm`";
    }
    "objects" {
        TRUSTED_SUBNETS "shoal.trusted.subnets" [Cluster] PLAIN Admin Form("up to 64 prefixes"), "none",
            "nodes within one of them [do not encrypt](../network/overlay-and-dns.md#trusted-subnets) their packets to each other";
        TRUSTED_PORT "shoal.trusted.port" [Cluster] PLAIN Admin Form("`1024` to `65535`"), "`4789`",
            "the UDP port of those packets";
        DRAIN_MOVES "shoal.drain.move-volumes" [Node] PLAIN Admin FLAG, "`false`",
            "a drain [moves its volumes](../operate/maintenance.md#reboot-or-drain-a-host)";
        RELAY "shoal.relay" [Node] PLAIN Admin FLAG, "the node may relay",
            "`false`: this node never relays overlay packets; `true` on any node: the managers become relays even without NAT";
        MULTICAST "shoal.multicast" [Network] PLAIN Free FLAG, "`false`",
            "[multicast and broadcast](../network/overlay-and-dns.md#multicast-and-broadcast) cross the nodes of an overlay";
        MULTICAST_RATE "shoal.multicast.rate" [Network] PLAIN Admin Form("`1` to `1000000`"), "`1000`",
            "packets a second that each node sends to the others; needs `shoal.multicast`";
        DISPOSABLE "shoal.volume.disposable" [Volume] PLAIN Free FLAG, "`false`",
            "tasks [do not wait for the node](../data/volumes.md#which-tasks-stay) that has the volume";
        VOLUME_COPIES "shoal.volume.copies" [Service] PLAIN Free Words(VolumeCopies::WORDS), "`one` with `shoal stack deploy`, unless the service asks for several; else a copy on each node",
            "whether [replicas share their named volumes](../data/volumes.md#replicas-and-shared-volumes); Shoal sets `unmerged`";
        BINDS "shoal.binds" [Service] PLAIN Free Words(Binds::WORDS), "`keep` with `shoal stack deploy`, else `free`",
            "whether a single replica stays on the node that has its [writable host paths](../data/bind-mounts.md#absolute-paths)";
        ANONYMOUS "shoal.volume.anonymous" [Service] PLAIN Free Words(Anonymous::WORDS), "`keep` with `shoal stack deploy`, except for jobs and `start-first`; else `renew`",
            "whether a task gets its predecessor's [anonymous volumes](../data/bind-mounts.md#anonymous-volumes)";
        CONTAINER_FILES "shoal.container.files" [Service] PLAIN Free Words(ContainerFiles::WORDS), "`keep` with `shoal compose`, else `renew`",
            "whether a restarted task [keeps the files outside its volumes](../deploy/compose.md#a-containers-own-files)";
        CERTIFICATE "shoal.http.certificate" [Secret] PLAIN Admin FLAG, "`false`",
            "the proxy serves the [certificate and key](../ingress/certificates.md) in it";
    }
    "set" {
        NODE "shoal.node" [Container] PLAIN Admin Form("the node's name"), "",
            "marks containers and events at the [cluster-wide endpoint](../operate/access.md#cluster-wide-endpoint)";
        VERSION_OF "shoal.version-of" [Secret Config] PLAIN OwnName Form("the name of the first version"), "",
            "marks later versions of [a stack's secrets and configs](../deploy/stacks.md)";
        MIGRATE_FROM "shoal.migrate.from" [Service Volume] PLAIN Kept Form("id of Docker's service or daemon"), "",
            "[`shoal migrate`](../start/migrate-from-swarm.md) created the object";
        BIND_PATHS "shoal.binds.paths" [Service] PLAIN Free Form("a JSON list of paths"), "",
            "all tasks run on the node that has these [host paths](../data/bind-mounts.md)";
        BIND_STAMP "shoal.binds.stamp" [Tasks] PLAIN Free Form("a digest"), "",
            "changes when a project file that is mounted in place has been edited";
        BINDS_IN_PLACE "shoal.binds.in-place" [Service] PLAIN Kept Form("a JSON object"), "",
            "the node on which tasks get the project's [read-only files](../data/bind-mounts.md#read-only-files) instead of a copy";
        FIRST_NODE "shoal.volume.first-node" [Service] PLAIN Free Form("a node's id"), "",
            "the node on which the service's new volumes are created, if it can take the task";
        ANONYMOUS_OF "shoal.volume.anonymous-of" [Service] PLAIN OwnName Form("an earlier service's id"), "",
            "a renamed service keeps that service's anonymous volumes";
        SEED "shoal.volume.seed" [Volume] PLAIN Free Form("an image with project files, or `none`"), "",
            "the volume stands for a [writable path of a project](../data/bind-mounts.md#from-a-laptop-or-ci)";
        RUN_OF "shoal.run.of" [Service] PLAIN OwnName Form("the full name of a service"), "",
            "marks a job of [`compose run`](../deploy/compose.md#run-a-command-once), which has that service's data and network rights";
        POST_START "shoal.hooks.post-start" [Tasks] PLAIN Free Form("a JSON list of commands"), "",
            "the service's [`post_start` hooks](../deploy/compose.md#hooks)";
        PRE_STOP "shoal.hooks.pre-stop" [Tasks] PLAIN Free Form("a JSON list of commands"), "",
            "the service's `pre_stop` hooks";
        STOPPED "shoal.stopped" [Service] PLAIN Free Form("a JSON object"), "",
            "what `compose start` restores after `compose stop`";
        MIGRATE_UNFINISHED "shoal.migrate.unfinished" [Service] PLAIN Admin Form("`true`"), "", "its move is not finished";
        MIGRATE_REPLICAS "shoal.migrate.replicas" [Service] PLAIN Admin Form("its number of replicas"), "",
            "marks a stopped service in Docker";
        MIGRATE_TASKS "shoal.migrate.tasks" [Service] PLAIN Admin Form("its version and where its tasks ran, as in `17 1=node1 2=node2`"), "",
            "the same; Docker deletes the tasks of a service without replicas";
    }
    // These travel to the nodes among a service's labels, so no user may give them.
    "reserved" {
        POLICY_LIMITED "shoal.policy.limited" [] PLAIN Admin Form("entries"), "", "policy entries that include ports, methods or paths";
        DNS_NETWORKS "shoal.dns.networks" [] PLAIN Admin Form("names"), "", "the networks of a service";
        PROXY_REACHES "shoal.proxy.reaches" [] PLAIN Admin Form("ids"), "", "the networks whose tasks a proxy connects to";
    }
}

/// Traefik's labels that contain a name of the user's choice: the two words before that name, the words
/// that can follow it, and those of them that guard. This has all that Traefik knows, since a cluster may
/// run Traefik itself. The crate `shoal-routes` reads them, and knows the keys below these.
pub(crate) const TRAEFIK_GROUPS: [(&str, &str, &str); 8] = [
    (
        "http.routers",
        "rule rulesyntax priority service tls observability parentrefs",
        "middlewares entrypoints",
    ),
    (
        "http.middlewares",
        "addprefix buffering circuitbreaker compress contenttype encodedcharacters errors grpcweb \
         headers inflightreq passtlsclientcert ratelimit redirectregex redirectscheme replacepath \
         replacepathregex retry stripprefix stripprefixregex",
        "basicauth digestauth forwardauth ipallowlist ipwhitelist chain plugin",
    ),
    ("http.services", "loadbalancer weighted mirroring failover", "middlewares"),
    ("tcp.routers", "rule rulesyntax priority service tls", "middlewares entrypoints"),
    ("tcp.middlewares", "inflightconn", "ipallowlist ipwhitelist"),
    ("tcp.services", "loadbalancer weighted", ""),
    ("udp.routers", "entrypoints service", ""),
    ("udp.services", "loadbalancer weighted", ""),
];

/// Beginnings of Traefik's other labels, and the names that people commonly use in its constraints.
pub(crate) const TRAEFIK_OTHERS: [&str; 6] = [
    "docker.lbswarm",
    "swarm.lbswarm",
    "docker.allownonrunning",
    "tls.stores.",
    "constraint",
    "tags",
];
