apiVersion: 1

providers:
  - name: pgraft
    type: file
    options:
      path: /etc/grafana/dashboards
