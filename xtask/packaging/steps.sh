# What check.sh and host.sh have in common. Both act as a client outside of a node. They set `init` to the node's first
# process, `work` to a directory of their own, and `began` to the time in nanoseconds.
# shellcheck shell=bash disable=SC2034,SC2154

NODE=192.0.2.1
OUTSIDE=192.0.2.2

# Runs a command on the node.
node() {
    nsenter --target "$init" --all \
        env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@"
}

step() {
    now=$(date +%s%N)
    printf '%6d ms  %s\n' $(((now - began) / 1000000)) "$1"
    began=$(date +%s%N)
}

fail() {
    echo "FAILED: $1" >&2
    node journalctl --no-pager --unit shoal --unit shoal-containers --lines 40 >&2 || true
    exit 1
}

apt() {
    node apt-get --quiet --yes "$@" >"$work/apt" 2>&1 || { cat "$work/apt" >&2; fail "apt-get $*"; }
}

# Waits up to a minute until a command succeeds.
wait_for() {
    for _ in $(seq 300); do
        ! "$@" >/dev/null 2>&1 || return 0
        sleep 0.2
    done
    fail "waited in vain for: $*"
}

answers() {
    # shellcheck disable=SC2016 # the inner shell expands it
    timeout 2 bash -c 'exec 3<>"/dev/tcp/$0/8080" && printf "GET / HTTP/1.0\r\n\r\n" >&3 && grep -q hello <&3' $NODE
}

# Packs the files of an image with busybox's web server.
make_layer() {
    mkdir -p "$work/layer/bin" "$work/layer/www"
    cp "$(command -v busybox)" "$work/layer/bin/busybox"
    ln -s busybox "$work/layer/bin/httpd"
    echo hello >"$work/layer/www/index.html"
    tar -C "$work/layer" --owner 0 --group 0 -cf "$work/layer.tar" .
}

STACK='services:
  web:
    image: web:1
    ports: ["8080:80"]
    deploy: { replicas: 2 }'

# The steps of docs/start/quickstart.md, with an imported image in place of a built one.
deploy_stack() {
    node systemctl is-active --quiet shoal || fail "the daemon does not run after the installation"
    node shoal init >/dev/null
    node shoal import -c 'CMD ["httpd", "-f", "-h", "/www"]' - web:1 <"$work/layer.tar" >/dev/null
    echo "$STACK" | node shoal stack deploy --detach -c - shop >/dev/null
}
