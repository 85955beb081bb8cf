services:
  db: {deploy: {labels: {shoal.policy.allow-from: web}}}
  web: {deploy: {labels: {shoal.policy.allow-clients: "", shoal.policy.allow-to: "${LISTED}"}}}
