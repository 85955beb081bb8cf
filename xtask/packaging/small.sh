# The steps of `cargo xtask vm --host --small`: a host with 512 MB and one core runs a manager, the proxy and ten
# services. host.sh reads this file.
# shellcheck shell=bash disable=SC2154

SERVICES=10
# Requests to each service after its first response. None may fail.
REQUESTS=10
# Real services need more than busybox does, so a quarter of the memory must remain.
MIN_AVAILABLE_MIB=128

# meminfo_mib FIELD
meminfo_mib() {
    awk -v field="$1:" '$1 == field { print int($2 / 1024) }' /proc/meminfo
}

small_stack() {
    local number
    echo services:
    for number in $(seq $SERVICES); do
        cat <<END
  web$number:
    image: web:1
    command: [busybox, sh, -c, "echo web$number >/www/index.html && exec httpd -f -h /www"]
    stop_signal: SIGKILL
    deploy:
      labels: { shoal.http.host: web$number.internal, shoal.http.port: "80" }
END
    done
}

# responds_through_proxy SERVICE REQUESTS
responds_through_proxy() {
    local pages
    pages=$(curl -fsS --insecure --noproxy '*' --max-time 30 --resolve "$1.internal:443:$NODE" \
        "https://$1.internal/?[1-$2]")
    [ "$(grep -cx "$1" <<<"$pages")" = "$2" ]
}

# A task that has been replaced stays in the list.
only_first_tasks_run() {
    local states
    states=$(node shoal stack ps --format '{{.CurrentState}}' small)
    [ "$(wc -l <<<"$states")" = $SERVICES ] && ! grep -v '^Running' <<<"$states"
}

serve_small_stack() {
    local number
    make_layer
    node shoal init >/dev/null
    node shoal http enable --ca own >/dev/null
    node shoal import - web:1 <"$work/layer.tar" >/dev/null
    small_stack | node shoal stack deploy --detach -c - small >/dev/null
    step "the proxy is enabled, and the stack is deployed"
    for number in $(seq $SERVICES); do
        wait_for responds_through_proxy "web$number" 1
    done
    for number in $(seq $SERVICES); do
        responds_through_proxy "web$number" $REQUESTS || fail "a request to web$number failed"
    done
    wait_for only_first_tasks_run
    step "$SERVICES services respond over HTTPS"
}

check_small_host() {
    local available
    [ "$(nproc)" = 1 ] || fail "the host has $(nproc) cores"
    [ "$(meminfo_mib MemTotal)" -le 512 ] || fail "the host has $(meminfo_mib MemTotal) MiB"
    [ "$(meminfo_mib SwapTotal)" = 0 ] || fail "the host has swap"
    step "without Shoal, $(meminfo_mib MemAvailable) of $(meminfo_mib MemTotal) MiB are available"
    apt install /new.deb
    step "installed: $(node shoal --version)"
    serve_small_stack
    grep -qx 'oom_kill 0' /proc/vmstat || fail "the kernel ran out of memory and killed a process"
    [ "$(node systemctl show --value --property NRestarts shoal)" = 0 ] || fail "the daemon has restarted"
    available=$(meminfo_mib MemAvailable)
    [ "$available" -ge $MIN_AVAILABLE_MIB ] || fail "only $available MiB are available"
    step "no process was killed, and $available MiB are available"
}
