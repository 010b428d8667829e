# docs/start/kubernetes.md explains these values. helm upgrade applies all of them to a running cluster, except storage.

image:
  repository: pgraft
  tag: "17"
  pullPolicy: IfNotPresent
imagePullSecrets: []

# A major version of PostgreSQL to upgrade to, such as 18. The image must have both; a new image alone upgrades nothing.
upgradeTo: ""

# The number of PostgreSQL servers: 1, or 3 to 9.
replicas: 3

# PostgreSQL's parameters follow limits.memory. Kubernetes reserves as much, unless you set requests.memory.
resources:
  requests: { cpu: 500m }
  limits: { memory: 1Gi }

# A later change needs the steps of "Grow the volumes" in the guide.
storage:
  size: 10Gi
  storageClass: ""
  # With a size, WAL gets a volume of its own.
  wal:
    size: ""
    storageClass: ""

# Each user gets a Secret RELEASE-USER, with a password and connection strings for its database.
# Further keys: createdb, superuser, and passwordSecret, a Secret of your own with the key "password".
users:
  app: { database: app }
# Further key: extensions, a list.
databases:
  app: { owner: app }
# PostgreSQL's parameters and pgraft's shared settings, as for pgraft ctl config set.
parameters: {}
# Who may log in. The first rule that matches decides.
hba:
  - hostssl all all all scram-sha-256

backup:
  # s3://BUCKET/PREFIX, rclone:REMOTE:PATH, or /backups together with claimName.
  repository: ""
  # Further keys of [backup], such as keep_for, s3_region and s3_endpoint.
  settings: {}
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID. Without one, the pods use their workload identity.
  credentialsSecret: ""
  # A claim that all pods can write, mounted at /backups.
  claimName: ""

restore:
  # Empty volumes get the state that backup.repository had at this time, or "latest".
  to: ""
  # Further options of pgraft restore, such as --archive=ID if the repository has several archives.
  options: []

serviceAccount:
  # Your cloud's annotation for workload identity goes here.
  annotations: {}

tls:
  # A Secret with tls.crt and tls.key for the routers to show to clients, such as one of cert-manager.
  secretName: ""

# A Secret of your own in place of RELEASE-cluster. Tools that only run helm template, such as Argo CD, need it.
existingSecret: ""

# Routers without a database. Sessions through them outlive the database's pods. With 0, clients use the pods' own.
router:
  replicas: 2
  # Its own, so that a new image for the database leaves the routers running.
  image:
    repository: pgraft
    tag: "17"
  # How long a router that is replaced lets its sessions go on.
  drainSeconds: 300
  resources:
    requests: { cpu: 100m, memory: 128Mi }

# A pool in front of the routers, as the Service RELEASE-pool. It runs from the routers' image.
pgbouncer:
  enabled: false
  replicas: 2
  # Keys of [pgbouncer].
  settings:
    pool_mode: transaction
    max_client_conn: 1000
  resources:
    requests: { cpu: 100m, memory: 64Mi }

service:
  type: ClusterIP
  annotations: {}

# Needs the Prometheus Operator. The alert rules cover all clusters, so enable them in one release.
monitoring:
  podMonitor: false
  rules: false
  labels: {}

networkPolicy:
  enabled: true
  # Who may reach the routers, the pool and the API, as "from" of a NetworkPolicy. Empty admits all.
  clients: []

# With "require", a server stays pending rather than share a machine, or give one zone half of the servers.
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

# For all pods: servers, routers, the pool and jobs. Only the servers get affinity.podAntiAffinity.
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# For the database's pods.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
