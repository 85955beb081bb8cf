x-mesh: &mesh
  shoal.http.ports: "80"
  shoal.policy.allow-from: client /whoami.Whoami/Whoami

services:
  api:
    image: traefik/whoami:v1.12.0
    hostname: "stable-{{.Task.Slot}}"
    deploy:
      replicas: 3
      labels: *mesh

  api-next:
    image: traefik/whoami:v1.12.0   # your next release
    hostname: canary
    deploy:
      labels:
        <<: *mesh
        shoal.lb.canary-of: api
        shoal.lb.canary-weight: "${CANARY:-0}"
        shoal.lb.canary-header: X-Canary=yes

  client:
    image: fullstorydev/grpcurl:v1.9.3-alpine
    entrypoint: [sleep, infinity]
    init: true
    configs: [whoami.proto]

configs:
  whoami.proto:
    content: |
      syntax = "proto3";
      package whoami;
      message Empty {}
      message Task { string hostname = 2; }
      service Whoami {
        rpc Whoami(Empty) returns (Task);
        rpc Bench(Empty) returns (Empty);
      }
