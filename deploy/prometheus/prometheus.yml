# Scrapes one pgraft cluster. See docs/operate/monitoring.md.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - rules.yml

scrape_configs:
  # One job for each cluster. The rules expect its name to begin with "pgraft".
  - job_name: pgraft
    # For nodes without TLS, remove these three lines.
    scheme: https
    tls_config:
      ca_file: ca.crt
    static_configs:
      - targets:
          - pg1:8008
          - pg2:8008
          - pg3:8008
