// Tests the health and metrics endpoints.
//
// `withNode()` starts a single node without PostgreSQL, and `ask()` sends it an HTTP request.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { checkExposition } from "../../../tests/kits/server/observe/exposition.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { postgresNotReadyReason } from "./probes.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("a single node is live, ready and healthy, for GET and HEAD", () =>
  withNode(async ({ ask }) => {
    const endpoints: [path: string, body: unknown][] = [
      ["/livez", { live: true }],
      ["/readyz", { ready: true }],
      ["/health", { health: "true", reason: "" }],
    ];

    for (const [path, expected] of endpoints) {
      const get = await ask("GET", path);
      assertEquals([get.status, get.body], [200, expected]);
      const head = await ask("HEAD", path);
      assertEquals([head.status, head.body], [200, { text: "" }]);
      assertEquals(head.headers.get("content-type"), get.headers.get("content-type"));
      const post = await ask("POST", path, {});
      assertEquals([post.status, post.headers.get("allow")], [405, "GET, HEAD"]);
    }
  }));

Deno.test("/metrics is valid Prometheus text and counts requests, including those for unknown paths", () =>
  withNode(async ({ ask }) => {
    await ask("PUT", "/v1/kv/a", { value: "1" });
    await ask("GET", "/v1/kv/b");
    await ask("GET", "/nowhere");

    const { status, headers, body } = await ask("GET", "/metrics");
    assertEquals(status, 200);
    assertMatch(headers.get("content-type") ?? "", /^text\/plain; version=0\.0\.4/);

    const text = String(body.text);
    assertEquals(checkExposition(text), []);
    assertMatch(text, /^pgraft_http_requests_total\{method="PUT",status="2xx"\} 1$/m);
    assertMatch(text, /^pgraft_http_requests_total\{method="GET",status="4xx"\} 2$/m);
    assertEquals((await ask("HEAD", "/metrics")).status, 200);
  }));

Deno.test("a node is ready when its own PostgreSQL serves, and not before", async (t) => {
  const standby = { primary: null };
  const primary = (open: boolean): Parameters<typeof postgresNotReadyReason>[0] => ({
    state: "running",
    primary: {
      epoch: 1,
      flushLsn: 0,
      standbys: [],
      absent: [],
      open,
      hasCheckpoint: true,
      switchover: 0,
      syncWaiters: 0,
      confirmedLsn: 0,
      probeLsn: 0,
      admitted: [],
    },
  });
  const ready: Parameters<typeof postgresNotReadyReason>[0][] = [
    null,
    { ...standby, state: "streaming" },
    primary(true),
  ];

  for (const report of ready) {
    assertEquals(postgresNotReadyReason(report), null);
  }

  const reasons = {
    "not started": postgresNotReadyReason("not started"),
    "cloning": postgresNotReadyReason({ ...standby, state: "cloning" }),
    "starting": postgresNotReadyReason({ ...standby, state: "starting" }),
    "a closed primary": postgresNotReadyReason(primary(false)),
    "a closed standby": postgresNotReadyReason({ ...standby, state: "streaming", isClosed: true }),
    "logins refused": postgresNotReadyReason({ ...standby, state: "streaming", loginsRefused: "a" }),
  };

  for (const [name, reason] of Object.entries(reasons)) assert(reason !== null, name);

  await assertWording(t, reasons);
});

Deno.test("the readiness reason does not reveal the server's error message", async (t) => {
  const report = {
    state: "stopped",
    primary: null,
    status_message: "PostgreSQL did not start; its log ends with: invalid value: s3 --key=AKIA",
  } as const;
  const reason = postgresNotReadyReason(report);

  assert(reason !== null && !reason.includes("AKIA"));
  await assertWording(t, reason);
});
