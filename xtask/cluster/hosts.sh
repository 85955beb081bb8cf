# Set-up and upgrade over SSH, and what the package does to a host.
# shellcheck shell=bash disable=SC2154

OVER_SSH=(--timeout "$((5 * PATIENCE))s")
INIT=(shoal init "${OVER_SSH[@]}" --package "$old_package" --advertise-addr card1)
UPGRADE=(shoal upgrade "${OVER_SSH[@]}" --package "$new_package" "${DESTINATIONS[@]}")

# init_is_rejected PATTERN HOST...
init_is_rejected() {
    ! "${INIT[@]}" "${@:2}" >"$work/rejected" 2>&1 </dev/null || fail "init accepted ${*:2}"
    grep -qE "$1" "$work/rejected" || fail "the error lacks '$1': $(cat "$work/rejected")"
}

is_bare() {
    on "$1" '! command -v shoal && [ ! -e /var/cache/shoal ]'
}

# Closes the shared connection, so that the next command logs in again.
disconnect() {
    ssh -q -O exit "$1"
}

# This leaves ufw enabled on a.
check_bad_hosts() {
    init_is_rejected "$SECOND_LINK.9: cannot connect" ssh://root@c "ssh://root@$SECOND_LINK.9"

    disconnect root@c
    sed -i.right "s|^\($SECOND_LINK.3\) .*|\1 $(cat "$work/a.disk.pub")|" "$work/known_hosts"
    init_is_rejected 'root@c: the host key has changed' ssh://root@c
    mv "$work/known_hosts.right" "$work/known_hosts"

    on c 'rm /etc/sudoers.d/admin'
    init_is_rejected 'admin@c: .*sudo' ssh://admin@c

    on c 'mount -t tmpfs -o size=1m small /var/cache'
    init_is_rejected 'root@c: the disk is too full' ssh://root@c
    on c 'umount /var/cache'

    on a 'ufw allow 22,8081:8083/tcp && ufw allow 4789/udp && ufw --force enable' >/dev/null
    init_is_rejected 'root@a: the firewall blocks' "${DESTINATIONS[@]}"

    each is_bare
    step "unsuitable hosts are rejected, and none is changed"
}

form_cluster() {
    "${INIT[@]}" --open-firewall "${DESTINATIONS[@]}"
    step "the cluster is formed"
}

docker_profile_hash() {
    on c 'cat /sys/kernel/security/apparmor/policy/profiles/docker-default.*/sha*'
}

# Gives c what the upgrade must keep: edited settings, and an AppArmor profile with the name of Docker's.
personalise_host() {
    echo '{"labels": ["edited=yes"]}' | on c 'cat >/etc/shoal/daemon.json'
    echo 'profile docker-default flags=(attach_disconnected) { file, network, capability, signal, ptrace, unix, }' |
        on c 'apparmor_parser --replace --skip-cache'
    docker_profile_hash >"$work/docker-profile"
}

# The connection to b is lost during its installation, and the same command then finishes the upgrade.
upgrade_with_interruption() {
    "${UPGRADE[@]}" >"$work/interrupted" 2>&1 &
    local upgrade=$!
    until on b 'pgrep -x apt-get' >/dev/null; do
        kill -0 $upgrade || fail "the upgrade did not reach b: $(cat "$work/interrupted")"
        sleep 10
    done
    on b 'pkill -KILL -u admin sshd'
    ! wait $upgrade || fail "the interrupted upgrade reported success"
    grep -q 'admin@b: lost the connection' "$work/interrupted" || fail "$(cat "$work/interrupted")"
    step "the upgrade lost its connection and stopped"
    "${UPGRADE[@]}"
    expect "the nodes' versions" "$(shoal --version)" \
        "shoal $(api a nodes | jq -r '.[].Description.Engine.EngineVersion' | sort -u)"
    step "the cluster is upgraded"
}

check_upgraded_host() {
    on c 'grep -q edited /etc/shoal/daemon.json' || fail "the upgrade replaced the settings"
    expect "Docker's AppArmor profile" "$(cat "$work/docker-profile")" "$(docker_profile_hash)"
    expect "a new container's profile" 'shoal-default (enforce)' \
        "$(shoal -H ssh://root@c run --rm --network none web:1 busybox cat /proc/self/attr/current)"
    # The task's shim still runs the old program.
    on c 'needrestart -b -l -r l' >"$work/needrestart"
    ! grep shoal "$work/needrestart" || fail "needrestart would restart the daemon"
    step "settings and Docker's AppArmor profile are kept, and needrestart leaves the daemon alone"
}

check_support_bundle() {
    local text
    manage support-bundle --output "$files/logs/bundle.tar.gz" >/dev/null
    tar -xOf "$files/logs/bundle.tar.gz" >"$work/bundle"
    for text in e1000e virtio_net vlan7 'Started shoal.service' "$(on a 'uname -r')" "$(on b 'uname -r')"; do
        grep -qF "$text" "$work/bundle" || fail "the support bundle lacks '$text'"
    done
    step "the support bundle has the cards, kernels and journals"
}

# remove_node MACHINE
remove_node() {
    manage node demote "$1"
    wait_for shoal -H "ssh://root@$1" swarm leave
    manage node rm --force "$1"
}
