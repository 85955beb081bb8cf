# The image of the tests has only busybox, so Python and PostgreSQL are this machine's.
services:
  web:
    build:
      context: .
      target: server
      args: [GREETING]
    ports: ["8080:80"]
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "${LIB64}:/lib64:ro", "${POSTGRES}:/pg:ro"]
    depends_on:
      db: { condition: service_healthy }
    healthcheck: { test: "wget -q -O /dev/null http://127.0.0.1/", interval: 1s, timeout: 20s, retries: 60 }
    deploy:
      replicas: ${REPLICAS:-1}
      update_config: { order: start-first, monitor: 1s }
      rollback_config: { order: start-first, monitor: 1s }
  db:
    build: { context: ., target: database }
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "${LIB64}:/lib64:ro", "${POSTGRES}:/pg:ro", "rows:/data"]
    stop_signal: SIGINT
    healthcheck: { test: "/pg/usr/lib/postgresql/*/bin/pg_isready -h 127.0.0.1", interval: 1s, retries: 60 }
    deploy:
      update_config: { monitor: 1s }
      placement: { constraints: [node.hostname==node3] }

volumes:
  rows:
