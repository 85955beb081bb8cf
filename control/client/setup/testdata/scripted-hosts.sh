#!/bin/sh
# scripted-hosts.sh DIR HOST...: creates DIR/client/ssh, which runs commands on scripted hosts.
#
# A host is the directory DIR/HOST. Its PATH has only harmless tools, and links to this script in
# place of the system's programs. A test replaces PROGRAM on one host by writing shell commands to
# DIR/HOST/PROGRAM.sh. Calls are logged in DIR/HOST/calls. sudo asks for DIR/HOST/password if it exists.
program=${0##*/}
root=${SHOAL_SETUP_ROOT-}

if [ "$program" = scripted-hosts.sh ]; then
    set -e
    cd "$1"
    shift
    mkdir client tools
    ln -s "$0" client/ssh
    for tool in sh bash cat chmod cp find flock grep head mkdir mv readlink rm sed sha256sum \
        sleep sort tail tar wc xz; do
        if path=$(command -v $tool); then ln -s "$path" tools; fi
    done
    for tool in apt-get df dpkg dpkg-query groupadd id ip journalctl sudo systemctl systemd-run timeout ufw uname; do
        ln -s "$0" tools/$tool
    done
    for host; do mkdir -p "$host/run/systemd/system" "$host/usr/bin"; done
    exit
fi

if [ "$program" = ssh ]; then
    while [ "$1" != -- ]; do
        [ "$1" != -l ] || user=$2
        shift
    done
    root=${0%/client/ssh}/$2
    export SHOAL_SETUP_ROOT="$root" PATH="$root/usr/bin:$root/../tools" USER="${user-root}"
    set -- sh -c "$3"
fi

echo "$program $*" >>"$root/calls"
# shellcheck source=/dev/null
[ ! -e "$root/$program.sh" ] || . "$root/$program.sh"

case "$program $1" in
ssh*) exec "$@" ;;
id*) if [ "$USER" = root ]; then echo 0; else echo 1000; fi ;;
sudo*)
    if [ -e "$root/password" ]; then
        [ "$2" = -S ] || { echo 'sudo: a password is required' >&2 && exit 1; }
        typed=
        until [ "$typed" = "$(cat "$root/password")" ]; do
            # shellcheck disable=SC2059
            printf "$4" >&2
            read -r typed || exit 1
        done
    fi
    while [ "$1" != sh ]; do shift; done
    exec "$@"
    ;;
'uname -s') echo Linux ;;
'uname -r') echo 6.1.0-40-amd64 ;;
'uname -n') echo "${root##*/}" ;;
df*) printf 'Filesystem\n/dev/vda 9000000 0 9000000 0%% /\n' ;;
'dpkg --print-architecture') echo amd64 ;;
dpkg-query*) shoal --version | sed 's/^shoal/installed/' ;;
'dpkg --remove') rm -f "$root/usr/bin/shoal" ;;
'apt-get install')
    # A scripted .deb is just the program.
    for package; do :; done
    cp "$package" "$root/usr/bin/shoal" && chmod +x "$root/usr/bin/shoal"
    ;;
systemd-run*)
    while [ "$1" != flock ]; do shift; done
    exec "$@"
    ;;
'systemctl show') echo 0 ;;
esac
