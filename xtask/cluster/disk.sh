#!/bin/bash
# Creates the disk of one machine: Debian with an SSH server, and without Shoal.
#
#   disk.sh MACHINE ROOT.tar MODULES KEY.pub DISK
#
# MODULES is a directory with the kernel's lib/modules. The host key goes to DISK.pub.
set -euo pipefail

# shellcheck source=layout.sh
. "$(dirname "$0")/layout.sh"

machine=$1
archive=$2
modules=$3
key=$4
disk=$5

root=$(mktemp -d -p "$(dirname "$disk")")
trap 'rm -rf --one-file-system "$root"' EXIT
chmod 755 "$root"
tar -xpf "$archive" -C "$root"
tar -C "$modules" -c . | tar -x -C "$root" --keep-directory-symlink --no-same-owner --no-overwrite-dir
ln -s sbin/init "$root/init"
echo "$machine" >"$root/etc/hostname"
echo "127.0.0.1 localhost $machine" >"$root/etc/hosts"
tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
rm -f "$root"/etc/{resolv.conf,apt/sources.list,ssh/ssh_host_*} "$root/var/lib/dbus/machine-id"
echo "nameserver $FIRST_LINK.$ROUTER" >"$root/etc/resolv.conf"

ssh-keygen -q -t ed25519 -N '' -f "$root/etc/ssh/ssh_host_ed25519_key"
cp "$root/etc/ssh/ssh_host_ed25519_key.pub" "$disk.pub"
install -m 644 "$key" "$root/etc/ssh/authorized_keys"
echo 'AuthorizedKeysFile /etc/ssh/authorized_keys' >"$root/etc/ssh/sshd_config.d/keys.conf"
chroot "$root" useradd --create-home admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/admin"

for card in 1 2; do
    printf '[Match]\nPermanentMACAddress=%s\n[Link]\nName=card%s\n' "$(mac_of "$machine" $card)" $card \
        >"$root/etc/systemd/network/10-card$card.link"
done
network_files "$machine" 1500 untagged "$root"
systemctl --quiet --root "$root" disable NetworkManager
systemctl --quiet --root "$root" enable "${MANAGER[$machine]}"
# These would only take processor time.
systemctl --quiet --root "$root" mask serial-getty@ getty@ getty-static timers.target e2scrub_reap
truncate --size 6G "$disk"
/usr/sbin/mkfs.ext4 -q -d "$root" "$disk"
