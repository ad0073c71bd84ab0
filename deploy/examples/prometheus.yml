# Scrapes the pods of deploy/kubernetes from a Prometheus in the same Kubernetes cluster.
# Mount the cluster's ca.crt and an API key at the two paths below. Create the key with
#   ratequeue key create prometheus --scope read
scrape_configs:
  - job_name: ratequeue
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/ratequeue/ca.crt
    authorization:
      credentials_file: /etc/prometheus/ratequeue/api-key
    # The certificates list these names, and a missing pod shows as `up == 0`.
    static_configs:
      - targets:
          - ratequeue-0.ratequeue.default.svc:7600
          - ratequeue-1.ratequeue.default.svc:7600
          - ratequeue-2.ratequeue.default.svc:7600
