// The connection strings that `ctl dsn` prints. Their hosts are the routers: the proxy on each node that forwards
// sessions to the primary.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { withLibraries } from "../../../base/mod.ts";
import { alternateFailureDomains, formatConnection, formatPgBouncerConfig } from "../../../server/router/dsn.ts";
import { docBlock } from "../../../tests/kits/docs/mod.ts";

const FAILOVER_TIMEOUT_MS = 10_000;
/**
 * The options with which libpq outlasts a failover of `FAILOVER_TIMEOUT_MS` by a second: one idle second, and then ten
 * probes, one per second. The 5 s for connecting to each host are fixed.
 */
const LIBPQ_TIMEOUTS =
  "connect_timeout=5 keepalives_idle=1 keepalives_interval=1 keepalives_count=10 tcp_user_timeout=11000";

/** One router, and nothing optional. */
const MINIMAL = {
  routers: [{ host: "b", port: 2 }],
  user: null,
  database: null,
  caFile: null,
  failoverTimeoutMs: FAILOVER_TIMEOUT_MS,
};

/** An IPv6 address, and names that need quoting. */
const AWKWARD = {
  routers: [{ host: "fd00::1", port: 1 }, { host: "b", port: 2 }],
  user: "o'n@",
  database: "a b",
  caFile: "/c a&.crt",
  failoverTimeoutMs: FAILOVER_TIMEOUT_MS,
};

Deno.test("formatConnection() quotes values for libpq", () => {
  assertEquals(
    formatConnection("libpq", AWKWARD),
    String.raw`host=fd00::1,b port=1,2 user='o\'n@' dbname='a b' ` +
      `sslmode=verify-full sslrootcert='/c a&.crt' ${LIBPQ_TIMEOUTS}`,
  );
});

Deno.test("formatConnection() escapes values for a URL", () => {
  assertEquals(
    formatConnection("url", AWKWARD),
    "postgresql://o'n%40@[fd00::1]:1,b:2/a%20b?sslmode=verify-full&sslrootcert=/c%20a%26.crt&connect_timeout=5",
  );
});

Deno.test("formatConnection() escapes values for JDBC", () => {
  assertEquals(
    formatConnection("jdbc", AWKWARD),
    "jdbc:postgresql://[fd00::1]:1,b:2/a%20b?user=o'n%40" +
      "&sslmode=verify-full&sslrootcert=/c%20a%26.crt&connectTimeout=5&tcpKeepAlive=true",
  );
});

Deno.test("formatConnection() omits the environment variables that have no value", () => {
  assertEquals(formatConnection("env", MINIMAL).split("\n"), [
    "DATABASE_URL=postgresql://b:2/",
    "PGHOST=b",
    "PGPORT=2",
    "PGCONNECT_TIMEOUT=5",
    "PGKEEP_ALIVE=1", // The idle second before the probes, for the npm package `postgres`.
  ]);
});

Deno.test("formatConnection() sets TCP timeouts that outlast a failover by one second", () => {
  const dsn = formatConnection("libpq", { ...MINIMAL, failoverTimeoutMs: 30_000 });

  assertStringIncludes(dsn, "keepalives_count=30 tcp_user_timeout=31000");
});

Deno.test("formatConnection() allows at least three keepalive probes", () => {
  // One idle second and three probes take 4000 ms.
  const dsn = formatConnection("libpq", { ...MINIMAL, failoverTimeoutMs: 1000 });

  assertStringIncludes(dsn, "keepalives_count=3 tcp_user_timeout=4000");
});

Deno.test("formatConnection() stays within the 127 keepalive probes that Linux allows", () => {
  const dsn = formatConnection("libpq", { ...MINIMAL, failoverTimeoutMs: 600_000 });

  assertStringIncludes(dsn, "keepalives_count=127 tcp_user_timeout=601000");
});

Deno.test("the guides' multi-host connection strings have the options that dsn prints", () => {
  assertStringIncludes(docBlock("docs/start/quick-start.md#write"), LIBPQ_TIMEOUTS);
  assertStringIncludes(docBlock("docs/operate/router.md#connect"), LIBPQ_TIMEOUTS);
});

/** Numbers the nodes from 1, and returns those numbers in the order in which a client should try them. */
function hostOrder(...domains: { site?: string; zone?: string }[]): number[] {
  const nodes = domains.map(({ site = "", zone = "" }, index) => ({ id: index + 1, site, zone }));
  return alternateFailureDomains(nodes).map(({ id }) => id);
}

Deno.test("alternateFailureDomains() keeps the order of nodes without a site or zone", () => {
  assertEquals(hostOrder({}, {}, {}), [1, 2, 3]);
});

Deno.test("alternateFailureDomains() alternates between zones", () => {
  assertEquals(hostOrder({ zone: "a" }, { zone: "a" }, { zone: "b" }, { zone: "b" }), [1, 3, 2, 4]);
});

Deno.test("alternateFailureDomains() alternates between sites", () => {
  assertEquals(hostOrder({}, {}, {}, { site: "west" }, { site: "west" }, { site: "west" }), [1, 4, 2, 5, 3, 6]);
});

Deno.test("alternateFailureDomains() alternates between the zones within each site", () => {
  const defaultSite = [{ zone: "a" }, { zone: "a" }, { zone: "b" }];
  const west = [{ site: "west", zone: "a" }, { site: "west", zone: "a" }, { site: "west", zone: "b" }];

  // The default site alone gives 1, 3, 2, and west gives 4, 6, 5.
  assertEquals(hostOrder(...defaultSite, ...west), [1, 4, 3, 6, 2, 5]);
});

Deno.test("withLibraries() appends a library to shared_preload_libraries", () => {
  assertEquals(withLibraries("", ["a"]), "a");
  assertEquals(withLibraries("x, y", ["a"]), "x, y,a");
  assertEquals(withLibraries("ab", ["a"]), "ab,a");
});

Deno.test("withLibraries() does not add a library that is listed by its path", () => {
  assertEquals(withLibraries('x, "$libdir/a.so"', ["a"]), 'x, "$libdir/a.so"');
});

Deno.test("withLibraries() puts Citus first, as it requires", () => {
  assertEquals(withLibraries("x", ["citus"]), "citus,x");
});

Deno.test("formatPgBouncerConfig() does not quote a database name with a hyphen or a dot", () => {
  const config = formatPgBouncerConfig("my-shop.v2", "read_write");

  assertStringIncludes(config ?? "", "\nmy-shop.v2 = host=");
});

Deno.test("formatPgBouncerConfig() returns null for a database name that PgBouncer cannot load", () => {
  for (const name of ["my shop", 'a"b', "顧客", "*", "a\nb", "pgbouncer"]) {
    assertEquals(formatPgBouncerConfig(name, "read_write"), null, name);
  }
});
