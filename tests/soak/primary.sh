# Only the primary passes the readiness check. The replica answers like a closed service.
set -e
mkdir -p /site
if [ "$ROLE" = primary ]; then
    echo primary | tee /site/primary >/site/index.html
else
    echo vault >/site/index.html
fi
trap 'exit 0' TERM
httpd -f -p 80 -h /site &
wait $!
