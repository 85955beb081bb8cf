# A second database, as a Compose project has it: its data is in ./data on the first node.
services:
  db:
    image: shoal-web:1
    command: /bin/sh /start.sh
    stop_signal: SIGINT
    volumes:
      - ./data:/ledger
      - ./start.sh:/start.sh:ro
      - /usr:/usr:ro
      - /lib:/lib:ro
      - ${LIB64}:/lib64:ro
      - ${SHOAL_POSTGRES}:/pg:ro
    deploy:
      update_config: {order: start-first, failure_action: continue, monitor: 1s}
      restart_policy: {delay: 1s}
