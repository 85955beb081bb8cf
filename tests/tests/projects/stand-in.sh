# All that runs in a project's containers. A project may mount over /bin, so every program is named
# by its path.
bb=/.stand-in/busybox
# It is outside all mounts, and so shows how often this container's own files have seen a start.
starts=/.stand-in/starts

# start SERVICE PORT|once PATH...: writes to each mount, and then answers with the service's name.
# Each write appends one newline, so the result shows how many containers wrote, in whatever order.
start() {
    local service="$1" port="$2" index=0 path
    shift 2
    echo >>$starts
    for path; do
        index=$((index + 1))
        [ ! -d "$path" ] || path=$path/written-by-$service-$index-$STAND_IN_RELEASE
        echo >>"$path"
    done
    [ "$port" != once ] || exit 0
    $bb nc -ll -p "$port" -e $bb echo "$service" &
    wait
}

# The other functions print lines of the form KIND|SUBJECT|VALUE.

variables() {
    $bb tr '\n\0' '\1\n' </proc/$$/environ | $bb sed 's/=/|/; s/^/variable|/'
}

# tree PATH [-path MOUNT -prune -o]...
tree() {
    $bb find "$@" -exec $bb stat -c 'mode|%n|%A %u:%g' {} +
    $bb find "$@" -type f -exec $bb md5sum {} + | as_content
    $bb find "$@" -type l | while read -r link; do echo "content|$link|$($bb readlink "$link")"; done
}

content() { $bb md5sum "$1" | as_content; }

as_content() { $bb sed -E 's/^(.{32})  (.*)/content|\2|\1/'; }

kind() { $bb stat -c 'mode|%n|%F' "$1"; }

# reach SERVICE NAME PORT
reach() {
    [ "$($bb nc -w 3 "$2" "$3" </dev/null)" != "$1" ] || echo "name|$2 for $1|answers"
}
