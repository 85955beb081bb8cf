# One good metrics endpoint that no other container can reach, and several bad ones.
x-task: &task
  image: shoal-web:1
  stop_signal: SIGKILL
  networks: [closed]
  environment: { LISTEN: "127.0.0.1:80" }
  command:
    - sh
    - -c
    - |
      cd /www; mkdir moved
      printf 'orders_total 42\nshoal_forged 1\n' >stats
      printf '#!/bin/sh\nexec sleep 999' >cgi-bin/hang
      printf '#!/bin/sh\necho Content-Type: text/plain; echo; exec cat /dev/zero' >cgi-bin/flood
      chmod +x cgi-bin/*
      exec httpd -f -p $$LISTEN
x-worker: &worker { constraints: [node.role==worker] }

services:
  web:
    <<: *task
    deploy: { mode: global, labels: { shoal.policy.allow-from: outside } }
  hang:
    <<: *task
    deploy: { placement: *worker, labels: { shoal.metrics: 80/cgi-bin/hang } }
  flood:
    <<: *task
    deploy: { placement: *worker, labels: { shoal.metrics: 80/cgi-bin/flood } }
  moved:
    <<: *task
    deploy: { placement: *worker, labels: { shoal.metrics: 80/moved } }
  # Its label names a port of its node's daemon.
  host:
    <<: *task
    networks: [host]
    environment: { LISTEN: "9100" }
    deploy: { placement: *worker, labels: { shoal.metrics: "9323" } }

networks:
  closed: { internal: true }
  host: { external: true }
