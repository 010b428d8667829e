import { commandWord, formatHostPort, type HostPort } from "../../base/mod.ts";
import type { Place } from "../../pg/cluster/mod.ts";

export const DSN_FORMATS = ["libpq", "url", "jdbc", "env"] as const;
/** How long a client waits for one router before it tries the next. */
const CONNECT_TIMEOUT_S = 5;
const KEEP_ALIVE_S = 1;
const MIN_SILENCE_S = 4;
/** The largest count that Linux accepts. There, `tcp_user_timeout` takes precedence over it. */
const MAX_KEEP_ALIVES = 127;
/** Node.js sends ten keepalive probes, one a second, after the idle time. */
const NODE_PROBES_S = 10;
/** Its `socketTimeout` is left out, because that also ends a statement that only takes long. */
const JDBC_TIMEOUTS = { connectTimeout: CONNECT_TIMEOUT_S, tcpKeepAlive: "true" };

export interface ConnectionFacts {
  readonly routers: readonly HostPort[];
  readonly user: string | null;
  readonly database: string | null;
  /** Null without TLS. */
  readonly caFile: string | null;
  readonly failoverTimeoutMs: number;
}

type Pairs = Readonly<Record<string, string | number | null>>;

function joinPairs(pairs: Pairs, separator: string, quote: (value: string) => string): string {
  return Object.entries(pairs).flatMap(([key, value]) => value === null ? [] : `${key}=${quote(String(value))}`)
    .join(separator);
}

/** Takes the sites in turn, and the zones within each, so that a client does not wait for all routers of a lost place. */
export function alternatePlaces<T extends Place>(nodes: readonly T[]): T[] {
  const sites = [...Map.groupBy(nodes, ({ site }) => site).values()];
  return interleave(sites.map((own) => interleave([...Map.groupBy(own, ({ zone }) => zone).values()])));
}

function interleave<T>(lists: readonly (readonly T[])[]): T[] {
  return lists.flatMap((list) => list.map((item, turn) => ({ item, turn })))
    .sort((a, b) => a.turn - b.turn).map(({ item }) => item);
}

export function formatConnection(
  format: typeof DSN_FORMATS[number],
  { routers, user, database, caFile, failoverTimeoutMs }: ConnectionFacts,
): string {
  // A client must outlast every outage that the cluster rides out. Its last keepalive may precede the outage.
  const silenceSeconds = Math.max(MIN_SILENCE_S, Math.ceil(failoverTimeoutMs / 1000) + KEEP_ALIVE_S);
  const libpqTimeouts = {
    connect_timeout: CONNECT_TIMEOUT_S,
    keepalives_idle: KEEP_ALIVE_S,
    keepalives_interval: KEEP_ALIVE_S,
    keepalives_count: Math.min(MAX_KEEP_ALIVES, silenceSeconds / KEEP_ALIVE_S - 1),
    tcp_user_timeout: 1000 * silenceSeconds,
  };
  const host = routers.map((one) => one.host).join();
  const port = routers.map((one) => one.port).join();
  const tls = { sslmode: caFile && "verify-full", sslrootcert: caFile };
  const place = `${routers.map(formatHostPort).join()}/${encodeURIComponent(database ?? "")}`;
  const query = (pairs: Pairs): string =>
    joinPairs(pairs, "&", (one) => encodeURIComponent(one).replaceAll("%2F", "/"));
  const url = (pairs: Pairs): string =>
    `postgresql://${user ? `${encodeURIComponent(user)}@` : ""}${place}?${query(pairs)}`;
  switch (format) {
    case "libpq":
      return joinPairs(
        { host, port, user, dbname: database, ...tls, ...libpqTimeouts },
        " ",
        (one) => /[\s'\\]/.test(one) ? `'${one.replaceAll(/['\\]/g, "\\$&")}'` : one,
      );
    case "url":
      return url({ ...tls, ...libpqTimeouts });
    case "jdbc":
      return `jdbc:postgresql://${place}?${query({ user, ...tls, ...JDBC_TIMEOUTS })}`;
    case "env":
      return joinPairs(
        {
          // Without libpq's own options, which other drivers would send to the server as parameters.
          DATABASE_URL: url({ sslmode: tls.sslmode, connect_timeout: CONNECT_TIMEOUT_S }),
          PGHOST: host,
          PGPORT: port,
          PGUSER: user,
          PGDATABASE: database,
          PGSSLMODE: tls.sslmode,
          PGSSLROOTCERT: caFile,
          PGCONNECT_TIMEOUT: CONNECT_TIMEOUT_S,
          // For the package postgres. libpq has no variables for its keep-alive options.
          PGKEEP_ALIVE: Math.max(KEEP_ALIVE_S, silenceSeconds - NODE_PROBES_S),
        },
        "\n",
        commandWord,
      );
  }
}
