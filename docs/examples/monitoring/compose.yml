services:
  prometheus:
    image: prom/prometheus:v3.5.0
    configs:
      - { source: job, target: /etc/prometheus/prometheus.yml }
      - { source: alerts, target: /etc/prometheus/alerts.yml }
      - { source: ca, target: /etc/prometheus/ca.pem }
    secrets:
      - { source: token, target: /etc/prometheus/shoal-token }
    volumes: ["prometheus:/prometheus"]
    deploy:
      labels:
        shoal.policy.allow-from: grafana:9090   # Prometheus has no login

  grafana:
    image: grafana/grafana:12.3.1
    environment:
      GF_SERVER_ROOT_URL: https://${DOMAIN:?}/
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/password
    configs:
      - { source: datasource, target: /etc/grafana/provisioning/datasources/shoal.yml }
      - { source: provider, target: /etc/grafana/provisioning/dashboards/shoal.yml }
      - { source: dashboard, target: /etc/grafana/dashboards/shoal.json }
    secrets: [password]
    volumes: ["grafana:/var/lib/grafana"]
    deploy:
      labels:
        shoal.http.host: ${DOMAIN}
        shoal.http.port: "3000"

configs:
  job: { file: ./prometheus.yml }
  alerts: { file: ./alerts.yml }
  ca: { file: ./ca.pem }
  dashboard: { file: ./dashboard.json }
  datasource:
    content: |
      apiVersion: 1
      datasources:
        - name: Prometheus
          type: prometheus
          access: proxy
          url: http://prometheus:9090
          isDefault: true
  provider:
    content: |
      apiVersion: 1
      providers:
        - name: Shoal
          type: file
          options:
            path: /etc/grafana/dashboards

secrets:
  token: { file: ./shoal-token }
  password: { file: ./password }

volumes:
  prometheus:
  grafana:
