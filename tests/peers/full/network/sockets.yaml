name: net
x-python: &python {image: "python:3.12-slim", init: true, restart: always, volumes: ["./sockets.py:/sockets.py:ro"]}
x-first: &first {placement: {constraints: [node.hostname == m1]}}
x-second: &second {placement: {constraints: [node.hostname == m2]}}

services:
  my_api:
    <<: *python
    command: python /sockets.py serve ${VERSION} 12 ${NAMES:-}
    hostname: broker
    container_name: the-api
    networks: {default: {aliases: [backend]}}
    expose: [80/udp]
    deploy: *first
  db:
    <<: *python
    command: python /sockets.py serve ${VERSION} 4
    volumes: ["./sockets.py:/sockets.py:ro", "data:/data"]
    deploy: *first
  client1: {<<: *python, command: python /sockets.py serve one 0, deploy: *first}
  client2: {<<: *python, command: python /sockets.py serve two 0, deploy: *second}

volumes:
  data:
