#!/bin/bash
# Checks that a program works without its sources: starts the daemon, creates a cluster, imports an image, deploys a
# stack, and sends requests to it.
#
#   first-steps.sh PROGRAM|TARBALL [DIRECTORY...]
#
# The node has its own namespaces and starts in an empty directory. It sees neither this clone nor the given
# directories. Everything ends with the script.
# shellcheck disable=SC2317 # traps and wait_for call the functions
set -eu
PATH=$PATH:/usr/sbin:/sbin

# shellcheck source=steps.sh
. "$(dirname "$0")/steps.sh"

if [ "${1-}" != --inside ]; then
    [ -f "${1-}" ] || { echo "usage: $0 PROGRAM|TARBALL [DIRECTORY...]" >&2; exit 2; }
    [ "$(id -u)" = 0 ] || { echo "run this as root" >&2; exit 1; }
    work=$(mktemp -d)
    export work cgroup=shoal-first-steps-$$
    status=0
    unshare --mount --net --uts --pid --fork --kill-child --mount-proc --propagation private \
        /bin/bash "$0" --inside "$@" &
    trap 'kill -KILL $!' INT TERM
    wait $! || status=$?
    # Only a failed run leaves cgroups. The kernel needs a moment for processes that were killed.
    [ $status = 0 ] || sleep 2
    find /sys/fs/cgroup/{,*/}"$cgroup" -depth -type d -delete 2>/dev/null || true
    rmdir "$work"
    exit $status
fi
program=$2
shift 2

node() {
    nsenter --net=/run/netns/node env -i HOME="$PWD" PATH="$work/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin" "$@"
}

fail() {
    echo "FAILED: $1" >&2
    tail -n 40 "$work/daemon.log" >&2
    exit 1
}

answers_by_name() {
    node shoal exec "$(node shoal ps --quiet | head -n 1)" busybox wget -qO- http://web/ | grep -q hello
}

began=$(date +%s%N)
# Like a home directory with ~/.cargo/bin, it is closed to other users.
mount -t tmpfs -o mode=700 work "$work"
case $program in
*.tar.xz) tar -xJf "$program" -C "$work" ;;
*) install -D "$program" "$work/usr/bin/shoal" ;;
esac
make_layer
for hidden in "$@" "$(realpath "$(dirname "$0")/../..")" /etc/shoal /var/lib /run; do
    [ ! -d "$hidden" ] || mount -t tmpfs -o mode=755 empty "$hidden"
done
mount -t bpf bpf /sys/fs/bpf
mkdir "$work/empty"
cd "$work/empty"

hostname node
ip netns add node
ip link add outside type veth peer name eth0 netns node
ip address add $OUTSIDE/24 dev outside
ip link set outside up
node sh -ec "ip link set lo up; ip address add $NODE/24 dev eth0; ip link set eth0 up"

# shellcheck disable=SC2016 # the inner shell expands them
node sh -c 'echo $$ >../daemon.pid; exec shoal daemon --cgroup-parent "$0"' "$cgroup" >"$work/daemon.log" 2>&1 &
daemon=$!
wait_for node shoal info
step "$(node shoal --version) runs"

node shoal init >/dev/null || fail "shoal init"
step "cluster created"

node shoal import -c 'CMD ["httpd", "-f", "-h", "/www"]' - web:1 <"$work/layer.tar" >/dev/null || fail "shoal import"
step "image imported"

echo "$STACK" | node shoal stack deploy --detach -c - shop >/dev/null || fail "shoal stack deploy"
wait_for answers
wait_for answers_by_name
step "the stack responds on its published port and by its name"

kill "$(cat "$work/daemon.pid")"
wait $daemon || fail "the daemon did not stop cleanly"
node shoal daemon --cgroup-parent "$cgroup" --teardown >>"$work/daemon.log" 2>&1 || fail "shoal daemon --teardown"
step "stopped"
