# For clients in containers. Each request is a line: begin, end, node, path, 0 if all is well, output.
repeat() {
    while sleep "$2"; do
        read -r begin _ </proc/uptime
        output=$($3 2>&1)
        code=$?
        # The client itself was killed, as in a power cut, and so has no result.
        [ $code != 137 ] || continue
        read -r end _ </proc/uptime
        echo "$begin $end $HOSTNAME $1 $code" $output >>/reports/lines
    done
}

get() { timeout "$1" wget -q -O - "$2"; }
