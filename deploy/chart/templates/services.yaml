{{- range $name, $port := dict "-rw" 7432 "-ro" 7433 }}
---
# Every router leads to the right server, so no label has to change at a failover.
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
