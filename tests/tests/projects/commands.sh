# Runs Compose's commands on one project, and prints what a script can rely on: exit codes and standard
# output. The arguments are the client. $IMAGE has busybox at $BUSYBOX.
client=("$@")
c() { timeout 5m "${client[@]}" "$@"; }
show() {
    local output
    output=$(eval "$1" 2>>errors)
    echo "$1 => $? $(xargs <<<"$output")"
}
set -o pipefail
mkdir -p Commands/src && cd Commands || exit
echo hunter2 >password
echo MODE=dotenv >.env
cat >compose.yaml <<END
x-base: &base
  image: $IMAGE
  entrypoint: [$BUSYBOX]
  command: [sleep, "1000000"]
  stop_signal: SIGKILL
  restart: always
services:
  db: { <<: *base, volumes: ["data:/data"], command: [sh, -c, "echo ready; exec $BUSYBOX httpd -f -h /data"] }
  web: { <<: *base, depends_on: [db], secrets: [password], scale: 2 }
  step: { <<: *base, restart: "no", profiles: [tools], command: [sh, -c, "exit 5"] }
volumes: { data: {} }
secrets: { password: { file: password } }
END
echo 'services: { web: { environment: ["MODE=override-${MODE}"] } }' >compose.override.yaml
cd src || exit
states() { c ps -a --format '{{.Project}}/{{.Service}}={{.State}}' | sort -u; }
b() { c exec -T "$1" "$BUSYBOX" "${@:2}"; }
exec </dev/null

show 'c config --services | sort'
show 'c --profile tools config --services | sort'
show 'c config --volumes; c config --profiles; c config -q'
show 'c -f missing.yaml config'
show 'c up --no-such-flag'
show 'c up -d missing'
show 'b db true'
show 'c up -d --pull never >/dev/null; states'
show 'c ps -q | wc -l; c ps --services'
show 'echo one | b db tee /data/rows'
show 'b web sh -c "echo \$MODE; exit 3"'
show 'c exec -T -e A=1 -u 7 -w /run --index 2 web $BUSYBOX sh -c "echo \$A \$PWD; $BUSYBOX id -u"'
show 'c logs --no-log-prefix db'
show 'c cp db:/data/rows . && cat rows'
show 'echo two >more; c cp more db:/data/ && b db cat /data/more'
show 'c cp db:/missing .'
show 'echo in | c run --rm -T --pull never web cat - /run/secrets/password'
show 'c run --rm -T --pull never -e MODE=flag web sh -c "echo \$MODE; echo error >&2; exit 7"'
show 'c run --rm -T --pull never db cat /data/rows'
show 'c run --rm -T --pull never step'
show 'c run --rm -T missing'
show 'echo own | b web tee /own; c restart web >/dev/null; b web cat /own'
show 'c stop web >/dev/null; states'
show 'b web true'
show 'c start >/dev/null; states; c ps -q web | wc -l; b web cat /own'
show 'c up -d --pull never --force-recreate web >/dev/null; b web cat /own'
show 'c restart db >/dev/null; b db cat /data/rows'
show 'c down >/dev/null; states'
show 'c run --rm -T --pull never db cat /data/rows'
show 'c down -v >/dev/null; c run --rm -T --pull never db ls -A /data'
show 'c down -v >/dev/null'
