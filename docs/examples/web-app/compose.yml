services:
  web:
    image: gitea/gitea:1.25-rootless
    environment:
      GITEA__server__ROOT_URL: https://${DOMAIN:?}/
      GITEA__server__DISABLE_SSH: "true"
      GITEA__service__DISABLE_REGISTRATION: "true"
      GITEA__security__INSTALL_LOCK: "true"
      GITEA__security__SECRET_KEY__FILE: /run/secrets/app-key
      GITEA__database__DB_TYPE: postgres
      GITEA__database__HOST: db:5432
      GITEA__database__NAME: gitea
      GITEA__database__USER: gitea
      GITEA__database__PASSWD__FILE: /run/secrets/db-password
    secrets: [app-key, db-password]
    volumes: ["files:/var/lib/gitea", "config:/etc/gitea"]
    depends_on:
      db: { condition: service_healthy }
    healthcheck:
      test: wget -qO /dev/null http://127.0.0.1:3000/api/healthz
      start_period: 5m
      start_interval: 1s
    deploy:
      labels:
        shoal.http.host: ${DOMAIN}
        shoal.http.port: "3000"
        shoal.backup: "0 3 * * *"

  db:
    image: postgres:17
    environment:
      POSTGRES_USER: gitea
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U gitea
      start_period: 5m
      start_interval: 1s
    deploy:
      labels:
        shoal.policy.allow-from: web:5432
        shoal.lb.wait: 30s   # connections wait during a restart
        shoal.backup: "0 3 * * *"

secrets:
  app-key: { file: ./app-key }
  db-password: { file: ./db-password }

volumes:
  files:
  config:
  db:
