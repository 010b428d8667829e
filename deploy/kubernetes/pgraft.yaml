# "deno task docs manifest" writes this file from deploy/chart. See docs/start/kubernetes.md.
---
# Only the pods of this release can connect directly to the Raft and PostgreSQL ports.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: db
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node }
spec:
  podSelector: {"matchLabels":{"app.kubernetes.io/instance":"db","app.kubernetes.io/name":"pgraft"}}
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: {"matchLabels":{"app.kubernetes.io/instance":"db","app.kubernetes.io/name":"pgraft"}} }]
    - ports: [{ port: 6432 }, { port: 7432 }, { port: 7433 }, { port: 8008 }, { port: 8009 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: db
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node }
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: db-router
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router }
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router } }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: db
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node }
  annotations: {}
---
# Provides a DNS name for each pod, even before the pod is ready.
apiVersion: v1
kind: Service
metadata:
  name: db-nodes
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node }
  ports: [{ name: api, port: 8008 }]
---
# Lists the ready pods of this revision, so the job can detect a completed rollout without Kubernetes API permissions.
apiVersion: v1
kind: Service
metadata:
  name: db-at-004e5303
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node }
spec:
  clusterIP: None
  selector: {"app.kubernetes.io/component":"node","app.kubernetes.io/instance":"db","app.kubernetes.io/name":"pgraft","pgraft/revision":"004e5303"}
  ports: [{ name: api, port: 8008 }]
---
# Every router tracks the current primary, so no labels change during a failover.
apiVersion: v1
kind: Service
metadata:
  name: db-ro
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router }
  annotations: {}
spec:
  type: ClusterIP
  selector: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router }
  ports: [{ name: postgresql, port: 5432, targetPort: 7433 }]
---
# Every router tracks the current primary, so no labels change during a failover.
apiVersion: v1
kind: Service
metadata:
  name: db-rw
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router }
  annotations: {}
spec:
  type: ClusterIP
  selector: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router }
  ports: [{ name: postgresql, port: 5432, targetPort: 7432 }]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: db-router
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router }
spec:
  replicas: 2
  strategy: { rollingUpdate: { maxUnavailable: 0, maxSurge: 100% } } # A client that reconnects is not drained twice.
  selector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router } }
  template:
    metadata:
      labels: {"app.kubernetes.io/component":"router","app.kubernetes.io/instance":"db","app.kubernetes.io/name":"pgraft"}
      annotations: {}
    spec:
      terminationGracePeriodSeconds: 315
      automountServiceAccountToken: false
      enableServiceLinks: false # Service links would add environment variables named PGRAFT_….
      securityContext: {"fsGroup":999,"fsGroupChangePolicy":"OnRootMismatch","runAsNonRoot":true,"seccompProfile":{"type":"RuntimeDefault"}}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router } }
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: router } }
      containers:
        - name: router
          image: "pgraft:17"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources: {"requests":{"cpu":"100m","memory":"128Mi"}}
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
          args:
            - pgraft
            - router
            - --api=https://db-0.db-nodes.$(NAMESPACE).svc.cluster.local:8008,https://db-1.db-nodes.$(NAMESPACE).svc.cluster.local:8008,https://db-2.db-nodes.$(NAMESPACE).svc.cluster.local:8008
            - --token-file=/run/secrets/pgraft/route-token
            - --ca-file=/run/secrets/pgraft/ca.crt
            - --read-write=0.0.0.0:7432
            - --read-only=0.0.0.0:7433
            - --health=0.0.0.0:8009
            - --drain-timeout=300s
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
              - secret:
                  name: db-cluster
                  items:
                    - { key: route-token, path: route-token }
                    - { key: ca.crt, path: ca.crt }
        - { name: tmp, emptyDir: { medium: Memory } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node }
spec:
  replicas: 3
  serviceName: db-nodes
  podManagementPolicy: Parallel # The initial nodes wait for each other.
  minReadySeconds: 5
  selector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node } }
  template:
    metadata:
      labels: {"app.kubernetes.io/component":"node","app.kubernetes.io/instance":"db","app.kubernetes.io/name":"pgraft","pgraft/revision":"004e5303"}
      annotations: {}
    spec:
      serviceAccountName: db
      terminationGracePeriodSeconds: 150
      automountServiceAccountToken: false
      enableServiceLinks: false # Service links would add environment variables named PGRAFT_….
      securityContext: {"fsGroup":999,"fsGroupChangePolicy":"OnRootMismatch","runAsNonRoot":true,"seccompProfile":{"type":"RuntimeDefault"}}
      topologySpreadConstraints:
        - maxSkew: 1
          minDomains: 10
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeAffinityPolicy: Ignore
          labelSelector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node } }
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node } }
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: node } }
      containers:
        - name: pgraft
          image: "pgraft:17"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources: {"limits":{"memory":"1Gi"},"requests":{"cpu":"500m"}}
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: PGRAFT_CLUSTER_NAME, value: db }
            - { name: PGRAFT_NODES, value: "db-0.db-nodes.$(NAMESPACE).svc.cluster.local,db-1.db-nodes.$(NAMESPACE).svc.cluster.local,db-2.db-nodes.$(NAMESPACE).svc.cluster.local" }
            - { name: PGRAFT_REJOIN, value: "true" }
            - { name: PGRAFT_SECRET_FILE, value: /run/secrets/pgraft/secret }
            - { name: POSTGRES_PASSWORD_FILE, value: /run/secrets/pgraft/superuser-password }
            - { name: PGRAFT_API_TOKEN_FILE, value: /run/secrets/pgraft/admin-token }
            - { name: PGRAFT_API_ROUTE_TOKEN_FILE, value: /run/secrets/pgraft/route-token }
            - { name: PGRAFT_BACKUP_KEY_FILE, value: /run/secrets/pgraft/backup-key }
            - { name: PGRAFT_RAFT_TLS_CA, value: /run/secrets/pgraft/ca.crt }
            - { name: PGRAFT_RAFT_TLS_CA_KEY, value: /run/secrets/pgraft/ca.key }
            - { name: PGRAFT_RAFT_TLS_NAMES, value: "db-rw,db-rw.$(NAMESPACE),db-rw.$(NAMESPACE).svc,db-rw.$(NAMESPACE).svc.cluster.local,db-ro,db-ro.$(NAMESPACE),db-ro.$(NAMESPACE).svc,db-ro.$(NAMESPACE).svc.cluster.local,db-pool,db-pool.$(NAMESPACE),db-pool.$(NAMESPACE).svc,db-pool.$(NAMESPACE).svc.cluster.local" }
            - { name: PGRAFT_API_UI_URL, value: "https://localhost:8008" } # Through kubectl port-forward.
            - { name: PGRAFT_POSTGRESQL_NODES_PER_MACHINE, value: "1" }
            - name: PGRAFT_NODE_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: PGRAFT_POSTGRESQL_MEMORY
              valueFrom: { resourceFieldRef: { resource: limits.memory } }
          ports: [{ name: api, containerPort: 8008 }]
          # A restore can take a long time, and the node does not respond until it completes.
          startupProbe:
            httpGet: { path: /livez, port: api, scheme: HTTPS }
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
          # Failover handles a hung node within seconds. This probe is lenient, so that a CPU-starved pod is not restarted.
          livenessProbe:
            httpGet: { path: /livez, port: api, scheme: HTTPS }
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet: { path: /readyz, port: api, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle: { preStop: { exec: { command: [pgraft-pre-stop] } } }
          volumeMounts:
            - { name: data, mountPath: /var/lib/postgresql }
            - { name: secrets, mountPath: /run/secrets/pgraft, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            - { name: run, mountPath: /run/postgresql }
            - { name: shm, mountPath: /dev/shm }
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - secret:
                  name: db-cluster
                  items:
                    - { key: secret, path: secret }
                    - { key: superuser-password, path: superuser-password }
                    - { key: admin-token, path: admin-token }
                    - { key: route-token, path: route-token }
                    - { key: backup-key, path: backup-key }
                    - { key: ca.crt, path: ca.crt }
                    - { key: ca.key, path: ca.key }
        - { name: tmp, emptyDir: { medium: Memory } }
        - { name: run, emptyDir: { medium: Memory } }
        - { name: shm, emptyDir: { medium: Memory } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: db-shrink
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: job }
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # A rejected change is not retried. An evicted pod is restarted.
  backoffLimit: 0
  podFailurePolicy:
    rules: [{ action: Ignore, onPodConditions: [{ type: DisruptionTarget, status: "True" }] }]
  activeDeadlineSeconds: 86400
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: {"app.kubernetes.io/component":"job","app.kubernetes.io/instance":"db","app.kubernetes.io/name":"pgraft"}
      annotations: {}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      enableServiceLinks: false # Service links would add environment variables named PGRAFT_….
      securityContext: {"fsGroup":999,"fsGroupChangePolicy":"OnRootMismatch","runAsNonRoot":true,"seccompProfile":{"type":"RuntimeDefault"}}
      containers:
        - name: apply
          image: "pgraft:17"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources: { requests: { cpu: 50m, memory: 128Mi } }
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: USER, value: chart }
            - { name: PGRAFT_API, value: "https://db-0.db-nodes.$(NAMESPACE).svc.cluster.local:8008,https://db-1.db-nodes.$(NAMESPACE).svc.cluster.local:8008,https://db-2.db-nodes.$(NAMESPACE).svc.cluster.local:8008" }
            - { name: PGRAFT_TOKEN_FILE, value: /run/secrets/pgraft/admin-token }
            - { name: PGRAFT_CA_FILE, value: /run/secrets/pgraft/ca.crt }
            - name: WANTED
              value: |
                nodes:
                - db-0
                - db-1
                - db-2
          args:
            - bash
            - -ec
            - |
              getent hosts db-3.db-nodes || exit 0
              if members=`pgraft ctl node list --json`; then
                [[ $members == *\"db-[3-9]\"* ]] || exit 0
              fi
              printenv WANTED | pgraft ctl config apply - --yes --timeout 24h
          volumeMounts: [{ name: secrets, mountPath: /run/secrets/pgraft, readOnly: true }]
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - secret:
                  name: db-cluster
                  items:
                    - { key: admin-token, path: admin-token }
                    - { key: superuser-password, path: superuser-password }
                    - { key: ca.crt, path: ca.crt }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: db-apply
  labels: { app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: "db", app.kubernetes.io/component: job }
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # A rejected change is not retried. An evicted pod is restarted.
  backoffLimit: 0
  podFailurePolicy:
    rules: [{ action: Ignore, onPodConditions: [{ type: DisruptionTarget, status: "True" }] }]
  activeDeadlineSeconds: 86400
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: {"app.kubernetes.io/component":"job","app.kubernetes.io/instance":"db","app.kubernetes.io/name":"pgraft"}
      annotations: {}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      enableServiceLinks: false # Service links would add environment variables named PGRAFT_….
      securityContext: {"fsGroup":999,"fsGroupChangePolicy":"OnRootMismatch","runAsNonRoot":true,"seccompProfile":{"type":"RuntimeDefault"}}
      containers:
        - name: apply
          image: "pgraft:17"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources: { requests: { cpu: 50m, memory: 128Mi } }
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: USER, value: chart }
            - { name: PGRAFT_API, value: "https://db-0.db-nodes.$(NAMESPACE).svc.cluster.local:8008,https://db-1.db-nodes.$(NAMESPACE).svc.cluster.local:8008,https://db-2.db-nodes.$(NAMESPACE).svc.cluster.local:8008" }
            - { name: PGRAFT_TOKEN_FILE, value: /run/secrets/pgraft/admin-token }
            - { name: PGRAFT_CA_FILE, value: /run/secrets/pgraft/ca.crt }
            - name: WANTED
              value: |
                databases:
                  app:
                    owner: app
                hba:
                - hostssl all all all scram-sha-256
                nodes:
                - db-0
                - db-1
                - db-2
                parameters: {}
                tune: true
                users:
                  app:
                    password_file: /run/secrets/pgraft/passwords/app
                  postgres:
                    createdb: true
                    password_file: /run/secrets/pgraft/superuser-password
                    superuser: true
          args:
            - bash
            - -ec
            - |
              echo "Waiting until all 3 pods are up to date and ready"
              until [ "`getent ahostsv4 db-at-004e5303 | grep -c STREAM`" -ge 3 ]; do sleep 1; done
              printenv WANTED | pgraft ctl config apply - --yes --timeout 24h
          volumeMounts: [{ name: secrets, mountPath: /run/secrets/pgraft, readOnly: true }]
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - secret:
                  name: db-cluster
                  items:
                    - { key: admin-token, path: admin-token }
                    - { key: superuser-password, path: superuser-password }
                    - { key: ca.crt, path: ca.crt }
              - secret:
                  name: db-app
                  items: [{ key: password, path: passwords/app }]
