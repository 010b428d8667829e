// `ctl node router`, against a fake node. The router is the proxy on each node that forwards client sessions to
// PostgreSQL. Draining it makes it stop accepting new ones.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The status of a router that has had no clients. */
const IDLE = {
  drained: false,
  waiting_reason: null,
  sessions: [],
  connecting: 0,
  waiting: 0,
  longest_wait_ms: 0,
  pending_cancels: 0,
  accepted: 0,
  refused: { too_many: 0 },
  terminated: {},
  bytes_from_clients: 0,
  bytes_from_servers: 0,
};

Deno.test("node router status shows sessions by target, waiting clients and refusals", async (t) => {
  // During a failover, new clients wait for the next primary. An epoch is the term of one primary.
  const busy = {
    ...IDLE,
    waiting_reason: "Epoch 3 is about to open",
    sessions: [
      { port: "read_write", node: 1, role: "primary", epoch: 2, count: 12 },
      { port: "read_only", node: 3, role: "standby", epoch: 0, count: 4 },
    ],
    waiting: 7,
    longest_wait_ms: 321,
    accepted: 1000,
    refused: { too_many: 0, wait_timeout: 2 },
    terminated: { primary_changed: 12, idle: 1 },
    bytes_from_clients: 2048,
    bytes_from_servers: 1024 * 1024,
  };
  const node = fakeRoutes({ "GET /v1/router": busy });

  const { code, out, err } = await ctl(["node", "router", "status"], node);

  assertEquals(code, EXIT.ok);
  assertEquals(err, "");
  assertStringIncludes(out, "read_write  1     primary  12");
  assertStringIncludes(out, "read_only   3     standby  4");
  assertStringIncludes(out, "Waiting clients: 7");
  assertStringIncludes(out, "rejected: 2 wait_timeout");
  await assertWording(t, out);
});

Deno.test("node router drain drains the router", async (t) => {
  const node = fakeRoutes({ "POST /v1/router/drain": { ...IDLE, drained: true } });

  const { code, out, err, seen: [request] } = await ctl(["node", "router", "drain"], node);

  assertEquals(request?.body, {});
  assertEquals(code, EXIT.ok);
  assertEquals(err, "");
  assertStringIncludes(out, "the router is not accepting new sessions");
  await assertWording(t, out);
});

Deno.test("node router resume has the router accept sessions again", async (t) => {
  const node = fakeRoutes({ "POST /v1/router/resume": { ...IDLE, drained: false } });

  const { code, out, err, seen: [request] } = await ctl(["node", "router", "resume"], node);

  assertEquals(request?.body, {});
  assertEquals(code, EXIT.ok);
  assertEquals(err, "");
  assertStringIncludes(out, "The router is accepting sessions");
  await assertWording(t, out);
});
