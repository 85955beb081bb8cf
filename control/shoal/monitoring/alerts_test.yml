# `promtool test rules alerts_test.yml`: each alert fires when it should, and not before.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'up{job="shoal", instance="a"}'
        values: "1 0x10"
      - series: 'shoal_manager_nodes{job="shoal", instance="a", state="down"}'
        values: "1x20"
      - series: 'shoal_manager_nodes{job="shoal", instance="b", state="down"}'
        values: "1x20"
      - series: 'shoal_findings{job="shoal", instance="a", severity="critical"}'
        values: "0 2x10"
      - series: 'shoal_findings{job="shoal", instance="a", severity="notice"}'
        values: "3x20"
      - series: 'shoal_overlay_peer_unresponsive{instance="a", peer="b"}'
        values: "0 1x10"
      - series: 'shoal_overlay_peer_unresponsive{instance="c", peer="b"}'
        values: "0 1x10"
      - series: 'shoal_overlay_overloaded{instance="c"}'
        values: "0 1x10"
    alert_rule_test:
      - alertname: ShoalNodeOverloaded
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c }
            exp_annotations:
              summary: "c is overloaded"
              description: "Its overlay packets are late. Look for a lack of CPU time, memory or bandwidth."
      - { alertname: ShoalNodeNotScraped, eval_time: 2m, exp_alerts: [] }
      - alertname: ShoalNodeNotScraped
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: shoal, instance: a }
            exp_annotations:
              summary: "a does not answer Prometheus"
              description: "The daemon is down or cannot be reached. Containers and traffic continue without it."
      - { alertname: ShoalNotDiscovered, eval_time: 10m, exp_alerts: [] }
      - alertname: ShoalNotDiscovered
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: shoal }
            exp_annotations:
              summary: "Prometheus knows no node of the cluster"
              description: "Discovery fails, so no other alert can fire. Check the managers, the token and the API's certificate."
      - { alertname: ShoalFindings, eval_time: 2m, exp_alerts: [] }
      - alertname: ShoalFindings
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: shoal }
            exp_annotations:
              summary: "the cluster has 2 critical findings"
              description: "`shoal status` on a manager names them, each with its remedy."
      - alertname: ShoalNodesDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: shoal }
            exp_annotations:
              summary: "1 nodes of the cluster are down"
              description: "`docker node ls` on a manager names them."
      - alertname: ShoalPeerSilent
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, peer: b }
            exp_annotations:
              summary: "b does not answer a"
              description: "Its tasks are avoided there. `shoal status` says whether it is down or overloaded, or a port is blocked."

  - interval: 1m
    input_series:
      - series: 'shoal_lb_backends{service="web", state="serving"}'
        values: "2 0x10"
      - series: 'shoal_lb_backends{service="web", state="out"}'
        values: "0 2x10"
      - series: 'shoal_lb_backends{service="replica", state="serving"}'
        values: "0x10"
      - series: 'shoal_lb_backends{service="replica", state="withdrawn"}'
        values: "1x10"
      - series: 'shoal_lb_backends{service="none", state="serving"}'
        values: "0x10"
      - series: 'shoal_lb_backends{service="none", state="out"}'
        values: "0x10"
    alert_rule_test:
      - alertname: ShoalServiceWithoutBackends
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, service: web }
            exp_annotations:
              summary: "no task of web serves"
              description: "Connections to it are refused. `docker service ps web` says why."

  - interval: 1m
    input_series:
      - series: 'shoal_lb_refused_connections_total{service="db", instance="a"}'
        values: "0+2x30"
      - series: 'shoal_lb_refused_connections_total{service="once", instance="a"}'
        values: "0 0 50x28"
      # db.1 breaks a tenth, db.2 never responds, and the clients of db.3 cancel half of their requests.
      - series: 'shoal_lb_response_seconds_count{service="db", backend="db.1", request="first"}'
        values: "0+540x30"
      - series: 'shoal_lb_response_seconds_count{service="db", backend="db.1", request="later"}'
        values: "0+6000x30"
      - series: 'shoal_lb_broken_connections_total{service="db", backend="db.1", reason="reset"}'
        values: "0+30x30"
      - series: 'shoal_lb_broken_connections_total{service="db", backend="db.1", reason="closed"}'
        values: "0+30x30"
      - series: 'shoal_lb_broken_connections_total{service="db", backend="db.2", reason="reset"}'
        values: "0+60x30"
      - series: 'shoal_lb_response_seconds_count{service="db", backend="db.3", request="first"}'
        values: "0+300x30"
      - series: 'shoal_lb_broken_connections_total{service="db", backend="db.3", reason="reset"}'
        values: "0+6x30"
      - series: 'shoal_lb_broken_connections_total{service="db", backend="db.3", reason="abandoned"}'
        values: "0+300x30"
      # db.1 is avoided with a pause and for two reasons, and db.2 only for three minutes.
      - series: 'shoal_lb_backend_share{service="db", backend="db.1", instance="a", symptom="silent"}'
        values: "0x4 stale"
      - series: 'shoal_lb_backend_share{service="db", backend="db.1", instance="a", symptom="slow"}'
        values: "_x6 0.25x20"
      - series: 'shoal_lb_backend_share{service="db", backend="db.2", instance="a", symptom="slow"}'
        values: "0.5x3 stale"
    alert_rule_test:
      - { alertname: ShoalConnectionsRefused, eval_time: 4m, exp_alerts: [] }
      - alertname: ShoalConnectionsRefused
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: warning, service: db }
            exp_annotations:
              summary: "connections to db are refused, because no task serves"
              description: "`shoal service explain db` says why."
      - { alertname: ShoalConnectionsBreak, eval_time: 9m, exp_alerts: [] }
      - alertname: ShoalConnectionsBreak
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, service: db, backend: db.1 }
            exp_annotations:
              summary: "db.1 ends 10% of its connections without a response"
              description: "`shoal service logs db` may say why."
          - exp_labels: { severity: warning, service: db, backend: db.2 }
            exp_annotations:
              summary: "db.2 ends 100% of its connections without a response"
              description: "`shoal service logs db` may say why."
      - { alertname: ShoalTaskAvoided, eval_time: 9m, exp_alerts: [] }
      - alertname: ShoalTaskAvoided
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, service: db, backend: db.1 }
            exp_annotations:
              summary: "the load balancer keeps avoiding db.1"
              description: "`shoal status` on a manager says why. Check that task and its node."

  - interval: 1m
    input_series:
      - series: 'shoal_lb_connections_total{service="web", instance="a"}'
        values: "0+600x30"
      - series: 'shoal_lb_failed_connections_total{service="web", instance="a", reason="refused"}'
        values: "0+60x30"
      - series: 'shoal_lb_failed_connections_total{service="web", instance="a", reason="unanswered"}'
        values: "0+0x30"
      - series: 'shoal_lb_packets_total{instance="a"}'
        values: "0+6000x30"
      - series: 'shoal_lb_retransmits_total{instance="a"}'
        values: "0+300x30"
      - series: 'shoal_lb_drops_total{instance="a", reason="no_flow"}'
        values: "0+1200x30"
      - series: 'shoal_lb_drops_total{instance="a", reason="syn_retried"}'
        values: "0+1200x30"
      - series: 'shoal_lb_table_entries{instance="a", table="VIPS"}'
        values: "95x30"
      - series: 'shoal_lb_table_max_entries{instance="a", table="VIPS"}'
        values: "100x30"
      - series: 'shoal_lb_handshake_seconds_bucket{service="web", side="client", le="0.25"}'
        values: "0+0x30"
      - series: 'shoal_lb_handshake_seconds_bucket{service="web", side="client", le="0.5"}'
        values: "0+600x30"
      - series: 'shoal_lb_handshake_seconds_bucket{service="web", side="client", le="+Inf"}'
        values: "0+600x30"
    alert_rule_test:
      - alertname: ShoalConnectionsFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, service: web }
            exp_annotations:
              summary: "10% of the connections to web fail"
              description: "`shoal lb inspect web` on a node that calls it names the backends."
      - alertname: ShoalRetransmits
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a sends 5% of its segments again"
              description: "Packets are lost between the nodes. Compare shoal_lb_drops_total and shoal_overlay_drops_total."
      - alertname: ShoalPacketsDropped
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, reason: no_flow }
            exp_annotations:
              summary: "a drops 20 packets a second: no_flow"
              description: "`shoal flows --verdict dropped` on that node shows whose they are."
      - alertname: ShoalTableNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, table: VIPS }
            exp_annotations:
              summary: "table VIPS of a is 95% full"
              description: "What happens at each table's bound is in docs/design/loadbalancer.md."
      - alertname: ShoalHandshakesSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, service: web }
            exp_annotations:
              summary: "one of a hundred connections to web takes 497.5ms to open"
              description: "The network between the nodes, or the backends' hosts, are overloaded."

  - interval: 1m
    input_series:
      - series: 'shoal_http_requests_total{router="shop", service="shop_web", code="200"}'
        values: "0+90x20"
      - series: 'shoal_http_requests_total{router="shop", service="shop_web", code="502"}'
        values: "0+10x20"
      - series: 'shoal_http_requests_total{router="blog", service="blog_web", code="404"}'
        values: "0+50x20"
      - series: 'shoal_http_certificate_start_seconds{name="shop.example"}'
        values: "-7686000x70"
      - series: 'shoal_http_certificate_end_seconds{name="shop.example"}'
        values: "90000x70"
      - series: 'shoal_http_certificate_start_seconds{name="blog.example"}'
        values: "-5184000x70"
      - series: 'shoal_http_certificate_end_seconds{name="blog.example"}'
        values: "2592000x70"
      # Six-day certificates: a new one, and one whose renewal is overdue.
      - series: 'shoal_http_certificate_start_seconds{name="192.0.2.1"}'
        values: "0x70"
      - series: 'shoal_http_certificate_end_seconds{name="192.0.2.1"}'
        values: "576000x70"
      - series: 'shoal_http_certificate_start_seconds{name="192.0.2.2"}'
        values: "-486000x70"
      - series: 'shoal_http_certificate_end_seconds{name="192.0.2.2"}'
        values: "90000x70"
    alert_rule_test:
      - { alertname: ShoalRequestsFail, eval_time: 4m, exp_alerts: [] }
      - alertname: ShoalRequestsFail
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, router: shop, service: shop_web }
            exp_annotations:
              summary: "10% of the requests of router shop fail"
              description: "`shoal http trace URL` names its tasks. Look at their logs."
      - { alertname: ShoalCertificateEnds, eval_time: 59m, exp_alerts: [] }
      - alertname: ShoalCertificateEnds
        eval_time: 60m
        exp_alerts:
          - exp_labels: { severity: critical, name: 192.0.2.2 }
            exp_annotations:
              summary: "the certificate of 192.0.2.2 ends in 1d 0h 0m 0s"
              description: "`shoal http certificates` says why it is not renewed."
          - exp_labels: { severity: critical, name: shop.example }
            exp_annotations:
              summary: "the certificate of shop.example ends in 1d 0h 0m 0s"
              description: "`shoal http certificates` says why it is not renewed."

  - interval: 1m
    input_series:
      - series: 'shoal_requests_total{caller="api", service="db"}'
        values: "0+100x20"
      - series: 'shoal_request_errors_total{caller="api", service="db"}'
        values: "0+20x20"
      - series: 'shoal_requests_total{caller="outside", service="db"}'
        values: "0+100x20"
      - series: 'shoal_request_errors_total{caller="outside", service="db"}'
        values: "0+20x20"
      # The route's own alert covers db. It misses the gRPC errors of rpc.
      - series: 'shoal_http_requests_total{router="db", service="db-80", service_name="db", code="200"}'
        values: "0+80x20"
      - series: 'shoal_http_requests_total{router="db", service="db-80", service_name="db", code="500"}'
        values: "0+20x20"
      - series: 'shoal_http_requests_total{router="rpc", service="rpc-80", service_name="rpc", code="200"}'
        values: "0+100x20"
      - series: 'shoal_requests_total{caller="outside", service="rpc"}'
        values: "0+100x20"
      - series: 'shoal_request_errors_total{caller="outside", service="rpc"}'
        values: "0+30x20"
      # One caller gets slow after two hours, the other one has always been.
      - series: 'shoal_request_duration_seconds_bucket{caller="api", service="db", le="0.1024"}'
        values: "0+100x120 12000x30"
      - series: 'shoal_request_duration_seconds_bucket{caller="api", service="db", le="1.6384"}'
        values: "0+100x150"
      - series: 'shoal_request_duration_seconds_bucket{caller="api", service="db", le="+Inf"}'
        values: "0+100x150"
      - series: 'shoal_request_duration_seconds_bucket{caller="report", service="db", le="0.1024"}'
        values: "0x150"
      - series: 'shoal_request_duration_seconds_bucket{caller="report", service="db", le="1.6384"}'
        values: "0+100x150"
      - series: 'shoal_request_duration_seconds_bucket{caller="report", service="db", le="+Inf"}'
        values: "0+100x150"
    alert_rule_test:
      - { alertname: ShoalCallsFail, eval_time: 4m, exp_alerts: [] }
      - alertname: ShoalCallsFail
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, caller: api, service: db }
            exp_annotations:
              summary: "20% of api's requests to db fail"
              description: "`shoal top --requests db` on a manager shows them by task."
          - exp_labels: { severity: warning, caller: outside, service: rpc }
            exp_annotations:
              summary: "30% of outside's requests to rpc fail"
              description: "`shoal top --requests rpc` on a manager shows them by task."
      - { alertname: ShoalCallsSlower, eval_time: 125m, exp_alerts: [] }
      - alertname: ShoalCallsSlower
        eval_time: 140m
        exp_alerts:
          - exp_labels: { severity: warning, caller: api, service: db }
            exp_annotations:
              summary: "requests of api to db are much slower than an hour ago"
              description: "`shoal top --requests db` on a manager shows them by task."

  - interval: 1m
    input_series:
      - series: 'up{job="shoal", shoal_target="task", service_name="web"}'
        values: "0x90"
      - series: 'up{job="shoal", shoal_target="task", service_name="db"}'
        values: "1x90"
    alert_rule_test:
      - { alertname: ShoalNodeNotScraped, eval_time: 10m, exp_alerts: [] }
      - { alertname: ShoalTaskNotScraped, eval_time: 4m, exp_alerts: [] }
      - alertname: ShoalTaskNotScraped
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, service_name: "web" }
            exp_annotations:
              summary: "a task of web cannot be scraped"
              description: "`shoal status` on a manager names the cause."

  - interval: 1m
    input_series:
      - series: 'shoal_manager_replicas_desired{service="web"}'
        values: "3x90"
      - series: 'shoal_manager_replicas_running{service="web"}'
        values: "2x90"
      - series: 'shoal_manager_replicas_desired{service="asleep"}'
        values: "0x90"
      - series: 'shoal_manager_replicas_running{service="asleep"}'
        values: "0x90"
    alert_rule_test:
      - { alertname: ShoalReplicasMissing, eval_time: 9m, exp_alerts: [] }
      - alertname: ShoalReplicasMissing
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, service: "web" }
            exp_annotations:
              summary: "web runs fewer tasks than desired"
              description: "`shoal service explain web` says why."

  - interval: 1m
    input_series:
      - series: 'shoal_task_memory_bytes{service="web"}'
        values: "95x90"
      - series: 'shoal_task_memory_limit_bytes{service="web"}'
        values: "100x90"
      - series: 'shoal_task_memory_bytes{service="db"}'
        values: "85x90"
      - series: 'shoal_task_memory_limit_bytes{service="db"}'
        values: "100x90"
    alert_rule_test:
      - { alertname: ShoalTaskMemoryHigh, eval_time: 9m, exp_alerts: [] }
      - alertname: ShoalTaskMemoryHigh
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, service: "web" }
            exp_annotations:
              summary: "a task of web uses over 90% of its memory limit"
              description: "`shoal service stats web` shows the task."

  - interval: 1m
    input_series:
      - series: 'shoal_task_cpu_throttled_seconds_total{service="web"}'
        values: "0+30x90"
      - series: 'shoal_task_cpu_throttled_seconds_total{service="db"}'
        values: "0+6x90"
    alert_rule_test:
      - { alertname: ShoalTaskCpuThrottled, eval_time: 14m, exp_alerts: [] }
      - alertname: ShoalTaskCpuThrottled
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, service: "web" }
            exp_annotations:
              summary: "a task of web is slowed by its CPU limit"
              description: "Raise the limit, or add replicas."

  - interval: 1m
    input_series:
      - series: 'shoal_manager_backup_failures{name="rows@db", step="backup"}'
        values: "2x90"
      - series: 'shoal_manager_backup_failures{name="rows@db", step="test"}'
        values: "0x90"
    alert_rule_test:
      - { alertname: ShoalBackupFails, eval_time: 14m, exp_alerts: [] }
      - alertname: ShoalBackupFails
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, name: "rows@db", step: "backup" }
            exp_annotations:
              summary: "the backup of rows@db fails"
              description: "`shoal status` on a manager names the cause."

  - interval: 1m
    input_series:
      - series: 'shoal_manager_backup_due_seconds{name="rows@db"}'
        values: "0x90"
      - series: 'shoal_manager_backup_due_seconds{name="files@web"}'
        values: "86400x90"
    alert_rule_test:
      - { alertname: ShoalBackupOverdue, eval_time: 59m, exp_alerts: [] }
      - alertname: ShoalBackupOverdue
        eval_time: 65m
        exp_alerts:
          - exp_labels: { severity: warning, name: "rows@db" }
            exp_annotations:
              summary: "the backup of rows@db has been due for over an hour"
              description: "`shoal backup ls` shows its last success."

  - interval: 1m
    input_series:
      - series: 'shoal_manager_standby_ready{volume="rows"}'
        values: "0x90"
      - series: 'shoal_manager_standby_ready{volume="files"}'
        values: "1x90"
    alert_rule_test:
      - { alertname: ShoalStandbyNotReady, eval_time: 29m, exp_alerts: [] }
      - alertname: ShoalStandbyNotReady
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, volume: "rows" }
            exp_annotations:
              summary: "the standby of rows cannot take over"
              description: "Its node is unreachable, or its first copy is incomplete."

  - interval: 1m
    input_series:
      - series: 'shoal_manager_standby_age_seconds{volume="rows"}'
        values: "600x90"
      - series: 'shoal_manager_standby_interval_seconds{volume="rows"}'
        values: "10x90"
      - series: 'shoal_manager_standby_age_seconds{volume="files"}'
        values: "600x90"
      - series: 'shoal_manager_standby_interval_seconds{volume="files"}'
        values: "3600x90"
    alert_rule_test:
      - { alertname: ShoalStandbyStale, eval_time: 9m, exp_alerts: [] }
      - alertname: ShoalStandbyStale
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, volume: "rows" }
            exp_annotations:
              summary: "the standby of rows has missed several syncs"
              description: "`shoal status` on a manager names the cause."

  - interval: 1m
    input_series:
      - series: 'shoal_manager_address_held{address="192.0.2.100"}'
        values: "0x90"
      - series: 'shoal_manager_address_held{address="192.0.2.101", holder="a"}'
        values: "1x90"
    alert_rule_test:
      - { alertname: ShoalAddressDown, eval_time: 1m, exp_alerts: [] }
      - alertname: ShoalAddressDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, address: "192.0.2.100" }
            exp_annotations:
              summary: "no node holds the floating IP 192.0.2.100"
              description: "`shoal address ls` says why."

  - interval: 1m
    input_series:
      - series: 'shoal_disk_available_bytes{instance="a", path="/data"}'
        values: "5x90"
      - series: 'shoal_disk_size_bytes{instance="a", path="/data"}'
        values: "100x90"
      - series: 'shoal_disk_available_bytes{instance="b", path="/data"}'
        values: "15x90"
      - series: 'shoal_disk_size_bytes{instance="b", path="/data"}'
        values: "100x90"
    alert_rule_test:
      - { alertname: ShoalDiskNearlyFull, eval_time: 9m, exp_alerts: [] }
      - alertname: ShoalDiskNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a", path: "/data" }
            exp_annotations:
              summary: "/data on a is over 90% full"
              description: "`shoal system df` on that node shows what uses the space."

  - interval: 1m
    input_series:
      - series: 'shoal_dns_failures_total{service="web", reason="error"}'
        values: "0+60x90"
      - series: 'shoal_dns_failures_total{service="web", reason="not_found"}'
        values: "0+60x90"
    alert_rule_test:
      - { alertname: ShoalLookupsFail, eval_time: 9m, exp_alerts: [] }
      - alertname: ShoalLookupsFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, service: "web", reason: "error" }
            exp_annotations:
              summary: "DNS lookups of web fail: error"
              description: "For `denied`, check its egress allowlist. For `error`, check the hosts' resolvers."
