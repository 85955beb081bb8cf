# shellcheck shell=sh
# Functions that the client calls in a root shell on a host. The file is sent with each login.

umask 022
# Tests set this prefix, so that they do not write to the machine's own directories.
root=${SHOAL_SETUP_ROOT-}
cache=$root/var/cache/shoal
export LC_ALL=C PATH="$PATH:$root/usr/sbin:$root/sbin"

has() {
    command -v "$1" >/dev/null
}

wait_for_installation() {
    [ ! -e "$cache/lock" ] || flock "$cache/lock" sh -c :
}

report_binary() {
    shoal --version 2>/dev/null | sed 's/^[^ ]* /binary=/'
}

# An existing installation keeps its format.
report_formats() {
    # shellcheck disable=SC2016
    deb=$(dpkg-query --show --showformat '${db:Status-Status} ${Version}' shoal 2>/dev/null)
    case $deb in not-installed* | config-files*) deb= ;; esac
    if [ -n "$deb" ]; then
        printf 'formats=.deb\npackaged=%s\n' "${deb#* }"
    elif has dnf && rpm --quiet --query shoal; then
        rpm --query --queryformat 'formats=.rpm\npackaged=%{VERSION}\n' shoal
    elif has shoal; then
        echo formats=.tar.xz
    elif has apt-get; then
        echo formats=.deb .tar.xz
    elif has dnf; then
        echo formats=.rpm .tar.xz
    else
        echo formats=.tar.xz
    fi
}

# The zones that traffic from other hosts can arrive in.
firewalld_zones() {
    firewall-cmd --state >/dev/null 2>&1 || return 0
    { firewall-cmd --get-default-zone && firewall-cmd --get-active-zones; } |
        sed -n 's/^\([^ ][^ ]*\).*/\1/p' | grep -vxE 'shoal|docker|libvirt' | sort -u
}

# Prints the facts about this host, and changes nothing.
survey() {
    wait_for_installation
    echo
    echo "identity=$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net) $(uname -n)"
    echo "hostname=$(uname -n)"
    if [ -n "${SUDO_USER-}" ]; then
        case " $(id -Gn "$SUDO_USER") " in *' docker '*) ;; *) echo "user_without_access=$SUDO_USER" ;; esac
    fi
    echo "system=$(uname -s)"
    echo "kernel=$(uname -r)"
    # A Raspberry Pi can have a 64-bit kernel and 32-bit packages.
    echo "machine=$(dpkg --print-architecture 2>/dev/null || uname -m)"
    [ ! -d "$root/run/systemd/system" ] || echo systemd=yes
    [ ! -e "$cache/unfinished" ] || echo unfinished=yes
    report_binary
    report_formats
    for path in /usr /var/cache /var/lib; do
        df -Pk $path | { read -r _ && read -r _ _ _ free _ && echo "disk=$path $free"; }
    done
    ip -o address show scope global | while read -r _ interface _ address _; do
        echo "address=$interface ${address%/*}"
        link=$root/sys/class/net/$interface
        [ ! -e "$link/device" ] || echo "physical=$interface"
        [ ! -e "$link" ] || grep -qsx 1 "$link/carrier" || echo "down=$interface"
    done
    ufw status verbose 2>/dev/null | sed 's/^/ufw=/'
    for zone in $(firewalld_zones); do
        firewall-cmd --zone "$zone" --list-all | sed 's/^/firewalld=/'
    done
    for file in "$cache"/packages/*; do
        [ ! -f "$file" ] || echo "kept=${file##*/} $(wc -c <"$file")"
    done
}

# probe IP/PORT...: prints the targets that do not respond. A refused connection is a response,
# because nothing listens before the cluster exists.
probe() {
    has bash && has timeout || return 0
    for target; do
        # shellcheck disable=SC2016
        if ! error=$(timeout 20 bash -c ': <"/dev/tcp/$0"' "$target" 2>&1); then
            case $error in *refused*) ;; *) echo "$target" ;; esac
        fi &
    done
    wait
}

# open_port FIREWALL PORT/PROTOCOL
open_port() {
    if [ "$1" = ufw ]; then
        ufw allow "$2" comment Shoal
        return
    fi
    # A reload would drop the administrator's temporary rules.
    for zone in $(firewalld_zones | grep -vxE 'block|drop'); do
        firewall-cmd --zone "$zone" --add-port "$2" || return
        firewall-cmd --zone "$zone" --add-port "$2" --permanent || return
    done
}

# install_upload NAME SHA256 SECONDS SCRIPT: verifies the upload, and runs install.sh as a systemd
# unit, which outlives this connection.
install_upload() {
    if [ "$(sha256sum <"$cache/upload")" != "$2  -" ]; then
        rm -f "$cache/upload"
        echo "The upload has the wrong checksum, so it was deleted. Check the network and the disk."
        return 1
    fi
    wait_for_installation
    mv "$cache/upload" "$cache/$1" && printf %s "$4" >"$cache/install.sh" || return
    (umask 077 && : >>"$cache/lock") && : >"$cache/install.log" && : >"$cache/unfinished" || return
    # A oneshot unit makes systemd-run wait. Unlike --wait, that needs no D-Bus daemon.
    systemd-run --quiet --collect --service-type=oneshot --description='Installation of Shoal' \
        flock --close "$cache/lock" sh "$cache/install.sh" "$1" "$3"
    wait_for_installation
    if [ -e "$cache/unfinished" ]; then
        tail -n 15 "$cache/install.log"
        echo "The full log is in $cache/install.log on the host."
        return 1
    fi
    report_binary
    has buildah || echo 'missing=buildah (for builds)'
    has runc || has crun || echo 'missing=runc (for builds)'
    has restic || echo 'missing=restic (for backups)'
}

# back_up SOCKET FILE
back_up() {
    mkdir -p "$root${2%/*}" && umask 077 && rm -f "$root$2.new" &&
        shoal --host "$1" swarm backup "$root$2.new" && mv "$root$2.new" "$root$2"
}
