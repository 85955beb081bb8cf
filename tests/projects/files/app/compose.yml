# Files that replicas only read, a secret, and variables from several sources.
services:
  web:
    build: .
    deploy: { replicas: 3 }
    env_file: web.env
    environment:
      GREETING: Hello {{ name }} from ${SITE}
    secrets: [key]
    volumes:
      - ./start.sh:/start.sh:ro
      - ./conf.d:/etc/web/conf.d:ro
      - ../common:/common:ro
secrets:
  key: { file: ./key.txt }
