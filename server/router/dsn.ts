/**
 * Formats connection strings for applications. Each lists all routers, with timeouts that make a driver give up on an
 * unreachable one, but not during an outage that the cluster rides out.
 *
 * @module
 */
import { formatHostPort, type HostPort, quoteShellWord } from "../../base/mod.ts";
import type { Locality } from "../../pg/cluster/mod.ts";

export const DSN_FORMATS = ["libpq", "url", "jdbc", "env"] as const;
/** How long a client waits for one router before it tries the next. */
const CONNECT_TIMEOUT_S = 5;
const KEEP_ALIVE_S = 1;
const MIN_TCP_TIMEOUT_S = 4;
/** The largest count that Linux accepts. There, `tcp_user_timeout` takes precedence over it. */
const MAX_KEEP_ALIVES = 127;
/** Node.js sends ten keepalive probes, one a second, after the idle time. */
const NODE_PROBES_S = 10;
/** JDBC's `socketTimeout` is left out, because it also aborts a statement that is merely slow. */
const JDBC_TIMEOUTS = { connectTimeout: CONNECT_TIMEOUT_S, tcpKeepAlive: "true" };

/** What a connection string is built from. Null fields are left out. */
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
  return Object.entries(pairs)
    .filter(([, value]) => value !== null)
    .map(([key, value]) => `${key}=${quote(String(value))}`)
    .join(separator);
}

function quoteForUrl(value: string): string {
  return encodeURIComponent(value).replaceAll("%2F", "/");
}

function quoteForLibpq(value: string): string {
  return /[\s'\\]/.test(value) ? `'${value.replaceAll(/['\\]/g, "\\$&")}'` : value;
}

/**
 * Orders nodes by alternating sites, and zones within each, so that a client does not try a failed domain's routers in
 * a row.
 */
export function alternateFailureDomains<T extends Locality>(nodes: readonly T[]): T[] {
  const sites = [...Map.groupBy(nodes, ({ site }) => site).values()];
  return interleave(sites.map((siteNodes) => {
    const zones = [...Map.groupBy(siteNodes, ({ zone }) => zone).values()];
    return interleave(zones);
  }));
}

/** Takes the first item of each list, then the second of each, and so on. */
function interleave<T>(lists: readonly (readonly T[])[]): T[] {
  return lists.flatMap((list) => list.map((item, turn) => ({ item, turn })))
    .sort((a, b) => a.turn - b.turn).map(({ item }) => item);
}

/** Returns a connection string, or for `env` the lines of an environment file. */
export function formatConnection(
  format: typeof DSN_FORMATS[number],
  { routers, user, database, caFile, failoverTimeoutMs }: ConnectionFacts,
): string {
  // A client must outlast every outage that the cluster rides out. Its last keepalive may precede the outage.
  const tcpTimeoutSeconds = Math.max(MIN_TCP_TIMEOUT_S, Math.ceil(failoverTimeoutMs / 1000) + KEEP_ALIVE_S);
  const libpqTimeouts = {
    connect_timeout: CONNECT_TIMEOUT_S,
    keepalives_idle: KEEP_ALIVE_S,
    keepalives_interval: KEEP_ALIVE_S,
    // The idle time before the first probe counts as one interval of the timeout.
    keepalives_count: Math.min(MAX_KEEP_ALIVES, tcpTimeoutSeconds / KEEP_ALIVE_S - 1),
    tcp_user_timeout: 1000 * tcpTimeoutSeconds,
  };
  const host = routers.map((router) => router.host).join(",");
  const port = routers.map((router) => router.port).join(",");
  const tls = { sslmode: caFile && "verify-full", sslrootcert: caFile };
  const hostsAndPath = `${routers.map(formatHostPort).join(",")}/${encodeURIComponent(database ?? "")}`;
  const userInfo = user ? `${encodeURIComponent(user)}@` : "";
  const query = (pairs: Pairs): string => joinPairs(pairs, "&", quoteForUrl);
  const url = (pairs: Pairs): string => `postgresql://${userInfo}${hostsAndPath}?${query(pairs)}`;

  switch (format) {
    case "libpq":
      return joinPairs({ host, port, user, dbname: database, ...tls, ...libpqTimeouts }, " ", quoteForLibpq);
    case "url":
      return url({ ...tls, ...libpqTimeouts });
    case "jdbc":
      return `jdbc:postgresql://${hostsAndPath}?${query({ user, ...tls, ...JDBC_TIMEOUTS })}`;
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
          // For the npm package `postgres`. libpq has no variables for its keep-alive options.
          PGKEEP_ALIVE: Math.max(KEEP_ALIVE_S, tcpTimeoutSeconds - NODE_PROBES_S),
        },
        "\n",
        quoteShellWord,
      );
  }
}
