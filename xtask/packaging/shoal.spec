# `cargo xtask package --rpm` packs a finished tree of files with this spec. It defines shoal_version and shoal_tree.
# Keep the scriptlets in step with the scripts in debian/.

# The program is already stripped, and may be for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

# The same files give the same package on any machine.
%global _buildhost reproducible
%global source_date_epoch_from_changelog 0
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

# SHA-256, which hosts in FIPS mode require.
%global _binary_filedigest_algorithm 8

Name: shoal
Version: %{shoal_version}
Release: 1
Summary: Containers and clusters with Docker's API
License: Apache-2.0
# The program is static, because RHEL 9 has an older glibc than the build machine.
AutoReqProv: no
Requires: ca-certificates
Requires(post): (shadow-utils or shadow)
Requires(post): findutils
Requires(post): grep
Recommends: buildah >= 1.28
Recommends: runc
Recommends: restic >= 0.17
Suggests: nfs-utils

%description
Shoal runs containers on one host or on a cluster of hosts. Clients use it
like Docker and its Swarm mode. eBPF programs balance load at the socket,
WireGuard encrypts the traffic between hosts, and a service sees the real
address of its clients.

%install
list=$PWD/files
mkdir -p "%{buildroot}"
cd "%{buildroot}"
cp -R "%{shoal_tree}/." .
# Only Debian's zsh searches that directory.
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
{
    find etc usr -type d \( -name shoal -o -path '*/shoal/*' \) | sed 's|^|%%dir /|'
    find etc -type f | sed 's|^|%%config(noreplace) /|'
    find usr -type f | sed 's|^|/|; s|^/usr/share/doc/|%%license &|'
} >"$list"

%files -f files
%defattr(-,root,root,755)

%post
# Members of this group may use the API's sockets, as with Docker.
getent group docker >/dev/null || groupadd --system docker

if [ -e /sys/kernel/security/apparmor/profiles ] && command -v apparmor_parser >/dev/null; then
    # rpm keeps the file from the tarball of Shoal 0.4.0. Loading it would replace Docker's profile.
    if grep -qs '^[^#]*docker-default[^,]*\(flags\|{\)' /etc/apparmor.d/shoal; then
        echo "shoal: /etc/apparmor.d/shoal is not loaded: replace it with shoal.rpmnew" >&2
    else
        apparmor_parser --replace --skip-read-cache --write-cache /etc/apparmor.d/shoal || true
    fi
fi

# firewalld reads the package's zone at its next reload. That would drop the rules that are not permanent.
if zones=$(firewall-cmd --get-zones 2>/dev/null) && ! echo "$zones" | grep -qw shoal; then
    echo "shoal: run \"firewall-cmd --reload\", so that containers reach this host" >&2
fi

# The argument counts the installed versions. An upgrade leaves a disabled unit disabled.
if [ "$1" = 1 ]; then
    systemctl --quiet --no-reload enable shoal.service || true
fi

if [ -d /run/systemd/system ]; then
    /usr/lib/shoal/configure-host || true
    systemctl daemon-reload || true
    # Containers and their connections continue while the daemon is replaced.
    if systemctl --quiet is-enabled shoal.service; then action=restart; else action=try-restart; fi
    systemctl $action shoal.service || true
fi

%preun
# This also runs at the end of an upgrade, when one version remains.
[ "$1" = 0 ] || exit 0

systemctl --quiet --no-reload disable shoal.service || true
if [ -d /run/systemd/system ]; then
    # This stops the daemon first.
    systemctl stop shoal-containers.service || true
fi
# For a daemon that systemd did not start.
/usr/bin/shoal daemon --teardown || echo "shoal: containers, interfaces or BPF programs may be left" >&2

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
if [ "$1" = 0 ] && [ -d /var/lib/shoal ]; then
    echo "shoal: images, volumes and the cluster's state are kept in /var/lib/shoal"
fi
