services:
  etcd:
    build: .
    command: etcd --data-dir /data/etcd
    hostname: "etcd{{.Task.Slot}}"
    volumes: ["etcd:/data"]
    environment:
      ETCD_NAME: "etcd{{.Task.Slot}}"
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd{{.Task.Slot}}:2380"
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd{{.Task.Slot}}:2379"
      ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
    deploy:
      replicas: 3
      placement: { max_replicas_per_node: 1 }
      labels:
        shoal.policy.allow-from: etcd,db
        shoal.backup: none   # Patroni can rebuild this state

  db:
    build: .
    command: patroni
    hostname: "db{{.Task.Slot}}"
    volumes: ["db:/data"]
    environment:
      PGPASSWORD: ${DB_PASSWORD:?}   # for psql
      PATRONI_CONFIGURATION: |
        scope: main
        name: db{{.Task.Slot}}
        etcd3: { hosts: "etcd1:2379,etcd2:2379,etcd3:2379" }
        restapi:
          listen: 0.0.0.0:8008
          connect_address: db{{.Task.Slot}}:8008
          authentication: { username: admin, password: "${DB_PASSWORD:?}" }
        bootstrap:
          dcs: { ttl: 20, loop_wait: 2, retry_timeout: 9 }
        postgresql:
          listen: 0.0.0.0:5432
          connect_address: db{{.Task.Slot}}:5432
          data_dir: /data/db
          pgpass: /data/pgpass
          use_pg_rewind: true
          parameters: { unix_socket_directories: /data }
          pg_hba: [host all all all scram-sha-256, host replication all all scram-sha-256]
          authentication:
            superuser: { username: postgres, password: "${DB_PASSWORD:?}" }
            replication: { username: replicator, password: "${DB_PASSWORD:?}" }
    deploy:
      replicas: 3
      placement: { max_replicas_per_node: 1 }
      labels:
        shoal.lb.check: http:8008/primary
        shoal.lb.check.single: "true"
        shoal.lb.check.close: "5432"
        shoal.lb.second-name: db-read
        shoal.lb.second-check: http:8008/replica
        shoal.lb.wait: 30s

volumes:
  etcd: { name: "pg-etcd-{{.Task.Slot}}" }
  db: { name: "pg-db-{{.Task.Slot}}" }
