# A cluster of three. docs/docker.md explains it.
# Other services connect to db:7432, and programs on this machine to localhost:5432. The page is at localhost:8008.
x-node: &node
  image: ${PGRAFT_IMAGE:-pgraft:17}
  pull_policy: never
  environment:
    POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?put a line POSTGRES_PASSWORD=... into the file .env}
    PGRAFT_SECRET: ${PGRAFT_SECRET:?put a line PGRAFT_SECRET=... with 32 random characters into the file .env}
    PGRAFT_NODES: pg1,pg2,pg3
    PGRAFT_RAFT_TLS_NAMES: db
    PGRAFT_API_PAGE_URL: http://localhost:${PAGE_PORT:-8008}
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
    volumes: ["pg1:/var/lib/postgresql"]
  pg2:
    <<: *node
    hostname: pg2
    volumes: ["pg2:/var/lib/postgresql"]
  pg3:
    <<: *node
    hostname: pg3
    volumes: ["pg3:/var/lib/postgresql"]

  # A port of this machine can lead to only one container. This one passes connections on to any node that runs.
  # It ends the page's TLS, since a browser would warn of each node's certificate; so publish that port on loopback only.
  port:
    image: ${PGRAFT_IMAGE:-pgraft:17}
    pull_policy: never
    command:
      - bash
      - -c
      - |
          socat TCP-LISTEN:8008,fork,reuseaddr,nodelay OPENSSL:db:8008,pf=ip4,verify=0,nodelay,connect-timeout=1 &
          exec socat TCP-LISTEN:5432,fork,reuseaddr,nodelay,backlog=1024 TCP4:db:7432,nodelay,keepalive,connect-timeout=0.2
    ports: ["127.0.0.1:${POSTGRES_PORT:-5432}:5432", "127.0.0.1:${PAGE_PORT:-8008}:8008"]
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1]
      interval: 5s
    read_only: true
    cap_drop: [ALL]
    restart: unless-stopped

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
