# Every kind of name, and two services that must not reach each other.
services:
  proxy:
    image: example/proxy
    ports: ["80:80"]
    networks: [front]
  app:
    image: example/app
    links: ["db:database"]
    networks: [front, back]
    depends_on:
      db: { condition: service_healthy }
  db:
    image: example/db
    container_name: shop-db
    hostname: dbhost
    networks:
      back: { aliases: [store] }
networks:
  front: { external: true }
  back:
