# The clients within the cluster.
. /soak/report.sh

web() { page=$(get 5 "http://web:$1/"); echo "$page"; [ "$page" = web ]; }
names() {
    answer=$(timeout 5 nslookup -type=a tasks.web. 2>&1)
    case $answer in *Name:*) ;; *) echo "$answer" && false ;; esac
}
closed() { [ "$(get 1 "http://$1/")" != vault ] || { echo "$1 answers" && false; }; }
withdrawn() { [ ! -e /reports/has-primary ] || closed writable; }

# A server that cannot start, as on a full disk, has to end so that it is replaced.
set -e
mkdir -p /site
echo vault >/site/vault
httpd -p 80 -h /site
set +e

set -f
trap 'exit 0' TERM
repeat Vip 0.7 "web 80" &
repeat Mesh 0.7 "web 81" &
repeat Name 1.5 names &
repeat Closed 2 "closed vault" &
repeat Closed 1 "closed tasks.vault" &
repeat Closed 1 withdrawn &
# For the checks of the wire: bursts on the encrypted network, with enough packets to open a lane.
burst=$(yes http://sealed/vault | head -n 40)
while sleep 25; do timeout 5 wget -q -O /dev/null $burst 2>/dev/null; done &
wait
