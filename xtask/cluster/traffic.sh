# The stack, and the checks of its traffic. Each machine has one service, so every check takes a known path.
# shellcheck shell=bash disable=SC2154

# api MACHINE PATH
api() {
    on "$1" "curl -fsS --unix-socket /run/shoal/shoal.sock 'http://localhost/$2'"
}

# Runs the client outside of the cluster.
manage() {
    timeout $((5 * PATIENCE)) shoal -H "${DESTINATIONS[0]}" "$@"
}

# inside MACHINE SCRIPT: runs a script in the machine's task.
inside() {
    local container
    container=$(api "$1" containers/json | jq -er ".[] | select(.Names[0] | test(\"shop_web-$1\")) | .Id") || return
    timeout "$PATIENCE" shoal -H "ssh://root@$1" exec "$container" sh -ec "$2"
}

others() {
    printf '%s\n' "${MACHINES[@]}" | grep -vx "$1" | xargs
}

# expect WHAT EXPECTED ACTUAL
expect() {
    [ "$2" = "$3" ] || fail "$1: expected '$2', got '$3'"
}

# The image has busybox's web server with a large file. One page shows who serves whom, and one hashes an upload.
create_image() {
    local layer=$work/layer
    install -D "$(command -v busybox)" "$layer/bin/busybox"
    ln -s busybox "$layer/bin/sh"
    ln -s busybox "$layer/bin/httpd"
    install -D /dev/stdin "$layer/www/cgi-bin/who" <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n%s %s\n' "$MACHINE" "$REMOTE_ADDR"
END
    install -D /dev/stdin "$layer/www/cgi-bin/hash" <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n%s\n' "$(head -c "$CONTENT_LENGTH" | md5sum)"
END
    echo hello >"$layer/www/index.html"
    head -c 1M /dev/urandom >"$layer/www/large"
    tar -C "$layer" --owner 0 --group 0 -cf "$work/layer.tar" .
}

deploy_stack() {
    local machine
    create_image
    manage import -c 'CMD ["httpd", "-f", "-p", "0.0.0.0:80", "-h", "/www"]' - web:1 <"$work/layer.tar" >/dev/null
    echo services: >"$work/compose.yaml"
    for machine in "${MACHINES[@]}"; do
        cat >>"$work/compose.yaml" <<END
  web-$machine:
    image: web:1
    environment: { MACHINE: $machine }
    ports: ["808${NUMBER[$machine]}:80"]
    stop_signal: SIGKILL
    deploy: { placement: { constraints: [node.hostname == $machine] } }
END
    done
    manage stack deploy --detach -c "$work/compose.yaml" shop
}

# request LINK MACHINE SERVER PATH CURL_OPTION...: the client calls SERVER's published port on MACHINE.
request() {
    curl -fsS --noproxy '*' --interface "$CLIENT" --connect-timeout $((5 * slowdown)) --max-time "$PATIENCE" \
        --speed-time $((20 * slowdown)) "${@:5}" "http://$1.${NUMBER[$2]}:808${NUMBER[$3]}/$4"
}

all_ports_respond() {
    local machine
    local server
    for machine in "${MACHINES[@]}"; do
        for server in "${MACHINES[@]}"; do
            request "$1" "$machine" "$server" index.html || return
        done
    done
}

# check_published_ports MACHINE LINK
check_published_ports() {
    local large=$work/layer/www/large
    local server
    local path
    for server in "${MACHINES[@]}"; do
        path="$2.${NUMBER[$1]} to $server"
        expect "$path" "$server $CLIENT" "$(request "$2" "$1" "$server" cgi-bin/who)"
        expect "$path, download" "$(md5sum <"$large")" "$(request "$2" "$1" "$server" large | md5sum)"
        expect "$path, upload" "$(md5sum <"$large")" \
            "$(request "$2" "$1" "$server" cgi-bin/hash -H Expect: --data-binary "@$large")"
    done
}

# Calls the other tasks by their service's name, which resolves to a VIP, and by their own.
check_names_and_vips() {
    local expected=
    local server
    for server in $(others "$1"); do
        expected+="$server $server $(md5sum <"$work/layer/www/large") "
    done
    expect "from the task on $1" "$(xargs <<<"$expected")" "$(inside "$1" "for server in $(others "$1"); do
        wget -qO - http://web-\$server/cgi-bin/who | cut -c 1
        wget -qO - http://tasks.shop_web-\$server/cgi-bin/who | cut -c 1
        wget -qO - http://web-\$server/large | md5sum
    done" | xargs)"
}

# check_traffic WHAT LINK...: waits until the stack is reachable. From then on, no request may fail.
check_traffic() {
    local link
    for link in "${@:2}"; do
        wait_for all_ports_respond "$link"
        each check_published_ports "$link"
    done
    each check_names_and_vips
    step "$1: names, VIPs, published ports and transfers"
}

# check_large_transfer LINK: enters at a with the old kernel, and crosses the overlay to b's e1000e.
check_large_transfer() {
    head -c 32M /dev/urandom >"$work/upload"
    expect "a large upload" "$(md5sum <"$work/upload")" \
        "$(request "$1" a b cgi-bin/hash -H Expect: --data-binary "@$work/upload")"
    step "32 MiB arrive unchanged"
}

# peer MACHINE PEER FIELD
peer() {
    api "$1" shoal/overlay | jq ".Peers[] | select(.Node == \"$2\") | .$3"
}

# takes_fast_path MACHINE PEER
takes_fast_path() {
    local before
    before=$(peer "$1" "$2" LanePackets)
    inside "$1" "for n in \$(seq 30); do wget -qO /dev/null http://web-$2/; done" || touch "$work/lost-on-fast-path"
    peer "$1" "$2" Lane
    [ "$(peer "$1" "$2" LanePackets)" -gt $((before + 30)) ]
}

check_fast_path() {
    wait_for takes_fast_path b c
    wait_for takes_fast_path c b
    [ ! -e "$work/lost-on-fast-path" ] || fail "a request between b and c failed"
    step "$1: eBPF fast path"
}

# paths_are_plain MACHINE true|false
paths_are_plain() {
    api "$1" shoal/overlay | jq -e ".Peers | ., map(.Plain) == [$2, $2]"
}

wait_for_paths() {
    wait_for paths_are_plain "$@"
}

# The tunnel's counters show that the transfers did not take it.
check_plain_transfers() {
    local before
    local after
    before=$(on "$1" 'cat /sys/class/net/shoal0/statistics/rx_bytes')
    check_names_and_vips "$1"
    after=$(on "$1" 'cat /sys/class/net/shoal0/statistics/rx_bytes')
    [ $((after - before)) -lt $((1 << 19)) ] || fail "$1 received $((after - before)) bytes through WireGuard"
}

# check_trusted_subnet WHAT LINK
check_trusted_subnet() {
    manage swarm update --trusted-subnet "$FIRST_LINK.0/24" >/dev/null
    each wait_for_paths true
    each check_plain_transfers
    each check_published_ports "$2"
    manage swarm update --trusted-subnet-rm "$FIRST_LINK.0/24" >/dev/null
    each wait_for_paths false
    step "$1: trusted subnet"
}

# check_all_paths WHAT LINK...
check_all_paths() {
    check_traffic "$@"
    check_fast_path "$1"
    check_trusted_subnet "$1" "$2"
}

# Sends requests from outside to all published ports, and from each task to the others, until `stop_load`.
start_load() {
    each start_load_in_task
    while [ ! -e "$work/stop" ]; do
        all_ports_respond "$FIRST_LINK" || echo failed
        sleep "$slowdown"
    done >"$work/load" 2>&1 &
    load=$!
}

start_load_in_task() {
    inside "$1" "(while [ ! -e /stop ]; do
        for server in $(others "$1"); do wget -qO - http://web-\$server/ || echo failed; done
        sleep 1
    done; touch /stopped) >/load 2>&1 </dev/null &"
}

stop_load_in_task() {
    inside "$1" 'touch /stop; until [ -e /stopped ]; do sleep 1; done; cat /load' >"$work/load-$1"
}

stop_load() {
    touch "$work/stop"
    wait "$load"
    each stop_load_in_task
    ! grep -vx hello "$work"/load* || fail "requests failed under load"
    step "$(cat "$work"/load* | wc -l) requests, none failed"
}
