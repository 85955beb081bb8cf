//! The entries of the findings reference.
use super::{Entry, Topic};
use shoal_labels::{
    BACKUP, BACKUP_EXCLUDE, BINDS, CHECK, CHECK_TIMEOUT, DISPOSABLE, GROUP, HTTP_PORTS, METRICS,
    SCALE_MAX, SCHEDULE, SCHEDULE_OVERLAP, STANDBY, TRANSPORT, VERIFY_WAIT, WATCH,
};
use shoal_model::Fault;

/// Makes a list and an exhaustive `match` from the same rows, so that a fault without an entry does
/// not compile. The texts are format strings, which take the names of labels from their constants.
macro_rules! entries {
    ($($title:literal {
        $($fault:ident { meaning: $meaning:literal, fix: $fix:literal, guide: $guide:literal, })*
    })*) => {
        /// All faults, in the order of the reference.
        pub const TOPICS: &[Topic] = &[$(Topic { title: $title, faults: &[$(Fault::$fault),*] }),*];

        /// What the reference says about a fault.
        pub fn entry(fault: Fault) -> Entry {
            match fault {
                $($(Fault::$fault => {
                    Entry { meaning: format!($meaning), fix: format!($fix), guide: $guide }
                })*)*
            }
        }
    };
}

entries! {
    "Managers and nodes" {
        QuorumLost {
            meaning: "The managers have no leader, usually because half of them or more are \
                unreachable. Running tasks continue, but you cannot change the cluster.",
            fix: "Start the missing managers, and open 2377/tcp between them. Only if they are \
                permanently lost, run `shoal init --force-new-cluster` on a remaining manager.",
            guide: "operate/recovery.md#lost-quorum",
        }
        ManagerLocked {
            meaning: "Autolock is on, and this manager has been waiting for the unlock key since \
                its daemon started.",
            fix: "Run `shoal swarm unlock`. `shoal swarm unlock-key` on another manager shows the \
                key.",
            guide: "operate/autolock.md#unlock-a-manager",
        }
        ManagerFailed {
            meaning: "The daemon runs, but an error has stopped this node from working as a \
                manager.",
            fix: "Fix the error that the finding quotes. The manager then restarts \
                automatically.",
            guide: "operate/recovery.md#damaged-state-files",
        }
        ManagerUnreachable {
            meaning: "A manager's node is ready, but it does not respond to the other managers, so \
                it does not count towards quorum.",
            fix: "Run `shoal status` on that manager for the reason, and open 2377/tcp between all \
                managers.",
            guide: "operate/recovery.md#replace-a-dead-manager",
        }
        ManagersUnreachable {
            meaning: "This node cannot reach any manager, so it cannot join or receive changes.",
            fix: "Start a manager, and open its port 2377/tcp to this node. If all managers are \
                lost, follow the steps in the finding.",
            guide: "operate/recovery.md",
        }
        NodeDown {
            meaning: "A node has stopped sending heartbeats or has left the cluster, or a service \
                is waiting for such a node.",
            fix: "Start the host and its daemon. If the host is permanently lost, run `shoal node \
                rm --force NODE`, after `shoal node demote NODE` for a manager.",
            guide: "operate/recovery.md#when-a-node-is-down",
        }
        NodeInactive {
            meaning: "A paused or drained node still has tasks.",
            fix: "List them with `shoal node ps NODE`. After your maintenance, run `shoal node \
                update --availability active NODE`.",
            guide: "operate/maintenance.md#reboot-or-drain-a-host",
        }
        NodeOverloaded {
            meaning: "A node lacks CPU time or bandwidth, so overlay packets are late. Its paths \
                are diagnosed again when the overload ends.",
            fix: "Find the load with `shoal stats --no-stream`, then limit or move it.",
            guide: "operate/troubleshooting.md#requests-are-slow",
        }
        NodeTooOld {
            meaning: "A node is more than one release behind the leader, which refuses its \
                session. Its containers keep running, but get no changes.",
            fix: "Install each missed release on that node in turn, as the finding lists them.",
            guide: "operate/upgrade.md#a-node-that-missed-a-release",
        }
        VersionsDiffer {
            meaning: "The nodes run different versions or builds of Shoal.",
            fix: "Upgrade the remaining nodes one at a time, managers first. Use no new features \
                until then.",
            guide: "operate/upgrade.md",
        }
    }
    "Hosts" {
        DiskFull {
            meaning: "A disk that holds Shoal's data is full or nearly full. This can cause many \
                other findings.",
            fix: "Run `shoal system prune` on that node, delete old logs, or enlarge the disk.",
            guide: "operate/maintenance.md#free-disk-space",
        }
        ClockWrong {
            meaning: "A host's clock differs from the other nodes' clocks, contradicts the \
                cluster's history, or is not synchronised. Certificates and schedules depend on \
                it.",
            fix: "Run a time service on that host, such as systemd-timesyncd or chrony.",
            guide: "operate/recovery.md#a-clock-was-wrong",
        }
        HostUnsuitable {
            meaning: "The host's kernel, file system or settings lack something that Shoal needs \
                or recommends.",
            fix: "Run `shoal doctor` on the host. It names the change for each problem.",
            guide: "start/install.md#supported-systems",
        }
        DockerPresent {
            meaning: "Docker's daemon runs on the same host and keeps its socket, so Docker's \
                client does not talk to Shoal.",
            fix: "Set `DOCKER_HOST=unix:///run/shoal/shoal.sock` for Docker's client. If Docker is \
                in a swarm, migrate or leave that swarm.",
            guide: "start/migrate-from-swarm.md",
        }
    }
    "Credentials" {
        CertificateExpires {
            meaning: "A node's certificate or the cluster's root certificate has expired or \
                expires soon.",
            fix: "For a node, check its clock and its connection to the managers; its daemon logs \
                why renewal fails. For the root, run `shoal swarm ca --rotate` while all nodes are \
                up.",
            guide: "operate/security.md",
        }
        ApiCertificateExpires {
            meaning: "The certificate of a node's TLS API port has expired or expires soon.",
            fix: "Replace the files that `--tlscert` and `--tlskey` name. The daemon needs no \
                restart.",
            guide: "operate/access.md#tls",
        }
        TokenExpires {
            meaning: "An API token has expired or expires soon.",
            fix: "Give its users a new token, and then run `shoal token rm NAME`.",
            guide: "operate/access.md#tokens-and-roles",
        }
    }
    "Network" {
        DataPlaneFailed {
            meaning: "A node cannot apply changes to services and networks, cannot repair one of \
                its interfaces or programs, or cannot pass its containers' outbound traffic \
                through the host firewall.",
            fix: "Read the error in the finding and the daemon's log, and fix its cause. The node \
                keeps trying. If the finding stays, restart the daemon. Containers keep running.",
            guide: "operate/troubleshooting.md#follow-a-task-with-debug-logs",
        }
        NodeRepaired {
            meaning: "In the last five minutes, a node has restored one of Shoal's interfaces, \
                routes, eBPF programs, firewall rules, files or helper processes. It is a warning \
                if the same object needed five repairs.",
            fix: "After a single repair, you need not do anything. If repairs repeat, find the \
                program that undoes them, and exclude Shoal's objects from it.",
            guide: "operate/repairs.md",
        }
        PortBlocked {
            meaning: "A firewall or NAT blocks a port that the cluster needs. Overlay traffic then \
                fails or takes a slower path.",
            fix: "Open or forward the port in both directions, and test with `shoal overlay check \
                --all`.",
            guide: "start/install.md#ports-to-open",
        }
        PortClosed {
            meaning: "The host firewall blocks a published port.",
            fix: "If the port should be public, run the firewall command from the finding on that \
                node.",
            guide: "network/host-networking.md#firewalls",
        }
        PortConflict {
            meaning: "A port is already used by another service, a container, a host process or \
                the cluster itself.",
            fix: "Choose another port, or stop whatever uses it.",
            guide: "network/published-ports.md",
        }
        FirewallBypassed {
            meaning: "The host firewall's rules do not apply to published ports, or to outbound \
                connections from containers.",
            fix: "Set `host-firewall` or `host-firewall-egress` in `daemon.json`, and restart the \
                daemon. The finding says if XDP or a missing kernel module is the cause instead.",
            guide: "network/host-networking.md#firewalls",
        }
        ConntrackFull {
            meaning: "The host's firewall tracks as many connections as its limit allows, so the \
                kernel drops new ones to and from the host.",
            fix: "Raise `net.netfilter.nf_conntrack_max` on that host, or find the source of the \
                connections with `conntrack -L`.",
            guide: "network/host-networking.md#firewalls",
        }
        BehindIpsec {
            meaning: "The host reaches some subnets through policy-based IPsec. Containers are cut \
                off from them, because their packets would leave unencrypted.",
            fix: "Give the IPsec tunnel an xfrm or vti interface, and route the subnets through \
                it.",
            guide: "network/host-networking.md#vpns",
        }
        XdpNotNative {
            meaning: "A node has `--xdp`, but the program does not run in the network card's \
                driver. Generic mode turns off receive offload (GRO), which can slow the host down.",
            fix: "Start the daemon without `--xdp`, or meet the driver's conditions and restart \
                the daemon. Cloud drivers often need a smaller MTU or fewer queues.",
            guide: "network/published-ports.md#direct-server-return",
        }
        PlainPaths {
            meaning: "A node sends overlay traffic unencrypted, because you marked its subnet as \
                trusted.",
            fix: "If you no longer trust the subnet, run `shoal swarm update --trusted-subnet-rm \
                PREFIX`.",
            guide: "network/overlay-and-dns.md#trusted-subnets",
        }
        PlainPathClosed {
            meaning: "Unencrypted packets between nodes in a trusted subnet are lost or damaged, \
                so the nodes use WireGuard.",
            fix: "Open the trusted port (4789/udp by default) between the nodes. The finding names \
                other causes, such as a faulty offload.",
            guide: "network/overlay-and-dns.md#trusted-subnets",
        }
        SmallMtu {
            meaning: "A link between nodes drops large packets, or its MTU is too small for the \
                overlay.",
            fix: "Give all links between the nodes the same MTU, and test with `shoal overlay \
                check --all`.",
            guide: "network/overlay-and-dns.md#mtu",
        }
        PacketLoss {
            meaning: "Some packets between two nodes are lost.",
            fix: "Look for an overloaded or damaged link, and test with `shoal overlay check \
                --all`.",
            guide: "operate/troubleshooting.md#one-service-cannot-reach-another",
        }
        DirectAcrossNat {
            meaning: "A service uses direct server return, which does not work because a node is \
                behind NAT.",
            fix: "Remove the service's label `{TRANSPORT}`.",
            guide: "network/published-ports.md#direct-server-return",
        }
        NetworkMissing {
            meaning: "A service uses a network that does not exist, or publishes a port while the \
                cluster has no ingress network.",
            fix: "Create the network and update the service, or remove the network or port from \
                the service.",
            guide: "network/overlay-and-dns.md",
        }
        AddressesExhausted {
            meaning: "A network has no free address for a task, service or node.",
            fix: "Remove services or nodes that you no longer need, or recreate the network with a \
                larger subnet.",
            guide: "network/overlay-and-dns.md#subnets",
        }
        AddressConflict {
            meaning: "A cluster subnet overlaps a host's route or DNS resolver, so containers \
                cannot reach the machines at those addresses. For a node, several hosts use its \
                identity and overlay addresses, because a disk was cloned.",
            fix: "Recreate the network with another `--subnet`. For a new cluster, choose another \
                `--default-addr-pool`. On a cloned host, stop Shoal and its containers, delete the \
                data root, and join again.",
            guide: "network/overlay-and-dns.md#subnets",
        }
        AddressUnavailable {
            meaning: "A service cannot get the static IP address that it requests.",
            fix: "Free the address, or choose an unused one in the network's subnet.",
            guide: "network/overlay-and-dns.md#static-ip-addresses",
        }
        ExitUnavailable {
            meaning: "A service's outbound connections or DNS queries are rejected, because the exit \
                that its label names is missing, down, or cannot serve it.",
            fix: "Start or upgrade the node that the finding names, or specify another exit.",
            guide: "network/egress.md#when-the-exit-is-unavailable",
        }
        NameAmbiguous {
            meaning: "A short name resolves to services of several stacks that share a network \
                with the caller.",
            fix: "Use full names such as `shop_db`, or remove the services from networks that they \
                do not need.",
            guide: "network/overlay-and-dns.md#dns-names",
        }
    }
    "Floating IP addresses" {
        AddressDown {
            meaning: "No node can hold a floating address, so it does not respond.",
            fix: "The finding gives the reasons. Fix them on at least one node.",
            guide: "network/floating-ips.md",
        }
        AddressTaken {
            meaning: "Another machine is using a floating address.",
            fix: "Remove the address from that machine and from the DHCP range, or run `shoal \
                address rm ADDRESS`.",
            guide: "network/floating-ips.md",
        }
        AddressAlone {
            meaning: "A floating address works, but no other node could take it over.",
            fix: "Connect a second node to that subnet, and make sure that the managers can reach \
                its port 2377/tcp.",
            guide: "network/floating-ips.md",
        }
    }
    "Tasks" {
        NoSuitableNode {
            meaning: "No available node meets a task's constraints, reservations, platform or \
                device requests.",
            fix: "`shoal service explain SERVICE` shows the reason for each node. Change the \
                service, or add or activate a node.",
            guide: "operate/troubleshooting.md#a-service-does-not-start",
        }
        ImageMissing {
            meaning: "A node can get a task's image neither from the registry nor from another \
                node.",
            fix: "Correct the image's name, or log in and deploy with `--with-registry-auth`. If \
                the image is in no registry, build, send or load it on a manager again.",
            guide: "deploy/registries.md",
        }
        TooManyImages {
            meaning: "A node has more images, or more names for one image, than it can offer to \
                other nodes.",
            fix: "Run `shoal image prune -a` or `shoal rmi NAME` on that node.",
            guide: "operate/maintenance.md#free-disk-space",
        }
        SecretMissing {
            meaning: "A task needs a secret or config that does not exist.",
            fix: "Create it again, and update the service with `--secret-add` or `--config-add`.",
            guide: "deploy/stacks.md#secrets-and-configs",
        }
        PluginMissing {
            meaning: "No suitable node has a driver that the service needs.",
            fix: "Start the plugin on a node that can run the service.",
            guide: "operate/configuration.md#plugins",
        }
        NeverStarts {
            meaning: "A service's tasks fail or get stuck before they run.",
            fix: "Read the error in `shoal service ps --no-trunc SERVICE`, and correct the \
                command, image or environment. A server must listen on `0.0.0.0`.",
            guide: "operate/troubleshooting.md#a-service-does-not-start",
        }
        RestartLoop {
            meaning: "A service's tasks start, but keep exiting.",
            fix: "Look for the cause in `shoal service logs SERVICE`. The finding says if the \
                tasks ran out of memory.",
            guide: "operate/troubleshooting.md#a-service-does-not-start",
        }
        Unhealthy {
            meaning: "A service's tasks keep failing their health check.",
            fix: "Read `shoal service logs SERVICE`. On the task's node, `shoal inspect CONTAINER` \
                shows the check's output.",
            guide: "operate/troubleshooting.md#a-service-does-not-start",
        }
        TasksMissing {
            meaning: "A service has too few running tasks. The others are still starting, or the \
                restart policy does not replace them.",
            fix: "`shoal service explain SERVICE` shows what each task waits for. `shoal service \
                update --force SERVICE` replaces tasks that have ended.",
            guide: "operate/troubleshooting.md#a-service-does-not-start",
        }
        TaskFrozen {
            meaning: "A task does not respond, because it has been paused for a long time by a \
                command, a signal or an unfinished volume backup.",
            fix: "Let the backup finish, or run `shoal unpause CONTAINER` on the task's node. \
                After a signal, run `shoal kill --signal CONT CONTAINER`.",
            guide: "data/backup-restore.md#manual-volume-backups",
        }
        OomKill {
            meaning: "The kernel has killed processes in a running container for lack of memory.",
            fix: "Raise the container's memory limit. If it has none, add memory to the node or \
                limit the other containers.",
            guide: "operate/monitoring.md",
        }
        ScheduledRun {
            meaning: "A cron job's last run failed, an unfinished run blocks the next ones, or its \
                schedule is invalid.",
            fix: "Read `shoal service logs SERVICE`, and check the labels `{SCHEDULE}` and \
                `{SCHEDULE_OVERLAP}`. `shoal service update --force SERVICE` runs the job now.",
            guide: "deploy/cron-jobs.md",
        }
    }
    "Traffic to services" {
        BackendEjected {
            meaning: "A running task refuses or resets connections, does not respond, loses \
                packets or is much slower than the others, so the load balancer avoids it.",
            fix: "Check `shoal service logs SERVICE` and the load on the task's node. Add a health \
                check, so that Shoal replaces such tasks.",
            guide: "network/load-balancing.md#when-one-task-is-in-trouble",
        }
        ConnectionsFail {
            meaning: "All connections to one of a service's ports fail.",
            fix: "Make the server listen on `0.0.0.0` at that port, or correct the port that \
                clients use. If the server hangs, run `shoal service update --force SERVICE`.",
            guide: "operate/troubleshooting.md#one-service-cannot-reach-another",
        }
        RequestsFail {
            meaning: "All HTTP requests through a route, or from one caller to a service, fail.",
            fix: "Fix the services that it calls first, and read `shoal service logs SERVICE`. If \
                an update is the cause, run `shoal service rollback SERVICE`.",
            guide: "operate/troubleshooting.md#a-site-or-port-is-unreachable",
        }
        ServiceOverloaded {
            meaning: "A service gets more traffic than its replicas can serve. The proxies reject \
                the excess requests, or clients give up waiting.",
            fix: "Add replicas with `shoal service scale SERVICE=N`. If the service speaks HTTP, \
                set `{HTTP_PORTS}`, so that the mesh rejects the excess and the rest is served in \
                time.",
            guide: "network/load-balancing.md#when-the-whole-service-is-overloaded",
        }
        ReplicasIdle {
            meaning: "Some replicas get no work, because busy callers keep their connections to \
                the others.",
            fix: "For HTTP or gRPC, set `{HTTP_PORTS}`, so that each request is balanced. \
                Otherwise enlarge the callers' pools, or limit the lifetime of their connections.",
            guide: "network/load-balancing.md#choose-a-frontend",
        }
        CallerFar {
            meaning: "A service runs at another site than a service that it calls, so each call \
                takes a round trip between the sites.",
            fix: "Run `shoal service update --rebalance SERVICE` for the service that the finding \
                names. If both have data, move the volumes of one to the other's site.",
            guide: "deploy/sites.md#move-running-tasks",
        }
        RequestsUnbalanced {
            meaning: "A node's mesh proxy does not work. The node balances connections instead of \
                requests, and rejects callers that a policy limits to methods or paths.",
            fix: "Look for the cause in the daemon's log and in `/run/shoal/mesh.log` on that \
                node.",
            guide: "network/service-mesh.md",
        }
        NoTaskReady {
            meaning: "No task passes the service's readiness check, so the service gets no \
                traffic.",
            fix: "Read `shoal service logs SERVICE`, or correct the label `{CHECK}`. If the \
                primary is in another service, give both services the same `{GROUP}`.",
            guide: "network/readiness-checks.md",
        }
        SeveralPrimaries {
            meaning: "Several tasks pass a readiness check that only one may pass, so none gets \
                new connections.",
            fix: "Decide which task has the right data, and demote or stop the others.",
            guide: "network/readiness-checks.md",
        }
        CheckUnstable {
            meaning: "A task gets no traffic, because its readiness check hangs or keeps changing \
                its result.",
            fix: "Read `shoal service logs SERVICE`. If the task is just slow, raise \
                `{CHECK_TIMEOUT}`.",
            guide: "network/readiness-checks.md",
        }
        CheckUnreachable {
            meaning: "A node gets no readiness results from another node, and may send traffic to \
                a task that is no longer ready.",
            fix: "Check that the other node's daemon is running, and that the two nodes can reach \
                each other.",
            guide: "network/readiness-checks.md",
        }
    }
    "Updates and scaling" {
        UpdatePaused {
            meaning: "An update or rollback has stopped after a failure. Old and new tasks may \
                both be running.",
            fix: "Fix the cause and update the service again, or undo the update with `shoal \
                service rollback SERVICE`.",
            guide: "deploy/rolling-updates.md#resume-a-paused-update",
        }
        UpdateRolledBack {
            meaning: "Shoal has rolled back an update or is doing so, because the new tasks failed \
                or were worse than the old ones.",
            fix: "Read `shoal service logs SERVICE`, fix the cause, and update the service \
                again.",
            guide: "deploy/rolling-updates.md#roll-back-automatically-on-errors",
        }
        UpdateUnverified {
            meaning: "An update continued although the new tasks were worse, or had too little \
                traffic to be verified.",
            fix: "If they were worse, run `shoal service rollback SERVICE`. Otherwise, send \
                traffic during the next update, or raise `{VERIFY_WAIT}`.",
            guide: "deploy/rolling-updates.md#roll-back-automatically-on-errors",
        }
        AtMaximum {
            meaning: "A service's load needs more replicas than its maximum.",
            fix: "Raise `{SCALE_MAX}`, or find out what slows its tasks.",
            guide: "deploy/autoscaling.md",
        }
        LoadUnknown {
            meaning: "A service is not scaled down, because some of its requests may not be \
                counted.",
            fix: "Give the service a route or the label `{HTTP_PORTS}`. If the finding names a \
                node, repair, upgrade or remove that node.",
            guide: "deploy/autoscaling.md",
        }
    }
    "Labels" {
        GuardIgnored {
            meaning: "A label that should protect something has no effect. It is misspelt or \
                misplaced, or the policy is in watch mode.",
            fix: "Correct the label or move it to `deploy.labels`, or remove `{WATCH}`. Treat \
                the service as unprotected until then.",
            guide: "reference/labels.md",
        }
        LabelIgnored {
            meaning: "A label has no effect, because it is unknown or misplaced.",
            fix: "Correct its name, or move it as the finding says. Service labels belong under \
                `deploy.labels`.",
            guide: "reference/labels.md",
        }
    }
    "HTTPS ingress" {
        ProxyDown {
            meaning: "A node's ingress proxy does not work, or no running node has the label that \
                selects proxy nodes.",
            fix: "Look for the cause in `/run/shoal/http.log` on that node, or add the label to a \
                node.",
            guide: "ingress/https.md#settings",
        }
        RouteFaulty {
            meaning: "A route has an invalid label, two services claim one hostname, or the \
                proxy's settings do not match the CDN or load balancer in front of it.",
            fix: "Correct the labels, and check the result with `shoal http routes`. `shoal http \
                inspect` shows the settings.",
            guide: "ingress/https.md#inspect-routes",
        }
        OrderFails {
            meaning: "The proxy cannot obtain or use a site's certificate.",
            fix: "Fix the error that the finding quotes, often a wrong DNS record or a closed port \
                80. `shoal http certificates` shows the next attempt.",
            guide: "ingress/certificates.md#renewal-and-failures",
        }
        SiteCertificateEnds {
            meaning: "A site's certificate has expired or expires soon.",
            fix: "If it is your own certificate, replace its secret. Otherwise, `shoal http \
                certificates` shows why renewal fails.",
            guide: "ingress/certificates.md#renewal-and-failures",
        }
        NamePointsElsewhere {
            meaning: "A hostname that needs a certificate does not resolve to a node that runs the \
                proxy.",
            fix: "Point its DNS record at those nodes, or at a load balancer in front of them.",
            guide: "ingress/certificates.md#renewal-and-failures",
        }
    }
    "Volumes" {
        VolumeUnavailable {
            meaning: "A task cannot start, because it cannot run on the node that has its data, or \
                the data is gone from there, or a node that is down may still write its shared \
                storage.",
            fix: "Start or reactivate that node, which loses no writes. If the node or its disk is \
                lost, run `shoal volume recover VOLUME`. To start without the data, run \
                `shoal volume start-empty VOLUME`. For shared storage, switch the node off and run \
                `shoal node rm --force NODE`.",
            guide: "data/volume-recovery.md",
        }
        VolumeSplit {
            meaning: "Tasks on different nodes use different copies of one volume.",
            fix: "Merge the files, and choose that copy with `shoal volume use VOLUME NODE`. If each \
                node should have its own, use different names or the label `{DISPOSABLE}=true`.",
            guide: "data/volumes.md#merge-separate-copies",
        }
        VolumeDisputed {
            meaning: "A node has a newer copy of a volume than the cluster knows about, usually \
                after you restored the cluster state. No task starts with the volume.",
            fix: "Compare the copies with `shoal volume recover --list VOLUME`, and choose one \
                with `shoal volume use VOLUME NODE`.",
            guide: "data/volume-recovery.md#disputed-volumes",
        }
        MoveFailed {
            meaning: "A volume could not be moved, and stays on its node.",
            fix: "Fix the cause and repeat `shoal volume move VOLUME NODE`, or run `shoal volume \
                move --cancel VOLUME`.",
            guide: "data/volumes.md#move-a-database-to-another-node",
        }
        SecondWriter {
            meaning: "An orphaned service, another stack or a standalone container writes the same \
                data as a task.",
            fix: "Remove the service, give the stack its own volume, or stop the container. Two \
                database servers corrupt their data.",
            guide: "start/migrate-from-compose.md#everyday-commands",
        }
        BindNotKept {
            meaning: "A task writes to a host path, and its replacement may start on another node \
                without that data.",
            fix: "Label the service `{BINDS}=keep`, or `{BINDS}=free` if any node's directory will \
                do.",
            guide: "data/bind-mounts.md#absolute-paths",
        }
        VolumesUnprotected {
            meaning: "A database's volume has neither a standby nor backups, so losing its node \
                loses the data.",
            fix: "Label the service `{BACKUP}=@daily` or `{STANDBY}=1m`. `{BACKUP}=none` hides the \
                finding.",
            guide: "data/backup-restore.md",
        }
        ProtectionLost {
            meaning: "A service writes to data that has lost its standby or backups, although you \
                did not turn them off.",
            fix: "Give that service one replica and the labels in the finding, or run `shoal \
                volume unprotect VOLUME`.",
            guide: "data/backup-restore.md#turn-off-backups-or-a-standby",
        }
    }
    "Standbys" {
        TakeoverDue {
            meaning: "A volume's node is unreachable, and its standby has a copy. A failover loses \
                the writes since the last sync.",
            fix: "Wait if the finding announces an automatic takeover. Otherwise, bring the node \
                back, or power it off and run `shoal volume recover VOLUME`.",
            guide: "data/standby.md#manual-failover",
        }
        VolumeTakenOver {
            meaning: "A standby has taken over a volume, without the writes since its last sync.",
            fix: "If those writes matter, get them from the old copy when its node returns.",
            guide: "data/standby.md#after-a-failover",
        }
        StandbyMissing {
            meaning: "A volume has no standby, or its standby could not take over as the labels \
                request.",
            fix: "Make sure that a second node can run every service that uses the volume. \
                Automatic failover also needs a quorum without either node, so run three \
                managers.",
            guide: "data/standby.md#automatic-failover",
        }
        StandbyStale {
            meaning: "A standby's copy is incomplete or too old, because syncs fail or take too \
                long.",
            fix: "Check both nodes and their free disk space. If syncs are just slow, use a faster \
                link or a longer interval in `{STANDBY}`.",
            guide: "data/standby.md#how-syncing-works",
        }
        StandbyIncomplete {
            meaning: "A service writes data that its standby does not copy.",
            fix: "Move the data into a named local volume. If it needs no copy, add its path in \
                the container to `{BACKUP_EXCLUDE}`.",
            guide: "data/standby.md",
        }
        CopyKept {
            meaning: "Shoal has kept a former standby copy, because it may have writes that no \
                other copy has.",
            fix: "Compare the copies with `shoal volume recover --list VOLUME`. If you do not need \
                the kept one, remove it on its node.",
            guide: "data/volumes.md#list-and-remove-old-copies",
        }
    }
    "Backups" {
        BackupFailed {
            meaning: "A backup, its restore test or the removal of old snapshots has failed.",
            fix: "Fix the error that the finding quotes, and repeat `shoal backup run NAME` or \
                `shoal backup test NAME`.",
            guide: "data/backup-restore.md#verification-and-failures",
        }
        BackupOverdue {
            meaning: "A scheduled backup has not run. Backups are disabled or paused, the volume's \
                node is down, or other backups take too long.",
            fix: "Enable or resume backups with the command in the finding, bring the node back, \
                or spread the schedules.",
            guide: "data/backup-restore.md#verification-and-failures",
        }
        BackupIncomplete {
            meaning: "Backups leave out data that a service writes, or an image that it needs.",
            fix: "Move the data into a named local volume, or add its path in the container to \
                `{BACKUP_EXCLUDE}`. For an image, follow the finding.",
            guide: "data/backup-restore.md#what-is-saved",
        }
        BackupShrunk {
            meaning: "The last backup is empty or much smaller than the previous one, so data may \
                have been lost.",
            fix: "Check the service's data, and restore it if necessary. If the size is expected, \
                run `shoal backup accept NAME`.",
            guide: "data/backup-restore.md#verification-and-failures",
        }
        BackupMisdated {
            meaning: "A snapshot is dated in the future, and is kept until then. Later backups \
                still count as newer.",
            fix: "Check the leader's clock. If it is right, `shoal backup accept NAME` hides the \
                finding.",
            guide: "operate/recovery.md#a-clock-was-wrong",
        }
    }
    "Monitoring" {
        AlertFailed {
            meaning: "A receiver rejects alerts or does not respond.",
            fix: "Repair the receiver, or add it again with the right URL. Then run `shoal alert \
                test NAME`.",
            guide: "operate/monitoring.md#alerts",
        }
        ScrapeFails {
            meaning: "A task's metrics endpoint fails whenever Prometheus scrapes it.",
            fix: "Read `shoal service logs SERVICE`, or correct the port and path in the label \
                `{METRICS}`.",
            guide: "operate/prometheus.md",
        }
        Other {
            meaning: "This node is not in a cluster or cannot resume its membership, or the \
                finding comes from a newer version of Shoal.",
            fix: "Follow the advice in the finding. If the cluster is newer than your client, \
                upgrade the client.",
            guide: "operate/troubleshooting.md",
        }
    }
}
