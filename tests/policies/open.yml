# A stack without restrictions. narrow.yml adds them.
x-worker: &worker {placement: {constraints: [node.role == worker]}}

services:
  db: {image: "shoal-web:1", deploy: {placement: {constraints: [node.role == manager]}}}
  web: {image: "shoal-web:1", deploy: *worker, ports: ["8080:80"]}
  billing: {image: "shoal-web:1", deploy: *worker}
