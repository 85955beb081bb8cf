# Answers with its first argument at two ports. Reports datagrams, since all that are sent are forbidden.
# A server that cannot start, as on a full disk, has to end so that it is replaced.
set -e
mkdir -p /site
echo "$1" >/site/index.html
echo "$1" >/site/vault
echo "served{by=\"$1\"} 1" >/site/metrics
httpd -p 80 -h /site
httpd -p 81 -h /site
set +e

seen=0
look() {
    while read -r protocol _ no_port _; do
        [ "$protocol" = Udp: ] && count=$no_port
    done </proc/net/snmp
    read -r now _ </proc/uptime
    [ "$count" = "$seen" ] ||
        echo "$now $now $HOSTNAME Closed 1 $1 has got $((count - seen)) datagrams" >>/reports/lines
    seen=$count
}

# Like any proper server, it ends the requests that it has begun.
trap 'sleep 1; look "$1"; exit 0' TERM
while :; do
    sleep 3 &
    wait $!
    look "$1"
done
