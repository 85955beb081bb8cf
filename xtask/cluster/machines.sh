# Starts the machines, and runs commands on them. Needs `files`, `work` and `slowdown` from check.sh.
# shellcheck shell=bash disable=SC2154

# Seconds after which something that has not happened counts as failed.
PATIENCE=$((120 * slowdown))

step() {
    printf '%5d s  %s\n' "$SECONDS" "$1"
}

fail() {
    echo "FAILED: $1" >&2
    exit 1
}

# Repeats a command until it succeeds.
wait_for() {
    local deadline=$((SECONDS + PATIENCE))
    local output
    until output=$("$@" 2>&1); do
        [ $SECONDS -lt $deadline ] || fail "timed out waiting for: $*"$'\n'"$output"
        sleep 3
    done
}

# on MACHINE SCRIPT
on() {
    timeout "$PATIENCE" ssh "root@$1" "$2"
}

# each FUNCTION ARGUMENT...: calls the function for all machines at once, with the machine as the first argument.
each() {
    local machine
    local job
    local jobs=()
    for machine in "${MACHINES[@]}"; do
        "$1" "$machine" "${@:2}" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do
        wait "$job" || fail "$*"
    done
}

create_links() {
    ip link set lo up
    ip address add "$CLIENT/32" dev lo
    # A router does not respond to ARP requests for the clients behind it, or send any in their name.
    echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore
    echo 2 >/proc/sys/net/ipv4/conf/all/arp_announce
    ip link add name link1 up type bridge
    ip link add name link2 up type bridge
    ip address add "$FIRST_LINK.$ROUTER/24" dev link1
    ip address add "$SECOND_LINK.$ROUTER/24" dev link2
}

# Puts an `ssh` with its own configuration into the PATH, so that the user's keys and known hosts stay untouched.
configure_ssh() {
    local machine
    ssh-keygen -q -t ed25519 -N '' -f "$work/key"
    cat >"$work/ssh_config" <<END
IdentityFile $work/key
IdentitiesOnly yes
UserKnownHostsFile $work/known_hosts
StrictHostKeyChecking yes
KexAlgorithms curve25519-sha256
ControlMaster auto
ControlPath $work/%r@%n
ControlPersist yes
END
    for machine in "${MACHINES[@]}"; do
        printf 'Host %s\nHostName %s\n' "$machine" "$SECOND_LINK.${NUMBER[$machine]}" >>"$work/ssh_config"
    done
    printf '#!/bin/sh\nexec /usr/bin/ssh -F %s "$@"\n' "$work/ssh_config" | install -D /dev/stdin "$work/bin/ssh"
}

create_machine() {
    local card
    bash "$scripts/disk.sh" "$1" "$files/root.tar" "$files/${KERNEL[$1]}/root" "$work/key.pub" "$work/$1.disk"
    echo "$SECOND_LINK.${NUMBER[$1]} $(cat "$work/$1.disk.pub")" >>"$work/known_hosts"
    for card in 1 2; do
        ip tuntap add dev "tap-$1$card" mode tap vnet_hdr
        ip link set "tap-$1$card" master link$card up
    done
}

# Emulated processors are too slow for heartbeats in real time, so libfaketime slows all of qemu's clocks. The machines
# start together and qemu outlives a reboot, which keeps their clocks equal.
start_machine() {
    local kernel=$files/${KERNEL[$1]}
    LD_PRELOAD=/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1 FAKETIME="+0 x$(jq -n "1 / $slowdown")" \
        FAKETIME_DONT_FAKE_MONOTONIC=0 qemu-system-x86_64 -nodefaults -accel tcg -cpu Westmere -m 2G \
        -display none -serial "file:$files/logs/$1.console" -device virtio-rng-pci \
        -kernel "$kernel/vmlinuz" -initrd "$kernel/initrd" \
        -append 'console=ttyS0 quiet mitigations=off slab_nomerge tsc=reliable no_timer_check cryptomgr.notests' \
        -drive "file=$work/$1.disk,format=raw,if=virtio,cache=unsafe" \
        -netdev "tap,id=card1,ifname=tap-${1}1,script=no,downscript=no" \
        -netdev "tap,id=card2,ifname=tap-${1}2,script=no,downscript=no" \
        -device "${FIRST_CARD[$1]},netdev=card1,romfile=,mac=$(mac_of "$1" 1)" \
        -device "${SECOND_CARD[$1]},netdev=card2,romfile=,mac=$(mac_of "$1" 2)" </dev/null &
}

# Waits for the end of the boot, and fails unless the machine is what it is meant to be.
check_boot() {
    wait_for on "$1" true
    on "$1" 'systemctl is-system-running --quiet --wait' || fail "$1: $(on "$1" 'systemctl --failed')"
    on "$1" "systemctl is-active --quiet ${MANAGER[$1]} && aa-enabled --quiet && ! grep ' cgroup ' /proc/mounts" ||
        fail "$1 needs ${MANAGER[$1]}, AppArmor and only cgroup v2"
    step "$1: $(on "$1" 'uname -sr; ethtool -i card1 | grep driver' | xargs), ${MANAGER[$1]}"
}

reboot_machine() {
    local boot
    boot=$(on "$1" 'cat /proc/sys/kernel/random/boot_id')
    # The connection may close before the command returns.
    on "$1" 'systemctl reboot' || true
    wait_for on "$1" "! grep $boot /proc/sys/kernel/random/boot_id"
    check_boot "$1"
}

# reconfigure MACHINE MTU tagged|untagged: changes the first link through the machine's network manager.
reconfigure() {
    local staged
    local apply='networkctl reload'
    local interface=card1
    staged=$(mktemp -d -p "$work")
    network_files "$@" "$staged"
    if [ "$3" = tagged ]; then interface=vlan7; fi
    if [ "${MANAGER[$1]}" = NetworkManager ]; then
        apply="nmcli connection reload && nmcli connection up card1 && nmcli connection up $interface"
        apply+=' && nmcli device reapply card2'
    fi
    tar -C "$staged" -c etc | on "$1" "tar -C / -xm --no-overwrite-dir && $apply" >/dev/null
    wait_for on "$1" "grep -x $2 /sys/class/net/$interface/mtu && ip address show $interface | grep $FIRST_LINK"
    ip link set "tap-${1}1" mtu "$2"
}

# set_offloads MACHINE on|off
set_offloads() {
    # virtio-net cannot turn off the checksums that it receives.
    on "$1" "ethtool -K card1 gro $2 gso $2 tso $2 tx $2; ethtool -K card1 rx $2; ethtool -K card1 rx-gro-hw $2
        ethtool -k card1" 2>/dev/null >"$work/$1.offloads"
    local features='generic-receive-offload|tx-checksumming|tcp-segmentation-offload'
    [ "$(grep -cE "^($features): $2" "$work/$1.offloads")" = 3 ] || fail "$1: $(cat "$work/$1.offloads")"
}
