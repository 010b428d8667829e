import { commandWord, formatHostPort, type HostPort } from "../../base/mod.ts";

export const DSN_FORMATS = ["libpq", "url", "jdbc", "env"] as const;
/** How long a client waits for one router before it tries the next. */
const CONNECT_TIMEOUT_S = 5;

export interface ConnectionFacts {
  readonly routers: readonly HostPort[];
  readonly user: string | null;
  readonly database: string | null;
  /** Null without TLS. */
  readonly caFile: string | null;
}

type Pairs = Readonly<Record<string, string | number | null>>;

function joinPairs(pairs: Pairs, separator: string, quote: (value: string) => string): string {
  return Object.entries(pairs).flatMap(([key, value]) => value === null ? [] : `${key}=${quote(String(value))}`)
    .join(separator);
}

export function formatConnection(
  format: typeof DSN_FORMATS[number],
  { routers, user, database, caFile }: ConnectionFacts,
): string {
  const host = routers.map((one) => one.host).join();
  const port = routers.map((one) => one.port).join();
  const tls = { sslmode: caFile && "verify-full", sslrootcert: caFile };
  const timeout = { connect_timeout: CONNECT_TIMEOUT_S };
  const place = `${routers.map(formatHostPort).join()}/${encodeURIComponent(database ?? "")}`;
  const query = (pairs: Pairs): string =>
    joinPairs(pairs, "&", (one) => encodeURIComponent(one).replaceAll("%2F", "/"));
  const url = (pairs: Pairs): string =>
    `postgresql://${user ? `${encodeURIComponent(user)}@` : ""}${place}?${query(pairs)}`;
  switch (format) {
    case "libpq":
      return joinPairs(
        { host, port, user, dbname: database, ...tls, ...timeout },
        " ",
        (one) => /[\s'\\]/.test(one) ? `'${one.replaceAll(/['\\]/g, "\\$&")}'` : one,
      );
    case "url":
      return url({ ...tls, ...timeout });
    case "jdbc":
      return `jdbc:postgresql://${place}?${query({ user, ...tls, connectTimeout: CONNECT_TIMEOUT_S })}`;
    case "env":
      return joinPairs(
        {
          // Without sslrootcert, which drivers that do not use libpq would send to the server as a parameter.
          DATABASE_URL: url({ sslmode: tls.sslmode, ...timeout }),
          PGHOST: host,
          PGPORT: port,
          PGUSER: user,
          PGDATABASE: database,
          PGSSLMODE: tls.sslmode,
          PGSSLROOTCERT: caFile,
          PGCONNECT_TIMEOUT: CONNECT_TIMEOUT_S,
        },
        "\n",
        commandWord,
      );
  }
}
