# Three nodes on one machine. docs/deploy/containers.md describes this file.
name: holdfast

x-node: &node
  image: localhost/holdfast:latest
  restart: unless-stopped
  # A node writes its buffered data while it stops.
  stop_grace_period: 2m
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  read_only: true
  healthcheck:
    test: [CMD, wget, -qO-, "http://127.0.0.1:9400/readyz"]
    interval: 10s

services:
  a:
    <<: *node
    environment:
      HOLDFAST_ROOT_ACCESS_KEY: ${HOLDFAST_ROOT_ACCESS_KEY:?choose an access key}
      HOLDFAST_ROOT_SECRET_KEY: ${HOLDFAST_ROOT_SECRET_KEY:?choose a secret key}
      HOLDFAST_CREATE_BUCKET: ${HOLDFAST_CREATE_BUCKET:-}
      HOLDFAST_CREATE_BUCKET_NODES: "3"
    # The token shows that the cluster exists. From then on, this node must not found another one if it loses its volume.
    entrypoint: [sh, -c]
    command:
      - >-
        if test -s /tokens/node.token; then set -- --join b,c --token-file /tokens/node.token; else set -- --init; fi;
        exec holdfast up /data --host a --advertise a:7400 --listen 0.0.0.0:7400 --s3 0.0.0.0:9000 --metrics 0.0.0.0:9400 "$$@"
    volumes: ["data-a:/data", "tokens:/tokens:ro"]
    ports: ["127.0.0.1:9000:9000", "127.0.0.1:9400:9400"]

  # Creates the token with which b and c join. It expires after an hour.
  token:
    image: localhost/holdfast:latest
    entrypoint: [sh, -c]
    command:
      - >-
        until test -s /tokens/node.token; do
        holdfast cluster token > /tokens/new && mv /tokens/new /tokens/node.token || sleep 1; done
    volumes: ["data-a:/data", "tokens:/tokens"]
    depends_on: [a]

  b:
    <<: *node
    command: up /data --host b --advertise b:7400 --listen 0.0.0.0:7400 --s3 0.0.0.0:9000 --metrics 0.0.0.0:9400 --join a,c
    environment:
      HOLDFAST_TOKEN_FILE: /tokens/node.token
    volumes: ["data-b:/data", "tokens:/tokens:ro"]
    ports: ["127.0.0.1:9001:9000", "127.0.0.1:9401:9400"]
    depends_on:
      token: { condition: service_completed_successfully }

  c:
    <<: *node
    command: up /data --host c --advertise c:7400 --listen 0.0.0.0:7400 --s3 0.0.0.0:9000 --metrics 0.0.0.0:9400 --join a,b
    environment:
      HOLDFAST_TOKEN_FILE: /tokens/node.token
    volumes: ["data-c:/data", "tokens:/tokens:ro"]
    ports: ["127.0.0.1:9002:9000", "127.0.0.1:9402:9400"]
    depends_on:
      token: { condition: service_completed_successfully }

# Compose reads a name of one letter as a Windows drive.
volumes:
  data-a:
  data-b:
  data-c:
  tokens:
