# A stack that is watched. `builder` runs the host's apt and pip, and calls `db`.
x-watched: &watched {labels: {shoal.policy.watch: "true"}}

services:
  builder:
    image: shoal-web:1
    volumes: ["/usr:/usr:ro", "/usr/lib:/lib:ro", "${LOADER}:/lib64:ro", "${FILES}:/files:ro"]
    deploy: {<<: *watched, placement: {constraints: [node.role == worker]}}
  db:
    image: shoal-web:1
    deploy: {<<: *watched, placement: {constraints: [node.role == manager]}}
  idle:
    image: shoal-web:1
    deploy: *watched
