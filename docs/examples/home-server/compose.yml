services:
  web:
    image: traefik/whoami:v1.12.0
    ports: ["8080:80"]
    deploy:
      labels:
        shoal.http.host: site.internal
      placement:
        constraints: [node.labels.site == home]
