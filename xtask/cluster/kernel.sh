# Checks of the machines' kernels: their log, their memory and their WireGuard.
# shellcheck shell=bash disable=SC2154

# KiB by which a kernel's memory may differ, because of its caches of free objects.
MEMORY_TOLERANCE=4096
# A leak of small objects takes hours to show in that sum, so these are also counted. The machines boot with
# `slab_nomerge` for this. The first two names are the same cache in different kernels.
NETWORK_OBJECTS='ip_dst_cache rtable ip6_dst_cache skbuff_head_cache'
OBJECT_TOLERANCE=150

# Prints a line for each figure: its name, its value and its tolerance.
kernel_memory() {
    on "$1" "sync; echo 2 >/proc/sys/vm/drop_caches; sleep 1
        for cache in /sys/kernel/slab/*; do echo 1 >\$cache/shrink; done
        awk '/^(SUnreclaim|VmallocUsed|Percpu):/ { sum += \$2 } END { print \"KiB\", sum, $MEMORY_TOLERANCE }' /proc/meminfo
        awk '\$1 ~ /^(${NETWORK_OBJECTS// /|})\$/ { print \$1, \$2, $OBJECT_TOLERANCE }' /proc/slabinfo" | sort
}

record_memory() {
    kernel_memory "$1" >"$work/$1.memory"
    expect "figures of $1's memory" 4 "$(wc -l <"$work/$1.memory")"
}

check_memory() {
    local figures
    # shellcheck disable=SC2016 # awk expands it
    local compare='{ printf " %s %d to %d;", $1, $2, $4; grown += ($4 > $2 + $3) } END { exit grown || NR != 4 }'
    figures=$(kernel_memory "$1" | join "$work/$1.memory" - | awk "$compare") || fail "$1's kernel has grown:$figures"
    step "$1: kernel memory:${figures%;}"
}

# Prints the kernel's warnings and errors, and its reports about denied or crashed programs.
kernel_complaints() {
    on "$1" 'dmesg --decode --notime' | awk '/^kern *:(warn|err|crit|alert|emerg)|apparmor="DENIED"|segfault|traps:/'
}

# What a kernel says before Shoal is installed is about the emulated hardware, and repeats at each boot.
record_boot_complaints() {
    kernel_complaints "$1" >"$work/$1.boot"
}

clear_kernel_log() {
    on "$1" 'dmesg --clear'
}

check_kernel_log() {
    # The host was busy, or the firewall did its job.
    local harmless='hrtimer: interrupt took|clocksource: Long readout|hogged CPU|\[UFW BLOCK\]'
    kernel_complaints "$1" >"$work/$1.complaints"
    ! grep -vxFf "$work/$1.boot" "$work/$1.complaints" | grep -vE "$harmless" || fail "$1's kernel log is not clean"
    expect "$1's kernel taint" 0 "$(on "$1" 'cat /proc/sys/kernel/tainted')"
}

# use_kernel_wireguard MACHINE: takes effect at the next start of the daemon and its network process.
use_kernel_wireguard() {
    echo '{"overlay-engine": "kernel"}' | on "$1" 'cat >/etc/shoal/daemon.json'
}

restart_network_process() {
    on "$1" "systemctl restart shoal && pkill -f '^/proc/self/exe net'"
}

# has_engine MACHINE tun|wireguard
has_engine() {
    on "$1" 'ip -details -json link show shoal0' | jq -e ".[0].linkinfo.info_kind == \"$2\""
}
