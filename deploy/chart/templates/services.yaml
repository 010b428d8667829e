{{- range $name, $port := dict "-rw" 7432 "-ro" 7433 }}
---
# Every router tracks the current primary, so no labels change during a failover.
apiVersion: v1
kind: Service
metadata:
  {{- include "pgraft.metadata" (list $ $name "router") | nindent 2 }}
  annotations: {{ toJson $.Values.service.annotations }}
spec:
  type: {{ $.Values.service.type }}
  selector: {{ include "pgraft.selector" (list $ (empty $.Values.router.replicas | ternary "node" "router")) }}
  ports: [{ name: postgresql, port: 5432, targetPort: {{ $port }} }]
{{- end }}
