# What runs throughout a soak run, beside the database.
x-rolling: &rolling {order: start-first, parallelism: 2, failure_action: continue, monitor: 1s}
x-task: &task
  image: shoal-web:1
  hostname: "{{.Node.Hostname}}"
  volumes: ["${FILES}:/soak:ro", "${REPORTS}:/reports"]

services:
  web:
    <<: *task
    command: sh /soak/server.sh web
    environment: {RELEASE: "${RELEASE}"}
    secrets: [password]
    ports: ["8080:80"]
    deploy:
      replicas: ${REPLICAS}
      # So no single host has all of them.
      placement: {max_replicas_per_node: 2}
      update_config: *rolling
      rollback_config: *rolling
      restart_policy: {delay: 1s}
      labels:
        shoal.http.ports: "81"
        shoal.lb.prefer: near
        shoal.metrics: "81"
        traefik.enable: "true"
        traefik.http.routers.web.rule: Host(`shop.example`)
        traefik.http.routers.web.entrypoints: web
        traefik.http.services.web.loadbalancer.server.port: "80"

  # Every way to this service is closed.
  vault:
    <<: *task
    command: sh /soak/server.sh vault
    ports: ["8081:80", "8081:9/udp"]
    deploy:
      replicas: 2
      update_config: *rolling
      restart_policy: {delay: 1s}
      labels:
        shoal.policy.allow-from: outside
        shoal.policy.allow-clients: 203.0.113.1

  # It also has the closed route. Were that missing for a moment, `web` would answer.
  caller:
    <<: *task
    command: sh /soak/caller.sh
    networks: {default: {}, sealed: {aliases: [sealed]}}
    deploy:
      mode: global
      restart_policy: {delay: 1s}
      labels:
        shoal.update.verify: "true"
        traefik.enable: "true"
        traefik.swarm.network: shop_default
        traefik.http.routers.vault.rule: Host(`shop.example`) && PathPrefix(`/vault`)
        traefik.http.routers.vault.entrypoints: web
        traefik.http.routers.vault.middlewares: office
        traefik.http.middlewares.office.ipallowlist.sourcerange: 203.0.113.1/32
        traefik.http.services.vault.loadbalancer.server.port: "80"

networks:
  default: {}
  sealed:
    driver_opts: {encrypted: ""}
    ipam: {config: [{subnet: 10.200.0.0/24}]}

secrets:
  password: {file: "${PASSWORD}"}
