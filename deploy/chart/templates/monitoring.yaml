{{- $labels := merge (include "pgraft.selector" (list . "monitoring") | fromYaml) .Values.monitoring.labels }}
{{- $job := printf "%s-%s" .Release.Namespace .Release.Name }}
{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: { name: {{ .Release.Name }}, labels: {{ toJson $labels }} }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: {{ quote .Release.Name }} }
  podMetricsEndpoints:
    # The alert rules treat each job whose name starts with "pgraft" as one cluster.
    - port: api
      scheme: https
      tlsConfig:
        serverName: {{ .Release.Name }}-rw
        ca: { secret: { name: {{ include "pgraft.secret" . }}, key: ca.crt } }
      relabelings:
        - { action: replace, targetLabel: job, replacement: pgraft-{{ $job }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
    - port: health
      relabelings: [{ action: replace, targetLabel: job, replacement: routers-{{ $job }} }]
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: { name: {{ .Release.Name }}, labels: {{ toJson $labels }} }
spec:
  {{- .Files.Get "rules.yml" | nindent 2 }}
{{- end }}
