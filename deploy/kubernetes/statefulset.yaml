# A cluster of three, without an operator. docs/kubernetes.md explains it.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: pgraft }
spec:
  replicas: 3
  serviceName: pgraft
  podManagementPolicy: Parallel # The founders wait for each other.
  minReadySeconds: 10
  selector: { matchLabels: { app: pgraft } }
  template:
    metadata: { labels: { app: pgraft } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # They would add variables named PGRAFT_….
      terminationGracePeriodSeconds: 150
      securityContext:
        runAsNonRoot: true
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app: pgraft } }
      containers:
        - name: pgraft
          image: pgraft:17
          env:
            - name: PGRAFT_NODES
              value: pgraft-0.pgraft,pgraft-1.pgraft,pgraft-2.pgraft
            - name: PGRAFT_RAFT_TLS_NAMES
              value: pgraft-rw,pgraft-ro
            # PostgreSQL is sized to this. Keep it equal to the memory that the pod requests.
            - name: PGRAFT_POSTGRESQL_MEMORY
              value: 1GB
          envFrom: [{ secretRef: { name: pgraft } }]
          resources: { requests: { cpu: 500m, memory: 1Gi } }
          livenessProbe:
            httpGet: { path: /livez, port: 8008, scheme: HTTPS }
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: 8008, scheme: HTTPS }
            periodSeconds: 2
          lifecycle: { preStop: { exec: { command: [pgraft-pre-stop] } } }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/postgresql }
            - { name: tmp, mountPath: /tmp }
            - { name: run, mountPath: /run/postgresql }
            - { name: shm, mountPath: /dev/shm }
      volumes:
        - { name: tmp, emptyDir: { medium: Memory } }
        - { name: run, emptyDir: { medium: Memory } }
        - { name: shm, emptyDir: { medium: Memory } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
