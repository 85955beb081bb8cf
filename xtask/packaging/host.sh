#!/bin/bash
# Installs the Debian package on a whole host, serves a stack, reboots, and serves it again.
#
#   host.sh disk ROOT.tar FILES DISK SIZE        makes the host's disk, with the directory FILES added; as root
#
# The host runs this script, too. It has no network card: its eth0 leads to the network namespace `outside`, in which
# the script is its client.
set -eu

# shellcheck source=steps.sh
. "$(dirname "$0")/steps.sh"
# shellcheck source=small.sh
. "$(dirname "$0")/small.sh"

make_disk() {
    root=$(mktemp -d)
    trap 'rm -rf --one-file-system "$root"' EXIT
    chmod 755 "$root"
    tar -xpf "$1" -C "$root"
    tar -C "$2" -c . | tar -x -C "$root" --keep-directory-symlink --no-same-owner --no-overwrite-dir
    cp "$(dirname "$0")"/{host,small,steps}.sh "$root"
    ln -s sbin/init "$root/init"
    echo node >"$root/etc/hostname"
    echo '127.0.0.1 localhost node' >"$root/etc/hosts"
    echo "nameserver $OUTSIDE" >"$root/etc/resolv.conf"
    cat >"$root/etc/systemd/network/50-eth0.network" <<END
[Match]
Name=eth0
[Network]
Address=$NODE/24
Gateway=$OUTSIDE
END
    cat >"$root/etc/systemd/system/outside.service" <<END
[Unit]
DefaultDependencies=no
Before=systemd-networkd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/bash /host.sh connect
END
    cat >"$root/etc/systemd/system/check.service" <<END
[Unit]
Requires=outside.service
After=outside.service
SuccessAction=reboot
FailureAction=poweroff
[Service]
ExecStart=/bin/bash /host.sh check
NetworkNamespacePath=/run/netns/outside
StandardOutput=tty
RuntimeMaxSec=1h
[Install]
WantedBy=multi-user.target
END
    systemctl --quiet --root "$root" enable check systemd-networkd
    systemctl --quiet --root "$root" mask serial-getty@
    /usr/sbin/mkfs.ext4 -q -d "$root" "$3" "$4"
}

connect() {
    ip netns add outside
    ip link add eth0 type veth peer name outside netns outside
    ip -netns outside address add $OUTSIDE/24 dev outside
    ip -netns outside link set outside up
}

# Fails unless the host has all that it is meant to try.
check_host() {
    [ "$(cat /proc/1/comm)" = systemd ] || fail "the first process is not systemd"
    node systemctl is-active --quiet systemd-udevd || fail "udev does not run"
    [ "$(awk '$3 ~ /^cgroup/ { print $3 }' /proc/1/mounts)" = cgroup2 ] || fail "cgroup v2 is not alone"
    node aa-enabled --quiet || fail "AppArmor is off"
    node ufw status verbose | grep -q 'deny (incoming)' || fail "ufw is off"
}

both_tasks_run() {
    [ "$(node shoal service ls --format '{{.Replicas}}')" = 2/2 ] && [ "$(node shoal ps --quiet | wc -l)" = 2 ]
}

status_names_rule() {
    node shoal status | grep 'ufw allow 8080/tcp'
}

check_containers() {
    wait_for both_tasks_run
    task=$(node shoal ps --quiet | head -n 1)
    profile=$(cat "/proc/$(node shoal inspect --format '{{.State.Pid}}' "$task")/attr/current")
    [ "$profile" = "shoal-default (enforce)" ] || fail "a task has the AppArmor profile $profile"
    ! node grep -q '^docker-default ' /sys/kernel/security/apparmor/profiles || fail "Docker's profile name is in use"
    node timeout 60 shoal exec "$task" busybox wget -q -O - http://web | grep -q hello ||
        fail "the VIP does not answer"
    limit=$(node shoal run --rm --memory 64m web:1 busybox cat /sys/fs/cgroup/memory.max)
    [ "$limit" = $((64 << 20)) ] || fail "a container with 64 MiB sees the limit $limit"
    ! node journalctl --quiet --dmesg --grep 'apparmor="DENIED"' || fail "AppArmor has denied something"
    step "tasks are confined and reach the VIP; a memory limit is set"
}

# Buildah makes a step's cgroup and confines it, so what holds for containers says nothing about builds.
check_build() {
    cat >"$work/Dockerfile" <<END
FROM web:1
RUN ["busybox", "timeout", "60", "busybox", "wget", "-q", "-O", "/page", "http://$NODE:8080"]
RUN ["busybox", "cat", "/page", "/sys/fs/cgroup/memory.max", "/proc/self/attr/current"]
END
    tar -C "$work" -c Dockerfile | node curl -sS --unix-socket /run/shoal/shoal.sock --data-binary @- \
        -H 'Content-Type: application/x-tar' "http://node/build?t=built&nocache=1&memory=$((64 << 20))" >"$work/built"
    for expected in 'Successfully tagged built' hello $((64 << 20)) 'shoal-default (enforce)'; do
        grep -qF "$expected" "$work/built" || fail "a build does not say '$expected': $(cat "$work/built")"
    done
    wait_for has_no_cgroup_of_builds
    step "a build reaches the stack, is confined, and has its memory limit"
}

has_no_cgroup_of_builds() {
    [ -z "$(node find /sys/fs/cgroup -type d -name builds)" ]
}

first_boot() {
    node ufw --force enable >/dev/null
    check_host
    step "ufw is on"
    apt install /new.deb
    step "installed: $(node shoal --version)"
    make_layer
    deploy_stack
    wait_for both_tasks_run
    wait_for status_names_rule
    ! answers || fail "the published port is open though ufw denies it"
    step "the stack runs; ufw closes its port, and the status says so"
    node ufw allow 8080/tcp >/dev/null
    wait_for answers
    step "the port is allowed, and the stack answers"
    check_containers
    check_build
    touch /rebooted
}

second_boot() {
    wait_for answers
    step "the stack answers again"
    check_host
    check_containers
    node journalctl --quiet --boot -1 --unit shoal-containers --grep 'Deactivated successfully' >/dev/null ||
        fail "the containers were not stopped in order before the reboot"
}

check() {
    # The last line is for `cargo xtask vm`.
    trap 'printf "\nVM-END %d\n" $(($? != 0))' EXIT
    init=1 work=$(mktemp -d)
    began=$(($(date +%s%N) - $(cut -d. -f1 /proc/uptime) * 1000000000))
    node systemctl is-system-running --quiet --wait || fail "$(node systemctl --failed)"
    step "$(sed -n 's/^PRETTY_NAME="\(.*\)"/\1/p' /etc/os-release) runs on $(uname -m)"
    if [ -e /small ]; then
        check_small_host
    elif [ -e /rebooted ]; then
        second_boot
    else
        first_boot
    fi
}

case ${1-} in
disk) make_disk "${@:2}" ;;
connect | check) "$1" ;;
*) echo "this is a part of \`cargo xtask vm --host\`" >&2 && exit 2 ;;
esac
