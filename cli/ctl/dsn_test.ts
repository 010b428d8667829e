import { assertEquals } from "@std/assert";
import { withLibraries } from "../../base/mod.ts";
import { formatConnection } from "../../server/router/dsn.ts";

Deno.test("each form of a connection string quotes odd names, and brackets IPv6 addresses in a URL", () => {
  const routers = [{ host: "fd00::1", port: 1 }, { host: "b", port: 2 }];
  const facts = { routers, user: "o'n@", database: "a b", caFile: "/c a&.crt" };
  const tls = "sslmode=verify-full&sslrootcert=/c%20a%26.crt";
  assertEquals((["libpq", "url", "jdbc"] as const).map((format) => formatConnection(format, facts)), [
    String
      .raw`host=fd00::1,b port=1,2 user='o\'n@' dbname='a b' sslmode=verify-full sslrootcert='/c a&.crt' connect_timeout=5`,
    `postgresql://o'n%40@[fd00::1]:1,b:2/a%20b?${tls}&connect_timeout=5`,
    `jdbc:postgresql://[fd00::1]:1,b:2/a%20b?user=o'n%40&${tls}&connectTimeout=5`,
  ]);
  assertEquals(
    formatConnection("env", { routers: routers.slice(1), user: null, database: null, caFile: null }),
    "DATABASE_URL='postgresql://b:2/?connect_timeout=5'\nPGHOST=b\nPGPORT=2\nPGCONNECT_TIMEOUT=5",
  );
});

Deno.test("a preloaded library is added once, and the others stay", () => {
  const cases = [
    ["", "a", "a"],
    ["x, y", "a", "x, y,a"],
    ['x, "$libdir/a.so"', "a", 'x, "$libdir/a.so"'],
    ["ab", "a", "ab,a"],
    ["x", "citus", "citus,x"],
  ] as const;
  for (const [value, wanted, expected] of cases) assertEquals(withLibraries(value, [wanted]), expected);
});
