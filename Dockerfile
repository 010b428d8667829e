# PostgreSQL with pgraft. docs/start/docker.md explains how to build and run it.

# The base image must be Debian.
ARG BASE=debian:13-slim

FROM ${BASE} AS deno
ENV NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt DENO_TLS_CA_STORE=system
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates npm
RUN npm install --global deno@2.9.11

FROM deno AS program
WORKDIR /src
# The libraries and the bundler are fetched first, so that a change of the source does not fetch them again.
COPY deno.json deno.lock ./
COPY deploy/std_stand_ins deploy/std_stand_ins
RUN deno install && touch /tmp/empty.js && deno bundle /tmp/empty.js
# "bundle" runs on the official Deno, and is what the tests run. "binary" is the same bundle, compiled.
ARG PROGRAM=bundle
RUN mkdir /runtime && case $PROGRAM in \
    bundle) install "$(deno eval 'console.log(Deno.execPath())')" /runtime/deno ;; \
    binary) ;; \
    *) echo "Invalid PROGRAM $PROGRAM: expected bundle or binary" >&2 && exit 2 ;; \
  esac
COPY . .
RUN deno task package "$PROGRAM" && if [ -d dist/bundle ]; then mv dist/bundle /out; else mv dist /out; fi
RUN deno task package notice /out && install -m 644 LICENSE /out

FROM ${BASE} AS postgresql
ARG PG_MAJOR=17
# The UID, locale and directories match the official postgres image, so its volumes are compatible.
RUN groupadd --system --gid 999 postgres \
  && useradd --system --uid 999 --gid postgres --home-dir /var/lib/postgresql --shell /bin/bash postgres
# libnss-unknown gives any uid a name, which PostgreSQL needs. tini reaps children. socat runs the health check.
# rclone supports backup repositories other than directories and S3.
# Versions that Debian does not ship are installed from the PostgreSQL project's repository.
RUN export DEBIAN_FRONTEND=noninteractive && apt-get update \
  && apt-get install -y --no-install-recommends \
    ca-certificates libnss-unknown locales postgresql-common rclone socat tini xz-utils zstd \
  && echo 'create_main_cluster = false' >>/etc/postgresql-common/createcluster.conf \
  && echo 'en_US.UTF-8 UTF-8' >>/etc/locale.gen && locale-gen \
  && { apt-cache show "postgresql-$PG_MAJOR" | grep -q ^Version || /usr/share/postgresql-common/pgdg/apt.*.sh -y; } \
  && apt-get install -y --no-install-recommends "postgresql-$PG_MAJOR" \
  && apt-get clean && rm -rf /var/lib/apt/lists/* /etc/ssl/private/* \
  && install -d -o postgres -g postgres -m 1777 /var/lib/postgresql /var/lib/postgresql/data /run/postgresql \
  && mkdir /docker-entrypoint-initdb.d
ENV PG_MAJOR=$PG_MAJOR PATH=/usr/lib/postgresql/$PG_MAJOR/bin:$PATH LANG=en_US.utf8
# A second major version, for an upgrade.
ARG PG_NEXT_MAJOR=
# Additional Debian packages, such as "postgresql-17-pgvector". PgBouncer is included for the Helm chart.
ARG PACKAGES=
RUN export DEBIAN_FRONTEND=noninteractive next=${PG_NEXT_MAJOR:+postgresql-$PG_NEXT_MAJOR} && apt-get update \
  && { [ -z "$next" ] || apt-cache show "$next" | grep -q ^Version || /usr/share/postgresql-common/pgdg/apt.*.sh -y; } \
  && apt-get install -y --no-install-recommends pgbouncer $next $PACKAGES \
  && apt-get clean && rm -rf /var/lib/apt/lists/*
ENV PG_NEXT_MAJOR=$PG_NEXT_MAJOR

FROM postgresql
ENV PGRAFT_CONFIG=/tmp/pgraft/pgraft.conf PGRAFT_API_SOCKET=/tmp/pgraft.sock DENO_DIR=/dev/null/deno
# The container engine may drop a DNS query when a container dies. The default timeout would delay failover by 5 s.
ENV RES_OPTIONS="timeout:1 attempts:5"
# No VOLUME is declared: pgraft refuses to start unless you mount a volume explicitly.
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["pgraft-check", "/readyz"]
# PostgreSQL, read-write router port, read-only router port, HTTP API.
EXPOSE 5432 7432 7433 8008
ENTRYPOINT ["tini", "--", "pgraft-entrypoint"]
CMD ["postgres"]
COPY --from=program /runtime /usr/lib/pgraft
COPY --from=program /out /usr/lib/pgraft
COPY deploy/docker /usr/local/bin
RUN ln -s /usr/lib/pgraft/pgraft /usr/local/bin && touch /var/lib/postgresql/.pgraft-image \
  && install -d -o postgres -g postgres -m 1777 /var/backups/pgraft /run/pgraft \
  && for major in $PG_MAJOR $PG_NEXT_MAJOR; do pgraft ctl sql functions files "/usr/share/postgresql/$major/extension" || exit; done
USER 999:999
