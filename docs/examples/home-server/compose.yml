services:
  web:
    image: traefik/whoami:v1.12.0
    ports: ["8080:80"]
    deploy:
      labels:
        shoal.http.host: blog.internal
      placement:
        constraints: [node.labels.place == home]
  feed:
    image: curlimages/curl:8.11.1
    entrypoint:
      - sh
      - -c
      - while sleep 3600; do curl -fsS web | curl -fsS --data-binary @- https://partner.example; done
    depends_on: [web]
    deploy:
      labels:
        shoal.egress.via: node1
