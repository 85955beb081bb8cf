#!/bin/sh
# install.sh NAME SECONDS: installs the package next to this script, and starts or restarts the daemon.
# It waits SECONDS for apt's lock, and reports success by deleting the file `unfinished`.

export LC_ALL=C DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
cache=${0%/*}
root=${cache%/var/cache/shoal}
package=$cache/$1
seconds=$2
exec >"$cache/install.log" 2>&1 </dev/null
upload=$package
trap 'rm -rf "$upload" "$cache/tree"' EXIT

apt_install() {
    apt-get install --yes --reinstall --allow-downgrades --no-remove -o "DPkg::Lock::Timeout=$seconds" \
        -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold "$@" "$package"
}

# A new cloud host may still be choosing its mirrors. The wait is limited, because cloud-init itself
# may be running this installation.
wait_for_cloud_init() {
    if command -v cloud-init >/dev/null; then timeout $((seconds / 4 + 1)) cloud-init status --wait; fi
}

# DPkg::Lock::Timeout does not cover the lock on the package lists.
apt_update() {
    pause=1
    until output=$(apt-get update -o Acquire::Retries=3 2>&1); do
        echo "$output"
        case $output in *'not get lock'* | *'Unable to lock'*) ;; *) return 1 ;; esac
        [ $pause -le $((seconds / 8 + 1)) ] || return 1
        sleep $pause
        pause=$((pause * 2))
    done
    echo "$output"
}

install_deb() {
    # With empty package lists, apt succeeds but leaves out the recommended packages.
    [ -n "$old_binary" ] || apt_update
    apt_install && return
    # Either dpkg was interrupted, or the package lists are stale, or no mirror is reachable.
    dpkg --force-confdef --force-confold --configure --pending
    [ -z "$old_binary" ] || apt_update
    apt_install || apt_install --no-install-recommends
}

remove_deb() {
    dpkg --remove --force-remove-reinstreq shoal
}

install_rpm() {
    dnf install --assumeyes "$package" || dnf install --assumeyes --disablerepo='*' "$package"
}

remove_rpm() {
    rpm --erase shoal
}

# Whether a file in /etc differs from every version that this script has installed.
is_edited() {
    case $1 in ./etc/*) ;; *) return 1 ;; esac
    [ -e "$root/$1" ] && ! grep -qsxF "$(sha256sum <"$root/$1") $1" "$cache/checksums"
}

# Copies all files before it replaces any, so that a full disk leaves the old version complete.
install_xz() {
    files=
    rm -rf "$cache/tree"
    mkdir "$cache/tree" && tar -xJf "$package" -C "$cache/tree" || return
    for file in $(cd "$cache/tree" && find . ! -type d); do
        is_edited "$file" || files="$files $file"
    done
    for file in $files; do
        mkdir -p "$root/${file%/*}" && cp -P "$cache/tree/$file" "$root/$file.shoal-new" && continue
        for copy in $files; do rm -f "$root/$copy.shoal-new"; done
        return 1
    done
    for file in $files; do
        mv -f "$root/$file.shoal-new" "$root/$file" || return
        case $file in ./etc/*) echo "$(sha256sum <"$root/$file") $file" >>"$cache/checksums" ;; esac
    done
    configure_host
    systemctl daemon-reload
}

# A tarball has no installation script. The daemon also starts if these steps fail.
configure_host() {
    getent group docker >/dev/null || groupadd --system docker
    "$root/usr/lib/shoal/configure-host"
}

remove_xz() {
    for file in $files; do rm -f "$root/$file"; done
    systemctl daemon-reload
}

daemon_pid() {
    systemctl show --property MainPID --value shoal.service
}

start_daemon() {
    [ "$old_pid" != 0 ] || systemctl enable shoal.service || return
    # The package's own scripts may have restarted the daemon already.
    if [ "$(daemon_pid)" = "$old_pid" ]; then action=restart; else action=start; fi
    systemctl $action shoal.service && return
    journalctl --unit shoal.service --lines 10 --output cat --no-pager
    return 1
}

# Reinstalls the kept package, unless another version has been installed manually since.
restore() {
    [ "$(cat "$cache/kept-version")" = "$old_version" ] || return
    set -- "$cache"/packages/*."$format"
    package=$1
    [ -f "$package" ] && "install_$format" || return
    systemctl reset-failed shoal.service
    systemctl restart shoal.service
}

files=
format=${package##*.}
old_binary=$(command -v shoal)
old_version=$(shoal --version 2>/dev/null)
old_pid=$(daemon_pid)
[ -n "$old_binary" ] || wait_for_cloud_init

if ! "install_$format" || ! start_daemon; then
    if [ -z "$old_binary" ]; then
        systemctl stop shoal.service shoal-containers.service >/dev/null 2>&1
        systemctl disable shoal.service >/dev/null 2>&1
        "remove_$format" >/dev/null && echo "The incomplete installation was removed."
    elif [ "$(shoal --version)" != "$old_version" ]; then
        if restore >"$cache/restore.log" 2>&1; then
            echo "Restored $old_version."
        else
            echo "Could not restore $old_version. Install its package manually on the host."
        fi
    fi
    exit 1
fi

# `shoal node add` installs this copy on new hosts.
rm -rf "$cache/packages"
mkdir "$cache/packages" && mv "$package" "$cache/packages"
shoal --version >"$cache/kept-version"
rm "$cache/unfinished"
