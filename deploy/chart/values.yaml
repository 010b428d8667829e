# docs/start/kubernetes.md explains these values. helm upgrade applies all of them to a running cluster, except storage.

image:
  repository: pgraft
  tag: "17"
  pullPolicy: IfNotPresent
imagePullSecrets: []

# PostgreSQL major version to upgrade to, such as 18. The image must contain both the old and the new version.
# Changing the image alone does not start a major upgrade.
upgradeTo: ""
# Roles whose functions and domain constraints that upgrade may run as a superuser, such as [app]. It is refused if
# another role owns any.
upgradeTrustedOwners: []

# Number of database nodes: 1, or 3 to 9.
replicas: 3

# PostgreSQL is tuned to limits.memory. requests.memory defaults to the same value.
resources:
  requests: { cpu: 500m }
  limits: { memory: 1Gi }

# To change these values after installation, see "Grow the volumes" in docs/start/kubernetes.md.
storage:
  size: 10Gi
  storageClass: ""
  # Set a size to store WAL on a separate volume.
  wal:
    size: ""
    storageClass: ""

# Each user gets a Secret RELEASE-USER, with a password and connection strings for its database.
# Optional keys: createdb, superuser, and passwordSecret (an existing Secret with the key "password").
users:
  app: { database: app }
# Optional key: extensions (a list of names).
databases:
  app: { owner: app }
# PostgreSQL parameters and cluster-wide pgraft settings, as accepted by pgraft ctl config set.
parameters: {}
# Client authentication rules in pg_hba.conf format. The first matching rule applies.
hba:
  - hostssl all all all scram-sha-256

backup:
  # s3://BUCKET/PREFIX, rclone:REMOTE:PATH, or /backups together with claimName.
  repository: ""
  # Additional [backup] settings, such as keep_for, s3_region and s3_endpoint.
  settings: {}
  # Secret with environment variables such as AWS_ACCESS_KEY_ID. If empty, the pods use workload identity.
  credentialsSecret: ""
  # PersistentVolumeClaim that is writable by all pods, mounted at /backups.
  claimName: ""

restore:
  # Point-in-time recovery target: a timestamp or "latest". Restores from backup.repository if the volumes are empty.
  to: ""
  # Additional options for pgraft restore, such as --archive=ID if the repository has several archives.
  options: []

serviceAccount:
  # Add your cloud provider's workload identity annotation here.
  annotations: {}

tls:
  # Secret with the tls.crt and tls.key that the routers use for client connections, for example from cert-manager.
  secretName: ""

# Existing Secret to use instead of RELEASE-cluster. Required for tools that only run helm template, such as Argo CD.
existingSecret: ""

# Standalone routers, which keep client sessions open while database pods are replaced.
# With 0 replicas, clients connect to the routers in the database pods.
router:
  replicas: 2
  # Set separately, so that updating the database image does not restart the routers.
  image:
    repository: pgraft
    tag: "17"
  # Seconds that a terminating router waits for its sessions to finish.
  drainSeconds: 300
  resources:
    requests: { cpu: 100m, memory: 128Mi }

# Connection pooler in front of the routers, exposed as the Service RELEASE-pool. Uses router.image.
pgbouncer:
  enabled: false
  replicas: 2
  # Settings for the [pgbouncer] section of pgbouncer.ini.
  settings:
    pool_mode: transaction
    max_client_conn: 1000
  resources:
    requests: { cpu: 100m, memory: 64Mi }

service:
  type: ClusterIP
  annotations: {}

# Requires the Prometheus Operator. The alert rules cover all clusters, so enable them in only one release.
monitoring:
  podMonitor: false
  rules: false
  labels: {}

networkPolicy:
  enabled: true
  # Clients allowed to reach the routers, PgBouncer and the API, as a NetworkPolicy "from" list. Empty allows all.
  clients: []

# With "require", a database pod stays Pending if it would share a host with another database pod (machines),
# or if one zone would contain at least half of the database pods (zones).
spread:
  machines: require
  zones: prefer

# On OpenShift, set fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

clusterDomain: cluster.local

# Applied to database, router, PgBouncer and job pods. affinity.podAntiAffinity applies only to database pods.
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# Applied to database pods only.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
