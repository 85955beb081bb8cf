# Alerts for Shoal's nodes, for `rule_files` of Prometheus. They go by the metrics of every node's daemon
# (docs/reference/metrics.md), scraped as the job "shoal".
groups:
  - name: shoal
    rules:
      - alert: ShoalNodeNotScraped
        expr: up{job="shoal", shoal_target!="task"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          description: "The daemon is down or cannot be reached. Containers and traffic continue without it."

      - alert: ShoalNotDiscovered
        expr: absent(up{job="shoal"}) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus knows no node of the cluster"
          description: "Discovery fails, so no other alert can fire. Check the managers, the token and the API's certificate."

      - alert: ShoalFindings
        expr: max by (job, severity) (shoal_findings{severity!="notice"}) > 0
        for: 2m
        annotations:
          summary: "the cluster has {{ $value }} {{ $labels.severity }} findings"
          description: "`shoal status` on a manager names them, each with its remedy."

      - alert: ShoalNodesDown
        expr: max by (job) (shoal_manager_nodes{state="down"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} nodes of the cluster are down"
          description: "`docker node ls` on a manager names them."

      # A database's replicas are always withdrawn. ShoalFindings fires if no task passes its check.
      - alert: ShoalServiceWithoutBackends
        expr: sum by (service) (shoal_lb_backends{state=~"serving|withdrawn"}) == 0 and sum by (service) (shoal_lb_backends) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "no task of {{ $labels.service }} serves"
          description: "Connections to it are refused. `docker service ps {{ $labels.service }}` says why."

      - alert: ShoalConnectionsFail
        expr: >-
          sum by (service) (rate(shoal_lb_failed_connections_total[5m]))
          / sum by (service) (rate(shoal_lb_connections_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the connections to {{ $labels.service }} fail"
          description: "`shoal lb inspect {{ $labels.service }}` on a node that calls it names the backends."

      # The rate of a single refusal lasts for 2 minutes, so only repeated ones fire.
      - alert: ShoalConnectionsRefused
        expr: sum by (service) (rate(shoal_lb_refused_connections_total[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "connections to {{ $labels.service }} are refused, because no task serves"
          description: "`shoal service explain {{ $labels.service }}` says why."

      # Clients also abandon connections to healthy tasks, so only resets and closes count against a task.
      - alert: ShoalConnectionsBreak
        expr: >-
          sum by (service, backend) (rate(shoal_lb_broken_connections_total{reason!="abandoned"}[5m]))
          / sum by (service, backend) (rate(shoal_lb_broken_connections_total[5m])
          or rate(shoal_lb_response_seconds_count{request="first"}[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.backend }} ends {{ $value | humanizePercentage }} of its connections without a response"
          description: "`shoal service logs {{ $labels.service }}` may say why."

      # Nodes keep giving an avoided task another try, so its series may have gaps, and its symptom may change.
      - alert: ShoalTaskAvoided
        expr: min by (service, backend) (min_over_time(shoal_lb_backend_share[2m])) < 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the load balancer keeps avoiding {{ $labels.backend }}"
          description: "`shoal status` on a manager says why. Check that task and its node."

      - alert: ShoalHandshakesSlow
        expr: >-
          histogram_quantile(0.99, sum by (service, le)
          (rate(shoal_lb_handshake_seconds_bucket{side="client"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "one of a hundred connections to {{ $labels.service }} takes {{ $value | humanizeDuration }} to open"
          description: "The network between the nodes, or the backends' hosts, are overloaded."

      - alert: ShoalRetransmits
        expr: >-
          sum by (instance) (rate(shoal_lb_retransmits_total[5m]))
          / sum by (instance) (rate(shoal_lb_packets_total[5m])) > 0.02
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sends {{ $value | humanizePercentage }} of its segments again"
          description: "Packets are lost between the nodes. Compare shoal_lb_drops_total and shoal_overlay_drops_total."

      - alert: ShoalPacketsDropped
        expr: sum by (instance, reason) (rate(shoal_lb_drops_total{reason!~"syn_retried|waiting"}[5m])) > 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops {{ $value | humanize }} packets a second: {{ $labels.reason }}"
          description: "`shoal flows --verdict dropped` on that node shows whose they are."

      - alert: ShoalNodeOverloaded
        expr: max by (instance) (shoal_overlay_overloaded) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          description: "Its overlay packets are late. Look for a lack of CPU time, memory or bandwidth."

      - alert: ShoalPeerSilent
        expr: max by (instance, peer) (shoal_overlay_peer_unresponsive unless on (instance) shoal_overlay_overloaded == 1) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} does not answer {{ $labels.instance }}"
          description: "Its tasks are avoided there. `shoal status` says whether it is down or overloaded, or a port is blocked."

      - alert: ShoalTableNearlyFull
        expr: shoal_lb_table_entries / shoal_lb_table_max_entries > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "table {{ $labels.table }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: "What happens at each table's bound is in docs/design/loadbalancer.md."

      - alert: ShoalRequestsFail
        expr: >-
          sum by (router, service) (rate(shoal_http_requests_total{code=~"5.."}[5m]))
          / sum by (router, service) (rate(shoal_http_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests of router {{ $labels.router }} fail"
          description: "`shoal http trace URL` names its tasks. Look at their logs."

      # A route's gRPC errors have the code 200, so the alert above misses them. Requests from outside are left out
      # only while that alert covers their service.
      - alert: ShoalCallsFail
        expr: >-
          (sum by (caller, service) (rate(shoal_request_errors_total[5m]))
          unless on (caller, service) label_replace(label_replace(
          sum by (service_name) (rate(shoal_http_requests_total{code=~"5.."}[5m]))
          / sum by (service_name) (rate(shoal_http_requests_total[5m])) > 0.05,
          "service", "$1", "service_name", "(.*)"), "caller", "outside", "", ""))
          / sum by (caller, service) (rate(shoal_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.caller }}'s requests to {{ $labels.service }} fail"
          description: "`shoal top --requests {{ $labels.service }}` on a manager shows them by task."

      # Compared with an hour before, as no time suits all services. Anything below 0.1 s counts as fast.
      - alert: ShoalCallsSlower
        expr: >-
          histogram_quantile(0.9, sum by (caller, service, le) (rate(shoal_request_duration_seconds_bucket[5m])))
          / clamp_min(histogram_quantile(0.9, sum by (caller, service, le)
          (rate(shoal_request_duration_seconds_bucket[1h] offset 1h))), 0.1) > 4
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "requests of {{ $labels.caller }} to {{ $labels.service }} are much slower than an hour ago"
          description: "`shoal top --requests {{ $labels.service }}` on a manager shows them by task."

      # Less than a week and less than a sixth of the lifetime is left. Renewal begins at a third, so it is overdue.
      - alert: ShoalCertificateEnds
        expr: >-
          max by (name) (shoal_http_certificate_end_seconds) - time()
          and max by (name) (
            shoal_http_certificate_end_seconds
              - clamp_max((shoal_http_certificate_end_seconds - shoal_http_certificate_start_seconds) / 6, 604800)
          ) - time() < 0
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "the certificate of {{ $labels.name }} ends in {{ $value | humanizeDuration }}"
          description: "`shoal http certificates` says why it is not renewed."

      - alert: ShoalTaskNotScraped
        expr: min by (service_name) (up{job="shoal", shoal_target="task"}) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "a task of {{ $labels.service_name }} cannot be scraped"
          description: "`shoal status` on a manager names the cause."

      - alert: ShoalReplicasMissing
        expr: min by (service) (shoal_manager_replicas_desired - shoal_manager_replicas_running) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} runs fewer tasks than desired"
          description: "`shoal service explain {{ $labels.service }}` says why."

      - alert: ShoalTaskMemoryHigh
        expr: max by (service) (shoal_task_memory_bytes / shoal_task_memory_limit_bytes) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "a task of {{ $labels.service }} uses over 90% of its memory limit"
          description: "`shoal service stats {{ $labels.service }}` shows the task."

      - alert: ShoalTaskCpuThrottled
        expr: max by (service) (rate(shoal_task_cpu_throttled_seconds_total[5m])) > 0.25
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "a task of {{ $labels.service }} is slowed by its CPU limit"
          description: "Raise the limit, or add replicas."

      - alert: ShoalBackupFails
        expr: max by (name, step) (shoal_manager_backup_failures) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "the {{ $labels.step }} of {{ $labels.name }} fails"
          description: "`shoal status` on a manager names the cause."

      # A first backup is always due at the leader's current time, which may be ahead of Prometheus's.
      - alert: ShoalBackupOverdue
        expr: time() - max by (name) (shoal_manager_backup_due_seconds) > -60
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: "the backup of {{ $labels.name }} has been due for over an hour"
          description: "`shoal backup ls` shows its last success."

      - alert: ShoalStandbyNotReady
        expr: max by (volume) (shoal_manager_standby_ready) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "the standby of {{ $labels.volume }} cannot take over"
          description: "Its node is unreachable, or its first copy is incomplete."

      - alert: ShoalStandbyStale
        expr: max by (volume) (shoal_manager_standby_age_seconds - 3 * shoal_manager_standby_interval_seconds) > 60
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the standby of {{ $labels.volume }} has missed several syncs"
          description: "`shoal status` on a manager names the cause."

      - alert: ShoalAddressDown
        expr: max by (address) (shoal_manager_address_held) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "no node holds the floating IP {{ $labels.address }}"
          description: "`shoal address ls` says why."

      - alert: ShoalDiskNearlyFull
        expr: shoal_disk_available_bytes / shoal_disk_size_bytes < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.path }} on {{ $labels.instance }} is over 90% full"
          description: "`shoal system df` on that node shows what uses the space."

      # Search domains make healthy services look up names that do not exist.
      - alert: ShoalLookupsFail
        expr: sum by (service, reason) (rate(shoal_dns_failures_total{reason!="not_found"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "DNS lookups of {{ $labels.service }} fail: {{ $labels.reason }}"
          description: "For `denied`, check its egress allowlist. For `error`, check the hosts' resolvers."
