#!/bin/bash
# Installs the Debian package in a bare Debian, as a new user would: first stack, upgrade under load and back, removal,
# purge. Then installs and upgrades the tarball.
#
#   check.sh ROOT.tar OLD NEW.deb NEW.tar.xz DOCKER        (absolute paths)
#
# OLD is the package to upgrade from and to return to, or the program of a version that had no package. If OLD and NEW
# are RPM packages, the script checks only those, and the root must contain rpm.
#
# systemd runs in namespaces of its own, with a root file system in memory. This script is the host outside. All of it
# ends with the script.
set -eu

# shellcheck source=steps.sh
. "$(dirname "$0")/steps.sh"

is_package() {
    [ "${1##*.}" = deb ]
}

# Starts systemd in its root file system. Device nodes are the node's own, since systemd changes the mode of its console.
# Of the kernel's settings only those of its network can be written, and it has no capability by which the clock, modules
# or devices of the host are changed.
boot() {
    hostname node
    mkdir "$work/root"
    mount -t tmpfs -o mode=755 root "$work/root"
    cd "$work/root"
    tar -xpf "$root"
    install "$docker" usr/local/bin/docker
    if is_package "$old"; then
        cp "$old" old.deb
        dpkg-deb --fsys-tarfile old.deb | tar -xO ./usr/bin/shoal >old
    else
        cp "$old" old
    fi
    cp "$new" "new.${new##*.}"
    cp "$work/image.tar" .
    echo node >etc/hostname
    mount -t proc -o nosuid,nodev,noexec proc proc
    mount --bind proc/sys/net mnt
    mount --bind proc/sys proc/sys
    mount -o remount,bind,ro proc/sys
    mount --move mnt proc/sys/net
    mount -t sysfs -o ro,nosuid,nodev,noexec sysfs sys
    mount -t cgroup2 -o nosuid,nodev,noexec cgroup2 sys/fs/cgroup
    mount -t bpf -o nosuid,nodev,noexec,mode=700 bpf sys/fs/bpf
    mount -t tmpfs -o nosuid,mode=755 dev dev
    mkdir dev/pts dev/shm dev/net
    mknod -m 666 dev/null c 1 3
    mknod -m 666 dev/zero c 1 5
    mknod -m 666 dev/full c 1 7
    mknod -m 666 dev/random c 1 8
    mknod -m 666 dev/urandom c 1 9
    mknod -m 666 dev/tty c 5 0
    mknod -m 600 dev/console c 1 3
    mknod -m 600 dev/net/tun c 10 200
    mount -t devpts -o newinstance,ptmxmode=0666,mode=620,gid=5 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
    mount -t tmpfs -o nosuid,nodev,mode=755 run run
    mkdir -p run/systemd/system
    ln -s /dev/null run/systemd/system/console-getty.service
    pivot_root . mnt
    umount -l mnt
    # systemd does this on a host, but not in a container.
    mount --make-rshared /
    exec env -i container=shoal PATH=/usr/sbin:/usr/bin:/sbin:/bin setpriv \
        --bounding-set -sys_time,-sys_module,-sys_rawio,-sys_boot,-syslog,-wake_alarm,-mac_admin,-mac_override \
        /sbin/init </dev/null >/dev/null 2>&1
}

if [ "${1-}" = boot ]; then
    boot
fi
if [ "${1-}" != outside ]; then
    [ "$(id -u)" = 0 ] || { echo "run this as root" >&2; exit 1; }
    cgroups=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
    export CGROUP="${cgroups:?no cgroup v2 file system is mounted}/shoal-package-$$"
    mkdir "$CGROUP"
    work=$(mktemp -d)
    export work
    status=0
    unshare --mount --net --pid --fork --kill-child --mount-proc --propagation private \
        /bin/bash "$0" outside "$@" &
    # Everything ends with this process.
    trap 'kill -KILL $!' INT TERM
    wait $! || status=$?
    # The kernel needs a moment for processes that were killed.
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        find "$CGROUP" -depth -type d -exec rmdir {} + 2>/dev/null && break
        sleep 0.5
    done
    rmdir "$work"
    [ ! -e "$CGROUP" ] || { echo "$CGROUP is left" >&2; exit 1; }
    exit $status
fi
shift
export root=$1 old=$2 new=$3 tarball=$4 docker=$5

# --- What is looked at ----------------------------------------------------------------------------------------------

# The first process in the namespaces that an `unshare` has made.
first_process() {
    tr -d ' ' <"/proc/$1/task/$1/children" | grep .
}

# Sends requests one after another until there is a file `stop`, and counts them.
load() {
    sent=0 lost=0
    while [ ! -e "$work/stop" ]; do
        sent=$((sent + 1))
        answers || lost=$((lost + 1))
    done
    echo "$sent $lost" >"$work/load"
}

# Keeps one connection open until there is a file `stop`: its request gets another header every second.
slow_request() {
    exec 3<>"/dev/tcp/$NODE/8080"
    printf 'GET / HTTP/1.0\r\n' >&3
    touch "$work/connected"
    while [ ! -e "$work/stop" ]; do
        printf 'A: b\r\n' >&3
        sleep 1
    done
    printf '\r\n' >&3
    timeout 10 grep -q hello <&3
}

# The containers with their first processes.
containers() {
    node sh -c 'docker ps --quiet | xargs docker inspect --format "{{.Id}} {{.State.Pid}}"' | sort
}

# What an operator has created, without times.
objects() {
    node sh -ec 'docker service ls --format "{{.ID}} {{.Name}} {{.Replicas}} {{.Ports}}"
        docker network ls --format "{{.ID}} {{.Name}}"
        docker secret ls --format "{{.ID}} {{.Name}}"
        docker volume ls --quiet
        docker image ls --format "{{.ID}} {{.Repository}}"' | sort
}

# Whether this many containers run, and all tasks are known to.
all_run() {
    [ "$(containers | wc -l)" = "$1" ] &&
        node docker service ls --format '{{.Replicas}}' | awk -F/ '$1 != $2 { exit 1 }'
}

# All files but those that dpkg, systemd and groupadd write for themselves.
files() {
    node find / -xdev \( -path /proc -o -path /sys -o -path /dev -o -path /run -o -path /tmp -o -path /var/log \
        -o -path /var/cache -o -path /var/lib/apt -o -path /var/lib/dpkg -o -path /var/lib/systemd \
        -o -path '/etc/*-' \) -prune \
        -o -printf '%M %u:%g %p %l\n' | sort
}

# What a daemon makes outside of files.
kernel() {
    node sh -c '
        ls /sys/class/net /sys/fs/bpf /sys/fs/cgroup
        cut -d" " -f2,3 /proc/mounts
        ls /run | grep shoal
        cat /proc/[0-9]*/comm | grep shoal
        readlink /proc/[0-9]*/exe | grep shoal
        true'
}

# Keeps a list for `same`.
remember() {
    "$1" >"$work/$1.before"
}

# Fails if a list is not as it was remembered.
same() {
    "$1" >"$work/$1.now"
    diff "$work/$1.before" "$work/$1.now" >&2 || fail "$2"
}

# The steps of docs/start/quickstart.md, on a node that was installed when SECONDS was 0.
first_stack() {
    deploy_stack
    wait_for answers
    [ $SECONDS -lt 60 ] || fail "the first stack needs more than a minute"
}

# The same with Docker's client, which every version serves, and a single container.
stack_by_docker() {
    node docker load --quiet --input /image.tar >/dev/null
    node docker swarm init --advertise-addr $NODE >/dev/null
    echo "$STACK" | node docker stack deploy --detach=true --compose-file - shop >/dev/null
    node docker run --detach --name single --restart always web:1 >/dev/null
    wait_for answers
    wait_for all_run 3
}

install_by_hand() {
    node install /old /usr/local/bin/shoal
    # Like a shell's `shoal daemon &`: its processes are in a cgroup of their own, and outlive it.
    node systemd-run --quiet --unit by-hand --property KillMode=process /usr/local/bin/shoal daemon
    wait_for node docker version
}

# The steps of docs/operate/upgrade.md.
replace_by_package() {
    node systemctl stop by-hand
    node rm /usr/local/bin/shoal
    apt install /new.deb
}

# Whether the daemon and `shoal net` run the installed program.
runs_installed() {
    # shellcheck disable=SC2016 # the inner shell expands them
    node sh -c 'for process in /proc/[0-9]*; do
        case $(tr "\0" " " <$process/cmdline) in
        *shoal\ daemon\ | *\ net\ --*) [ $process = /proc/$$ ] || readlink $process/exe ;;
        esac
    done' | tr '\n' ' ' | grep -qx '/usr/bin/shoal /usr/bin/shoal '
}

# Whether the node is ready, with the version of the installed program.
is_listed() {
    [ "$(node docker node ls --format '{{.Status}} shoal {{.EngineVersion}}')" = "Ready $(node shoal --version)" ]
}

# Runs a command that installs another version. Requests, a connection, containers and all objects must outlast it.
under_load() {
    what=$1
    shift
    remember containers
    remember objects
    rm -f "$work/stop" "$work/connected"
    slow_request &
    connection=$!
    wait_for test -e "$work/connected"
    load &
    requests=$!
    "$@"
    wait_for is_listed
    wait_for runs_installed
    sleep 2
    touch "$work/stop"
    wait $requests
    read -r sent lost <"$work/load"
    [ "$lost" = 0 ] || fail "$what: $lost of $sent requests were lost"
    wait $connection || fail "$what: an open connection has ended"
    same containers "$what: containers were replaced"
    same objects "$what: objects have changed"
    step "$what: $(node shoal --version); $sent requests meanwhile, none lost"
}

# Starts a service with a secret and a volume, which gets a file. So the running version writes its data format.
add_service() {
    echo "$1" | node docker secret create "$1" - >/dev/null
    node docker service create --detach --name "$1" --secret "$1" --mount "src=$1,dst=/data" --stop-grace-period 1s \
        --no-resolve-image web:1 >/dev/null
    wait_for all_run "$2"
    in_service "$1" busybox cp "/run/secrets/$1" /data/file
}

in_service() {
    service=$1
    shift
    node docker exec "$(node docker ps --quiet --filter "label=com.docker.swarm.service.name=$service")" "$@"
}

# Replaces the task of such a service. The new one must get the secret and the data, whichever version has stored them.
renew_service() {
    before=$(in_service "$1" busybox hostname)
    node docker service update --detach --force "$1" >/dev/null
    wait_for has_other_task "$1" "$before"
    in_service "$1" busybox cmp "/run/secrets/$1" /data/file || fail "$1 has lost its secret or its data"
    wait_for all_run "$2"
}

has_other_task() {
    now=$(in_service "$1" busybox hostname) && [ "$now" != "$2" ]
}

# A purge keeps volumes and the cluster's state. With `bound`, a directory is mounted in the data, and all of it stays.
purge() {
    node shoal volume create kept >/dev/null
    node touch /var/lib/shoal/volumes/kept/_data/file
    if [ "${1-}" = bound ]; then
        node sh -ec 'cd /var/lib; mkdir mine shoal/extra; touch mine/file; mount --bind mine shoal/extra'
    fi
    apt purge shoal
    grep -q 'shoal: .*kept' "$work/apt" || fail "the purge does not say what it keeps"
    node test -e /var/lib/shoal/volumes/kept/_data/file || fail "the purge has deleted a volume"
    node test -e /var/lib/shoal/swarm/node.json || fail "the purge has deleted the cluster's state"
    if [ "${1-}" = bound ]; then
        node sh -ec 'cd /var/lib; test -d shoal/images; umount shoal/extra; rm mine/file; rmdir mine' ||
            fail "the purge has deleted files while a directory was mounted"
    else
        [ "$(node ls -A --ignore=audit /var/lib/shoal | xargs)" = "swarm volumes" ] || fail "the purge has left images or containers"
    fi
    same kernel "the removal has left something"
    node rm -r /var/lib/shoal
    same files "the purge has left files"
    step "purged; only data is left"
}

edit_settings() {
    echo '{ "labels": ["settings=edited"] }' | node tee /etc/shoal/daemon.json >/dev/null
}

check_settings() {
    node docker info --format '{{.Labels}}' | grep -q settings=edited || fail "the upgrade lost the settings"
}

# Debian's packages are not in rpm's database, so dependencies cannot be checked.
node_rpm() {
    node rpm --nodeps "$@" >"$work/rpm" 2>&1 || { cat "$work/rpm" >&2; fail "rpm $*"; }
    ! grep 'scriptlet failed' "$work/rpm" >&2 || fail "rpm $*"
}

check_rpm() {
    node mv /old /old.rpm
    SECONDS=0
    node_rpm --install /old.rpm
    first_stack
    wait_for all_run 2
    node systemctl --quiet is-enabled shoal || fail "the daemon would not start at boot"
    node getent group docker >/dev/null || fail "there is no group docker"
    step "$(node rpm --query shoal) installed, and the first stack answers"

    edit_settings
    under_load "RPM upgraded" node_rpm --upgrade /new.rpm
    check_settings

    node_rpm --erase shoal
    same kernel "the removal has left something"
    node grep -q edited /etc/shoal/daemon.json.rpmsave || fail "the removal lost the settings"
    ! node find /usr /etc -path /etc/shoal -prune -o -name '*shoal*' -print | grep . || fail "the removal has left files"
    step "erased; only settings and data are left"

    node_rpm --install /new.rpm
    node_rpm --verify shoal
    wait_for answers
    step "$(node rpm --query shoal) installed and verified, and the stack answers again"

    node systemctl --quiet disable --now shoal
    node_rpm --upgrade --oldpackage /old.rpm
    ! node systemctl --quiet is-active shoal || fail "the package started a disabled daemon"
    node_rpm --erase shoal
    step "a disabled daemon stays stopped"
}

unpack_tarball() {
    xz --decompress --stdout "$tarball" | node tar -xf - -C /
}

# The steps of docs/operate/upgrade.md.
upgrade_by_tarball() {
    unpack_tarball
    node systemctl daemon-reload
    node systemctl restart shoal
}

# --- The check ------------------------------------------------------------------------------------------------------

began=$(date +%s%N)
mount -t tmpfs work "$work"

# An image of busybox's web server, as `docker save` writes it.
make_layer
digest=$(sha256sum "$work/layer.tar" | cut -d' ' -f1)
architecture=$(dpkg --print-architecture)
cat >"$work/config.json" <<END
{ "architecture": "$architecture", "os": "linux", "config": { "Cmd": ["httpd", "-f", "-h", "/www"] },
  "rootfs": { "type": "layers", "diff_ids": ["sha256:$digest"] } }
END
echo '[{ "Config": "config.json", "RepoTags": ["web:1"], "Layers": ["layer.tar"] }]' >"$work/manifest.json"
tar -C "$work" -cf "$work/image.tar" manifest.json config.json layer.tar

ip link set lo up
# shellcheck disable=SC2016 # the inner shell expands them
/bin/sh -c 'echo $$ >"$CGROUP/cgroup.procs" &&
    exec unshare --cgroup --mount --net --uts --ipc --pid --fork --kill-child --propagation private \
        /bin/bash "$0" boot' "$0" &
wait_for first_process $!
init=$(first_process $!)
wait_for node systemctl is-system-running --wait
ip link add outside type veth peer name eth0 netns "$init"
ip address add $OUTSIDE/24 dev outside
ip link set outside up
nsenter --target "$init" --net ip address add $NODE/24 dev eth0
nsenter --target "$init" --net ip link set eth0 up
remember files
remember kernel
step "$(node sed -n 's/^PRETTY_NAME="\(.*\)"/\1/p' /etc/os-release) runs"

if [ "${new##*.}" = rpm ]; then
    check_rpm
    exit
fi

SECONDS=0
apt install /new.deb
first_stack
step "installed, and the first stack answers"
purge

install_by_hand
stack_by_docker
step "the earlier program, installed by hand, serves the stack"
under_load "replaced by the package" replace_by_package

if is_package "$old"; then
    purge
    apt install /old.deb
    stack_by_docker
    step "the earlier package serves the stack"
    under_load upgraded apt install /new.deb
    add_service of-new 4
    under_load returned apt install --allow-downgrades /old.deb
    renew_service of-new 4
    add_service of-old 5
    step "the earlier version runs what the new one has stored"
    under_load "upgraded again" apt install /new.deb
    renew_service of-new 5
    renew_service of-old 5
    wait_for node shoal status
    node docker service rm of-new of-old >/dev/null
    wait_for all_run 3
    step "the new version runs what both have stored"
fi

node systemctl restart shoal-containers
wait_for answers
wait_for all_run 3
step "all containers stopped and started again"

apt remove shoal
same kernel "the removal has left something"
step "removed; nothing is left but files in /etc/shoal and /var/lib/shoal"

apt install /new.deb
wait_for answers
step "installed again, and the stack answers"

purge bound

SECONDS=0
unpack_tarball
node systemctl enable --quiet --now shoal
first_stack
step "tarball unpacked, and the first stack answers"

wait_for all_run 2
edit_settings
under_load "tarball upgraded" upgrade_by_tarball
check_settings
