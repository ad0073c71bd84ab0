# Three nodes on one machine, for evaluation. They bootstrap automatically and tolerate one failure.
#
#   docker build -f deploy/Containerfile -t ratequeue:0.9.0 .
#   docker compose -f deploy/compose.yaml up
#
# The nodes serve the dashboard and the API on http://127.0.0.1:7601 to 7603.
# See docs/operating/containers.md.

name: ratequeue

x-node: &node
  image: ratequeue:0.9.0
  # The image is not published, so one with this name in a public registry is not RateQueue's.
  pull_policy: never
  # --insecure allows plain text: peer ports are reachable only on the Compose network, and client
  # ports only from this machine. Use certificates in production.
  command: [node, --form, --insecure, --data=/data, "--http=:7600", "--peer=:7700"]
  environment:
    # Also used by commands run with `docker compose exec`.
    RATEQUEUE_CLUSTER: /etc/ratequeue/cluster.toml
  # There is no health check: the image has no shell or curl, and Docker does not restart unhealthy
  # containers. Probe http://127.0.0.1:7601/readyz from the host instead.
  restart: unless-stopped
  # A node drains and writes a checkpoint before it exits.
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  ratequeue-1:
    <<: *node
    hostname: ratequeue-1
    ports: ["127.0.0.1:7601:7600"]
    volumes: ["data-1:/data", "./compose-cluster.toml:/etc/ratequeue/cluster.toml:ro"]
  ratequeue-2:
    <<: *node
    hostname: ratequeue-2
    ports: ["127.0.0.1:7602:7600"]
    volumes: ["data-2:/data", "./compose-cluster.toml:/etc/ratequeue/cluster.toml:ro"]
  ratequeue-3:
    <<: *node
    hostname: ratequeue-3
    ports: ["127.0.0.1:7603:7600"]
    volumes: ["data-3:/data", "./compose-cluster.toml:/etc/ratequeue/cluster.toml:ro"]

volumes:
  data-1:
  data-2:
  data-3:
