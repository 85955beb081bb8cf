#!/bin/bash
# Turns three bare virtual machines into a cluster, upgrades it under load, and checks its traffic while the network
# changes. `cargo xtask vm --cluster` runs it as the first process of new network, mount and PID namespaces.
#
#   SLOWDOWN=N KEEP=true|false check.sh FILES CLIENT OLD.deb NEW.deb
#
# FILES has root.tar, a directory for each kernel, and an empty directory logs/.
# shellcheck source-path=SCRIPTDIR
set -euo pipefail

[ $$ = 1 ] || { echo "this is a part of \`cargo xtask vm --cluster\`" >&2 && exit 2; }

scripts=$(dirname "$0")
files=$1
client=$2
old_package=$3
new_package=$4
slowdown=$SLOWDOWN
work=/run/cluster
export PATH=$work/bin:$PATH:/usr/sbin:/sbin LC_ALL=C

. "$scripts/layout.sh"
. "$scripts/machines.sh"
. "$scripts/hosts.sh"
. "$scripts/traffic.sh"
. "$scripts/kernel.sh"
. "$scripts/stages.sh"

save_journal() {
    on "$1" 'journalctl --no-pager' >"$files/logs/$1.journal" || true
}

after_failure() {
    each save_journal
    echo "The machines' consoles and journals are in $files/logs." >&2
    if [ "$KEEP" = true ]; then
        echo "To log in, run: nsenter --all --target \$(pgrep -n qemu-system) $work/bin/ssh root@a" >&2
        sleep infinity
    fi
}

mount -t tmpfs run /run
mkdir -p "$work/bin"
ln -s "$client" "$work/bin/shoal"
trap '[ $? = 0 ] || after_failure' EXIT
trap 'trap - EXIT; exit 130' INT TERM

boot
set_up
upgrade_under_load
vary_network
switch_to_kernel_wireguard
step "passed"
