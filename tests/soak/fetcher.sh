# A client of the outside, whose service may reach *.allowed.example at port 80. $1 is an address that it may not.
. /soak/report.sh

# So few names that their entries stay within what the check for growth allows.
allowed() { [ "$(get 5 "http://site$((RANDOM % 10)).allowed.example/")" = outside ]; }
# The servers outside notice whatever gets through, so the results do not matter here.
forbidden() {
    get 1 "http://$1/"
    get 1 http://site1.allowed.example:81/
    get 1 http://forbidden.example/
    timeout 1 nslookup -port=80 datagram.example "$1"
    true
}

trap 'exit 0' TERM
repeat Outside 1.5 allowed &
repeat Closed 2 "forbidden $1" &
wait
