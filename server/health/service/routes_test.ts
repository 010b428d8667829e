// Tests the health and metrics endpoints.
//
// `withNode()` starts a single node without PostgreSQL, and `ask()` sends it an HTTP request.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { checkExposition } from "../../../tests/kits/server/observe/exposition.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { postgresNotReadyReason } from "./probes.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const PROBES = [
  { path: "/livez", expected: { live: true } },
  { path: "/readyz", expected: { ready: true } },
  { path: "/health", expected: { health: "true", reason: "" } },
];

for (const { path, expected } of PROBES) {
  Deno.test(`GET ${path} succeeds on a single node`, () =>
    withNode(async ({ ask }) => {
      const { status, body } = await ask("GET", path);

      assertEquals(status, 200);
      assertEquals(body, expected);
    }));

  Deno.test(`HEAD ${path} responds like GET, without a body`, () =>
    withNode(async ({ ask }) => {
      const get = await ask("GET", path);
      const head = await ask("HEAD", path);

      assertEquals(head.status, 200);
      // `ask()` wraps a body that is not JSON in `text`.
      assertEquals(head.body, { text: "" });
      assertEquals(head.headers.get("content-type"), get.headers.get("content-type"));
    }));

  Deno.test(`POST ${path} is not allowed`, () =>
    withNode(async ({ ask }) => {
      const { status, headers } = await ask("POST", path, {});

      assertEquals(status, 405);
      assertEquals(headers.get("allow"), "GET, HEAD");
    }));
}

Deno.test("GET /metrics returns valid Prometheus text", () =>
  withNode(async ({ ask }) => {
    // Some series appear only after a request.
    await ask("PUT", "/v1/kv/a", { value: "1" });
    await ask("GET", "/nowhere");

    const { status, headers, body } = await ask("GET", "/metrics");

    assertEquals(status, 200);
    assertMatch(headers.get("content-type") ?? "", /^text\/plain; version=0\.0\.4/);
    const violations = checkExposition(String(body.text));
    assertEquals(violations, []);
  }));

Deno.test("GET /metrics counts requests, including those for unknown paths", () =>
  withNode(async ({ ask }) => {
    await ask("PUT", "/v1/kv/a", { value: "1" });
    await ask("GET", "/v1/kv/missing");
    await ask("GET", "/nowhere");

    const { body } = await ask("GET", "/metrics");

    assertMatch(String(body.text), /^pgraft_http_requests_total\{method="PUT",status="2xx"\} 1$/m);
    assertMatch(String(body.text), /^pgraft_http_requests_total\{method="GET",status="4xx"\} 2$/m);
  }));

Deno.test("HEAD /metrics succeeds", () =>
  withNode(async ({ ask }) => {
    const { status } = await ask("HEAD", "/metrics");

    assertEquals(status, 200);
  }));

/** The report of a running primary. It is open once pgraft lets it accept clients. */
function primaryReport({ open }: { open: boolean }): Parameters<typeof postgresNotReadyReason>[0] {
  return {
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
  };
}

const STANDBY = { state: "streaming", primary: null } as const;

Deno.test("postgresNotReadyReason() has no reason for a node without PostgreSQL", () => {
  assertEquals(postgresNotReadyReason(null), null);
});

Deno.test("postgresNotReadyReason() has no reason for a server that accepts clients", () => {
  assertEquals(postgresNotReadyReason(STANDBY), null);
  assertEquals(postgresNotReadyReason(primaryReport({ open: true })), null);
});

Deno.test("postgresNotReadyReason() says why a server accepts no clients", async (t) => {
  const reasons = {
    "not started": postgresNotReadyReason("not started"),
    "cloning": postgresNotReadyReason({ ...STANDBY, state: "cloning" }),
    "starting": postgresNotReadyReason({ ...STANDBY, state: "starting" }),
    "a closed primary": postgresNotReadyReason(primaryReport({ open: false })),
    "a closed standby": postgresNotReadyReason({ ...STANDBY, isClosed: true }),
    "logins refused": postgresNotReadyReason({ ...STANDBY, loginsRefused: "a" }),
  };

  assertMatch(reasons["not started"] ?? "", /has not started yet/);
  assertMatch(reasons["cloning"] ?? "", /is cloning/);
  assertMatch(reasons["starting"] ?? "", /is starting/);
  assertMatch(reasons["a closed primary"] ?? "", /is the primary, but is not accepting connections/);
  assertMatch(reasons["a closed standby"] ?? "", /is streaming, but is not accepting connections/);
  assertMatch(reasons["logins refused"] ?? "", /is rejecting all logins/);
  await assertWording(t, reasons);
});

Deno.test("postgresNotReadyReason() does not reveal the server's error message", async (t) => {
  const secret = "AKIA";
  const message = `PostgreSQL did not start; its log ends with: invalid value: s3 --key=${secret}`;
  const report = { state: "stopped", primary: null, status_message: message } as const;

  const reason = postgresNotReadyReason(report);

  assert(reason !== null);
  assertMatch(reason, /^PostgreSQL is stopped/);
  assert(!reason.includes(secret));
  await assertWording(t, reason);
});
