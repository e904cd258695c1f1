# Three nodes on one machine: for trying it out, not for production, where one machine must not take a quorum with it.
# docs/operate/deploy.md says how to make `keys/` and how to reach the cluster.
name: revolve

x-node: &node
  image: ${REVOLVE_IMAGE:-localhost/revolve:0.6.0}
  restart: on-failure:5
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  user: "65532:65532"
  mem_limit: 1g
  pids_limit: 512
  tmpfs: ["/tmp:size=16m,mode=1777"]
  stop_grace_period: 30s
  networks: [revolve]
  secrets: [root.key, admin.token]
  # `docker compose up --wait` returns when the cluster takes writes.
  healthcheck: &healthcheck
    test: ["CMD", "/usr/bin/revolve", "health", "--ready", "--config", "/etc/revolve/node.toml"]
    interval: 5s
    timeout: 5s
    retries: 12
    start_period: 30s

services:
  node-1:
    <<: *node
    hostname: node-1
    environment: {REVOLVE_NODE: "1", REVOLVE_ADVERTISE: "node-1:7800"}
    ports: ["127.0.0.1:7800:7800"]
    volumes:
      - ./node.toml:/etc/revolve/node.toml:ro
      - node-1:/var/lib/revolve
      - node-1-members:/var/lib/revolve-members
  node-2:
    <<: *node
    hostname: node-2
    environment: {REVOLVE_NODE: "2", REVOLVE_ADVERTISE: "node-2:7800"}
    ports: ["127.0.0.1:7810:7800"]
    volumes:
      - ./node.toml:/etc/revolve/node.toml:ro
      - node-2:/var/lib/revolve
      - node-2-members:/var/lib/revolve-members
  node-3:
    <<: *node
    hostname: node-3
    environment: {REVOLVE_NODE: "3", REVOLVE_ADVERTISE: "node-3:7800"}
    ports: ["127.0.0.1:7820:7800"]
    volumes:
      - ./node.toml:/etc/revolve/node.toml:ro
      - node-3:/var/lib/revolve
      - node-3-members:/var/lib/revolve-members

networks:
  revolve:

volumes:
  node-1:
  node-1-members:
  node-2:
  node-2-members:
  node-3:
  node-3-members:

# They keep owner and mode of the files on the host: they must belong to 65532 and be open to nobody else.
secrets:
  root.key:
    file: ./keys/root.key
  admin.token:
    file: ./keys/admin.token
