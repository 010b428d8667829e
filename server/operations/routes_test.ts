/**
 * Tests the HTTP routes for failover, switchover and restarts on a single witness: a real node without PostgreSQL.
 * `withNode()` starts it as node 1, and `ask()` sends it a request. The cluster has no database yet.
 *
 * @module
 */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import {
  type ApiTestNode,
  type ApiTestResponse,
  type TestJson,
  withNode,
} from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

function assertRefused(response: ApiTestResponse, status: number, code: string): void {
  assertEquals(response.status, status, JSON.stringify(response.body));
  assertEquals(response.body.code, code);
}

/** Asserts that the response to a pause or resume, and both routes that report the state, agree on `paused`. */
async function assertPausedState({ ask }: ApiTestNode, response: ApiTestResponse, paused: boolean): Promise<void> {
  assertEquals(response.status, 200);
  assertEquals(response.body, { paused });
  for (const path of ["/v1/cluster", "/v1/explain"]) {
    const { body } = await ask("GET", path);
    assertEquals(body.paused, paused, path);
  }
}

Deno.test("GET /v1/explain reports a cluster without a database as uninitialized", (t) =>
  withNode(async ({ ask }) => {
    const { status, body } = await ask("GET", "/v1/explain");

    const [explanation] = body.explanations as TestJson[];
    assertStringIncludes(String(explanation?.text), "to run initdb");
    await assertWording(t, explanation?.text);
    assertEquals(status, 200);
    assertEquals(body, {
      service: null,
      phase: "uninitialized",
      epoch: 0,
      paused: false,
      mode: "quorum",
      sync_rules: [],
      min_promotion_position: null,
      next_action: null,
      explanations: [{ node_id: null, code: "bootstrap", text: explanation?.text }],
      nodes: [],
    });
  }));

Deno.test("GET /v1/failover/history is empty without a database", () =>
  withNode(async ({ ask }) => {
    const { status, body } = await ask("GET", "/v1/failover/history");

    assertEquals(status, 200);
    assertEquals(body, { history: [] });
  }));

Deno.test("POST /v1/pause pauses the cluster", () =>
  withNode(async (node) => {
    const response = await node.ask("POST", "/v1/pause", {});

    await assertPausedState(node, response, true);
  }));

Deno.test("POST /v1/pause is idempotent", () =>
  withNode(async (node) => {
    await node.ask("POST", "/v1/pause", {});

    const response = await node.ask("POST", "/v1/pause", {});

    await assertPausedState(node, response, true);
  }));

Deno.test("POST /v1/resume ends a pause", () =>
  withNode(async (node) => {
    await node.ask("POST", "/v1/pause", {});

    const response = await node.ask("POST", "/v1/resume", {});

    await assertPausedState(node, response, false);
  }));

Deno.test("PUT /v1/synchronous-mode changes the mode that GET /v1/explain reports", () =>
  withNode(async ({ ask }) => {
    for (const mode of ["strict", "off", "quorum"]) {
      const change = await ask("PUT", "/v1/synchronous-mode", { mode });
      const explain = await ask("GET", "/v1/explain");

      assertEquals(change.status, 200);
      assertEquals(change.body, { mode });
      assertEquals(explain.body.mode, mode);
    }
  }));

Deno.test("POST /v1/switchover is refused without a primary", (t) =>
  withNode(async ({ ask }) => {
    for (const body of [{}, { target: 1 }]) {
      const response = await ask("POST", "/v1/switchover", body);

      assertRefused(response, 409, "conflict");
      assertStringIncludes(String(response.body.detail), "no primary is accepting connections");
      await assertWording(t, response.body.detail);
    }
  }));

Deno.test("POST /v1/failover is refused without a database, even if data loss is allowed", (t) =>
  withNode(async ({ ask }) => {
    for (const body of [{}, { target: 1, allow_data_loss: true }]) {
      const response = await ask("POST", "/v1/failover", body);

      assertRefused(response, 409, "conflict");
      assertStringIncludes(String(response.body.detail), "The database is not initialized yet");
      await assertWording(t, response.body.detail);
    }
    const history = await ask("GET", "/v1/failover/history");
    assertEquals(history.body, { history: [] });
  }));

Deno.test("PUT /v1/nodes/:id/tags returns 404 for a witness", (t) =>
  withNode(async ({ ask }) => {
    const response = await ask("PUT", "/v1/nodes/1/tags", { nofailover: true });

    assertRefused(response, 404, "not_found");
    assertStringIncludes(String(response.body.detail), "node1 is not a database node");
    await assertWording(t, response.body.detail);
  }));

Deno.test("a malformed request gets 400, with the name of the invalid field", () =>
  withNode(async ({ ask }) => {
    const cases = [
      { method: "POST", path: "/v1/switchover", body: { target: "2" }, detail: /^target: / },
      { method: "POST", path: "/v1/switchover", body: { target: 0 }, detail: /^target: / },
      { method: "POST", path: "/v1/switchover", body: { to: 2 }, detail: /to/ },
      { method: "POST", path: "/v1/failover", body: { allow_data_loss: "yes" }, detail: /^allow_data_loss: / },
      { method: "POST", path: "/v1/failover", body: { force: true }, detail: /force/ },
      { method: "POST", path: "/v1/pause", body: { paused: true }, detail: /paused/ },
      { method: "POST", path: "/v1/resume", body: { now: true }, detail: /now/ },
      { method: "PUT", path: "/v1/synchronous-mode", body: {}, detail: /^mode: / },
      { method: "PUT", path: "/v1/synchronous-mode", body: { mode: "on" }, detail: /^mode: / },
      { method: "PUT", path: "/v1/nodes/x/tags", body: {}, detail: /^id: / },
      { method: "PUT", path: "/v1/nodes/1/tags", body: { nosync: 1 }, detail: /^nosync: / },
      { method: "PUT", path: "/v1/nodes/1/tags", body: { nosinc: true }, detail: /nosinc/ },
      // The highest priority is 1000.
      { method: "PUT", path: "/v1/nodes/1/tags", body: { failover_priority: 1001 }, detail: /^failover_priority: / },
    ];

    for (const { method, path, body, detail } of cases) {
      const response = await ask(method, path, body);

      assertRefused(response, 400, "bad_request");
      assertMatch(String(response.body.detail), detail);
    }
  }));

Deno.test("a GET on an operation's route gets 405 instead of running it", () =>
  withNode(async ({ ask }) => {
    // The pause is last, so that a resume cannot undo it.
    for (const path of ["/v1/switchover", "/v1/failover", "/v1/synchronous-mode", "/v1/resume", "/v1/pause"]) {
      const response = await ask("GET", path);

      assertRefused(response, 405, "method_not_allowed");
    }
    const cluster = await ask("GET", "/v1/cluster");
    assertEquals(cluster.body.paused, false);
  }));

Deno.test("GET /v1/restart says that the only node cannot restart without losing the quorum", (t) =>
  withNode(async ({ ask }) => {
    const response = await ask("GET", "/v1/restart");

    assertRefused(response, 409, "conflict");
    assertStringIncludes(String(response.body.detail), "only 0 of 1 voting nodes would remain");
    await assertWording(t, response.body.detail);
  }));

Deno.test("GET /v1/restart returns 404 for an unknown node", () =>
  withNode(async ({ ask }) => {
    const response = await ask("GET", "/v1/restart?node=7");

    assertRefused(response, 404, "not_found");
  }));
