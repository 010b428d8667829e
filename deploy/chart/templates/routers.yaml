{{- if .Values.router.replicas }}
{{- $tls := include "pgraft.tlsSecret" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "pgraft.metadata" (list . "-router" "router") | nindent 2 }}
spec:
  replicas: {{ .Values.router.replicas }}
  strategy: { rollingUpdate: { maxUnavailable: 0, maxSurge: 100% } } # A client that reconnects is not drained twice.
  selector: { matchLabels: {{ include "pgraft.selector" (list . "router") }} }
  template:
    metadata:
      {{- include "pgraft.podMetadata" (list . "router") | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.router.drainSeconds 15 }}
      {{- include "pgraft.pod" (list . "router") | nindent 6 }}
      {{- include "pgraft.spread" (list . (dict) "router") | nindent 6 }}
      containers:
        - name: router
          {{- include "pgraft.container" (list . .Values.router.image) | nindent 10 }}
          resources: {{ toJson .Values.router.resources }}
          env:
            {{- include "pgraft.namespaceVariable" . | nindent 12 }}
          args:
            - pgraft
            - router
            - --api={{ include "pgraft.initialMembers" (list . "https://%s:8008") }}
            - --token-file=/run/secrets/pgraft/route-token
            - --ca-file=/run/secrets/pgraft/ca.crt
            - --read-write=0.0.0.0:7432
            - --read-only=0.0.0.0:7433
            - --health=0.0.0.0:8009
            - --drain-timeout={{ .Values.router.drainSeconds }}s
            {{- if $tls }}
            - --tls-cert=/run/secrets/pgraft/tls.crt
            - --tls-key=/run/secrets/pgraft/tls.key
            {{- end }}
          ports: [{ name: health, containerPort: 8009 }]
          readinessProbe:
            httpGet: { path: /readyz, port: health }
            periodSeconds: 1
            timeoutSeconds: 5
          # Services keep routing new connections to a terminating pod briefly, and do not signal when they stop.
          lifecycle: { preStop: { exec: { command: [sleep, "5"] } } }
          volumeMounts:
            - { name: secrets, mountPath: /run/secrets/pgraft, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- include "pgraft.secretKeys" (list . "route-token" "ca.crt") | nindent 14 }}
              {{- if $tls }}
              - secret:
                  name: {{ $tls }}
                  items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }]
              {{- end }}
        - { name: tmp, emptyDir: { medium: Memory } }
---
{{ include "pgraft.disruptionBudget" (list . "-router" "router") }}
{{- end }}
