import { assertEquals, assertStringIncludes } from "@std/assert";
import { withLibraries } from "../../../base/mod.ts";
import { alternateFailureDomains, formatConnection, formatPgBouncerConfig } from "../../../server/router/dsn.ts";
import { docBlock } from "../../../tests/kits/docs/mod.ts";

const LIBPQ = "connect_timeout=5 keepalives_idle=1 keepalives_interval=1 keepalives_count=10 tcp_user_timeout=11000";

Deno.test("each form of a connection string quotes odd names, and brackets IPv6 addresses in a URL", () => {
  const routers = [{ host: "fd00::1", port: 1 }, { host: "b", port: 2 }];
  const facts = { routers, user: "o'n@", database: "a b", caFile: "/c a&.crt", failoverTimeoutMs: 10_000 };
  const tls = "sslmode=verify-full&sslrootcert=/c%20a%26.crt";

  assertEquals((["libpq", "url", "jdbc"] as const).map((format) => formatConnection(format, facts)), [
    String
      .raw`host=fd00::1,b port=1,2 user='o\'n@' dbname='a b' sslmode=verify-full sslrootcert='/c a&.crt' ${LIBPQ}`,
    `postgresql://o'n%40@[fd00::1]:1,b:2/a%20b?${tls}&connect_timeout=5`,
    `jdbc:postgresql://[fd00::1]:1,b:2/a%20b?user=o'n%40&${tls}&connectTimeout=5&tcpKeepAlive=true`,
  ]);
});

Deno.test("the env format omits what is not set", () => {
  assertEquals(
    formatConnection("env", {
      routers: [{ host: "b", port: 2 }],
      user: null,
      database: null,
      caFile: null,
      failoverTimeoutMs: 10_000,
    }),
    "DATABASE_URL=postgresql://b:2/\nPGHOST=b\nPGPORT=2\nPGCONNECT_TIMEOUT=5\nPGKEEP_ALIVE=1",
  );
});

Deno.test("the TCP options outlast failover_timeout, within the limits of Linux", () => {
  const cases: [failoverTimeoutMs: number, expected: string][] = [
    [1000, "3 tcp_user_timeout=4000"],
    [30_000, "30 tcp_user_timeout=31000"],
    // Linux allows at most 127 keepalive probes.
    [600_000, "127 tcp_user_timeout=601000"],
  ];
  for (const [failoverTimeoutMs, expected] of cases) {
    const facts = { routers: [], user: null, database: null, caFile: null, failoverTimeoutMs };
    assertStringIncludes(formatConnection("libpq", facts), `keepalives_count=${expected}`);
  }
});

Deno.test("the guides' multi-host connection strings have the options that dsn prints", () => {
  for (const block of ["docs/start/quick-start.md#write", "docs/operate/router.md#connect"]) {
    assertStringIncludes(docBlock(block), LIBPQ);
  }
});

Deno.test("the hosts alternate between sites, and between the zones of each", () => {
  // Each node is written as "site/zone", and the result is the order of their IDs.
  const cases = [
    ["/ / /", "123"],
    ["/a /a /b /b", "1324"],
    ["/ / / west/ west/ west/", "142536"],
    ["/a /a /b west/a west/a west/b", "143625"],
  ] as const;
  for (const [domains, expected] of cases) {
    const nodes = domains.split(" ").map((domain, index) => {
      const [site, zone] = domain.split("/");
      return { id: index + 1, site, zone };
    });
    assertEquals(alternateFailureDomains(nodes).map(({ id }) => id).join(""), expected);
  }
});

Deno.test("withLibraries() adds a preloaded library once, and keeps the others", () => {
  const cases = [
    ["", "a", "a"],
    ["x, y", "a", "x, y,a"],
    ['x, "$libdir/a.so"', "a", 'x, "$libdir/a.so"'],
    ["ab", "a", "ab,a"],
    ["x", "citus", "citus,x"],
  ] as const;
  for (const [value, wanted, expected] of cases) assertEquals(withLibraries(value, [wanted]), expected);
});

Deno.test("PgBouncer's configuration names a database with a hyphen or a dot without quotes", () => {
  const config = formatPgBouncerConfig("my-shop.v2", "read_write");

  assertStringIncludes(config ?? "", "\nmy-shop.v2 = host=");
});

Deno.test("there is no PgBouncer configuration for a name that PgBouncer cannot load", () => {
  const names = ["my shop", 'a"b', "顧客", "*", "a\nb", "pgbouncer"];

  const accepted = names.filter((name) => formatPgBouncerConfig(name, "read_write") !== null);

  assertEquals(accepted, []);
});
