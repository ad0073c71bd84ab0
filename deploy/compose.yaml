# Three nodes on one machine, for trying out: any one of them may die. They form their cluster by themselves.
#
#   docker build -f deploy/Containerfile -t ratequeue:0.2.0 .
#   docker compose -f deploy/compose.yaml up
#
# The dashboard and the API of each are on http://127.0.0.1:7601 to 7603. More in docs/containers.md.

name: ratequeue

x-node: &node
  image: ratequeue:0.2.0
  # No public registry has it: an image of this name there is somebody else's.
  pull_policy: never
  # --insecure: plain text, since the peer ports are open to the network of this file only, and those for callers to this machine.
  # Anything beyond a try needs certificates.
  command: [node, --form, --insecure, --data=/data, "--http=:7600", "--peer=:7700"]
  environment:
    # Also for `docker compose exec ratequeue-1 /ratequeue cluster status --api-key @/data/admin-key`.
    RATEQUEUE_CLUSTER: /etc/ratequeue/cluster.toml
  # No health check: the image has neither a shell nor curl, and Docker restarts nothing that is unhealthy. From outside there is
  # http://127.0.0.1:7601/readyz.
  restart: unless-stopped
  # A node drains and writes a checkpoint before it ends.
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
