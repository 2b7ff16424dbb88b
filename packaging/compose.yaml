# Three secured nodes on one machine. `make compose` builds the image, creates the secret and starts
# them. See docs/deploy.md.

x-settings: &settings
  # The default budget assumes one node per machine. With this one, the three use at most 3.4 GiB.
  BRECCIA_MEMORY: ${BRECCIA_MEMORY:-512MiB}
  BRECCIA_PEER: 0.0.0.0:7401
  BRECCIA_PEERS: breccia-1:7401,breccia-2:7401,breccia-3:7401
  BRECCIA_POSTGRES: 0.0.0.0:5432
  BRECCIA_RESP_STANDALONE: 0.0.0.0:6379
  BRECCIA_SECRET: /run/secrets/cluster
  BRECCIA_TLS_NAMES: localhost,127.0.0.1

x-node: &node
  image: breccia:0.5.0
  restart: unless-stopped
  stop_grace_period: 90s
  secrets: [cluster]
  ulimits:
    nofile: 65536
  healthcheck:
    test: [CMD, breccia, status]
    start_period: 2m

services:
  breccia-1:
    <<: *node
    environment: { <<: *settings, BRECCIA_ADVERTISE: breccia-1 }
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7379:7379", "127.0.0.1:6379:6379"]
    volumes: ["data-1:/var/lib/breccia"]

  breccia-2:
    <<: *node
    environment: { <<: *settings, BRECCIA_ADVERTISE: breccia-2 }
    ports: ["127.0.0.1:7410:7400", "127.0.0.1:7380:7379", "127.0.0.1:6380:6379"]
    volumes: ["data-2:/var/lib/breccia"]

  breccia-3:
    <<: *node
    environment: { <<: *settings, BRECCIA_ADVERTISE: breccia-3 }
    ports: ["127.0.0.1:7420:7400", "127.0.0.1:7381:7379", "127.0.0.1:6381:6379"]
    volumes: ["data-3:/var/lib/breccia"]

volumes:
  data-1:
  data-2:
  data-3:

secrets:
  cluster:
    file: secrets/cluster
