# An application with its agent beside it. The cluster is that of ../../compose; `keys/` has what `revolve certificate issue` and
# `revolve token issue` have made, owned by 65532.
name: orders

services:
  orders:
    image: orders
    user: "65532:65532"
    volumes: ["credentials:/run/credentials:ro"]
    # Not before its first value is there.
    depends_on: {agent: {condition: service_healthy}}

  agent:
    image: ${REVOLVE_IMAGE:-localhost/revolve:0.6.0}
    command: [agent, --config, /etc/revolve/agent.yaml]
    user: "65532:65532"
    restart: on-failure
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    networks: [revolve]
    secrets: [orders.token, ca.pem, orders.pem, orders.key]
    volumes:
      - ./agent.yaml:/etc/revolve/agent.yaml:ro
      - credentials:/run/credentials
      - state:/var/lib/revolve
    healthcheck:
      test: ["CMD", "/usr/bin/revolve", "agent", "status", "--config", "/etc/revolve/agent.yaml"]
      interval: 5s
      timeout: 5s
      start_period: 30s

networks:
  revolve:
    name: revolve_revolve
    external: true

volumes:
  # In memory, and open to the one user alone.
  credentials:
    driver_opts: {type: tmpfs, device: tmpfs, o: "size=1m,mode=0700,uid=65532,gid=65532"}
  # On disk, because it holds the renewed certificate.
  state: {}

secrets:
  orders.token: {file: ./keys/orders.token}
  ca.pem: {file: ./keys/ca.pem}
  orders.pem: {file: ./keys/orders.pem}
  orders.key: {file: ./keys/orders.key}
