{{- if .Values.networkPolicy.enabled }}
{{- $release := dict "matchLabels" (dict "app.kubernetes.io/name" "pgraft" "app.kubernetes.io/instance" .Release.Name) }}
# Only the pods of this release can connect directly to the Raft and PostgreSQL ports.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "pgraft.metadata" (list . "" "node") | nindent 2 }}
spec:
  podSelector: {{ toJson $release }}
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: {{ toJson $release }} }]
    - ports: [{ port: 6432 }, { port: 7432 }, { port: 7433 }, { port: 8008 }, { port: 8009 }]
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
