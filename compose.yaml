# A three-node cluster. See docs/start/docker.md.
# Other services connect to db:7432 or router:7432, and clients on the host to localhost:5432.
# For a link to the web UI, run: docker compose exec pg1 pgraft ctl ui
x-node: &node
  image: ${PGRAFT_IMAGE:-pgraft:17}
  pull_policy: never
  environment: &environment
    POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD in the .env file}
    PGRAFT_SECRET: ${PGRAFT_SECRET:?set PGRAFT_SECRET to 32 random characters in the .env file}
    PGRAFT_NODES: pg1,pg2,pg3
    PGRAFT_RAFT_TLS_NAMES: db
    PGRAFT_API_UI_URL: http://localhost:${UI_PORT:-8008}
    PGRAFT_API_ROUTE_TOKEN_FILE: /tmp/pgraft/route_token
    # Applied cluster-wide at bootstrap. Change it later with pgraft ctl backup setup.
    PGRAFT_BACKUP_REPOSITORY: ${PGRAFT_BACKUP_REPOSITORY-/var/backups/pgraft}
    PGRAFT_RESTORE_TO: ${PGRAFT_RESTORE_TO:-}
    PGRAFT_RESTORE_OPTIONS: ${PGRAFT_RESTORE_OPTIONS:-}
  networks:
    default:
      aliases: [db]
  read_only: true
  tmpfs: [/tmp, /run/postgresql]
  cap_drop: [ALL]
  shm_size: 256mb
  stop_grace_period: 90s
  restart: unless-stopped

services:
  pg1:
    <<: *node
    build: .
    hostname: pg1
    environment:
      <<: *environment
      PGRAFT_API_SOCKET: /run/pgraft/api.sock
    volumes: ["pg1:/var/lib/postgresql", "backups:/var/backups/pgraft", "socket:/run/pgraft"]
  pg2:
    <<: *node
    hostname: pg2
    volumes: ["pg2:/var/lib/postgresql", "backups:/var/backups/pgraft"]
  pg3:
    <<: *node
    hostname: pg3
    volumes: ["pg3:/var/lib/postgresql", "backups:/var/backups/pgraft"]

  # A standalone router, which keeps client sessions open during a rolling update of the nodes.
  # socat forwards the web UI to any running node. It serves plain HTTP to avoid browser warnings about the nodes'
  # certificates, so publish that port on loopback only.
  router:
    image: ${PGRAFT_IMAGE:-pgraft:17}
    pull_policy: never
    hostname: router
    depends_on: { router-files: { condition: service_completed_successfully } }
    environment:
      PGRAFT_ROUTER_API: https://pg1:8008,https://pg2:8008,https://pg3:8008
      PGRAFT_ROUTER_TOKEN_FILE: /run/pgraft/route_token
      PGRAFT_ROUTER_CA_FILE: /run/pgraft/ca.crt
      PGRAFT_ROUTER_TLS_CERT: /run/pgraft/router.crt
      PGRAFT_ROUTER_TLS_KEY: /run/pgraft/router.key
      PGRAFT_ROUTER_READ_WRITE: 0.0.0.0:7432
      PGRAFT_ROUTER_READ_ONLY: 0.0.0.0:7433
    command:
      - bash
      - -ec
      - |
          socat TCP-LISTEN:8008,fork,reuseaddr,nodelay OPENSSL:db:8008,pf=ip4,verify=0,nodelay,connect-timeout=1 &
          exec pgraft router
    ports: ["127.0.0.1:${POSTGRES_PORT:-5432}:7432", "127.0.0.1:${UI_PORT:-8008}:8008"]
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1, --port=7432]
      interval: 5s
    volumes: ["router:/run/pgraft:ro"]
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    restart: unless-stopped

  # Creates the router's token and certificate, then exits. This keeps the cluster secret, which authenticates nodes and
  # signs web UI links, out of the client-facing router container.
  router-files:
    image: ${PGRAFT_IMAGE:-pgraft:17}
    pull_policy: never
    hostname: router
    network_mode: none
    environment:
      PGRAFT_SECRET: ${PGRAFT_SECRET:-}
    command: [pgraft, prepare-router, /run/pgraft]
    volumes: ["router:/run/pgraft"]
    healthcheck: { disable: true }
    read_only: true
    cap_drop: [ALL]

  # Upgrades PostgreSQL through pg1's API socket, then exits. Enable it in .env, for example with PGRAFT_UPGRADE_TO=18.
  upgrade:
    image: ${PGRAFT_IMAGE:-pgraft:17}
    pull_policy: never
    deploy:
      replicas: 0${PGRAFT_UPGRADE_TO:+1}
    environment:
      USER: compose
      PGRAFT_API: /run/pgraft/api.sock
      PGRAFT_API_SOCKET: /run/pgraft/api.sock
    command:
      - bash
      - -ec
      - |
          timeout 600 sh -c 'until pgraft-check /readyz; do sleep 1; done'
          echo "upgrade_to: ${PGRAFT_UPGRADE_TO:-}" | pgraft ctl config apply - --yes --timeout 1h
    volumes: ["socket:/run/pgraft"]
    healthcheck: { disable: true }
    read_only: true
    cap_drop: [ALL]

  prometheus:
    profiles: [monitoring]
    image: prom/prometheus:v3.5.0
    volumes: ["./deploy/prometheus:/etc/prometheus:ro"]
    ports: ["127.0.0.1:9090:9090"]
  grafana:
    profiles: [monitoring]
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/etc/grafana/dashboards:ro
    ports: ["127.0.0.1:3000:3000"]

volumes:
  pg1:
  pg2:
  pg3:
  backups:
  router:
  socket:
