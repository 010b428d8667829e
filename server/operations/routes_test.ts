/**
 * Tests the HTTP routes for failover, switchover and restarts on a single witness: a real node without PostgreSQL.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { type TestJson, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("before bootstrap, GET /v1/explain reports an uninitialized cluster and the failover history is empty", (t) =>
  withNode(async ({ ask: request }) => {
    const explain = await request("GET", "/v1/explain");
    const text = (explain.body.explanations as TestJson[])[0]?.text;
    await assertWording(t, text);
    assertEquals([explain.status, explain.body], [200, {
      service: null,
      phase: "uninitialized",
      epoch: 0,
      paused: false,
      mode: "quorum",
      sync_rules: [],
      min_promotion_position: null,
      next_action: null,
      explanations: [{ node_id: null, code: "bootstrap", text }],
      nodes: [],
    }]);

    const history = await request("GET", "/v1/failover/history");
    assertEquals([history.status, history.body], [200, { history: [] }]);
  }));

Deno.test("POST /v1/pause and /v1/resume change the paused state that the API reports", () =>
  withNode(async ({ ask: request }) => {
    const steps = [
      ["/v1/pause", true],
      // Pausing is idempotent.
      ["/v1/pause", true],
      ["/v1/resume", false],
    ] as const;

    for (const [path, paused] of steps) {
      const response = await request("POST", path, {});
      assertEquals([response.status, response.body], [200, { paused }], path);
      assertEquals((await request("GET", "/v1/cluster")).body.paused, paused);
      assertEquals((await request("GET", "/v1/explain")).body.paused, paused);
    }
  }));

Deno.test("PUT /v1/synchronous-mode changes the mode that GET /v1/explain reports", () =>
  withNode(async ({ ask: request }) => {
    for (const mode of ["strict", "off", "quorum"]) {
      const response = await request("PUT", "/v1/synchronous-mode", { mode });
      assertEquals([response.status, response.body], [200, { mode }]);
      assertEquals((await request("GET", "/v1/explain")).body.mode, mode);
    }
  }));

Deno.test("POST /v1/switchover is refused without a primary", (t) =>
  withNode(async ({ ask: request }) => {
    for (const body of [{}, { target: 1 }]) {
      const response = await request("POST", "/v1/switchover", body);
      assertEquals([response.status, response.body.code], [409, "conflict"]);
      await assertWording(t, response.body.detail);
    }
  }));

Deno.test("POST /v1/failover is refused without a database, even if data loss is allowed", (t) =>
  withNode(async ({ ask: request }) => {
    for (const body of [{}, { target: 1, allow_data_loss: true }]) {
      const response = await request("POST", "/v1/failover", body);
      assertEquals([response.status, response.body.code], [409, "conflict"]);
      await assertWording(t, response.body.detail);
    }
    assertEquals((await request("GET", "/v1/failover/history")).body, { history: [] });
  }));

Deno.test("PUT /v1/nodes/:id/tags returns 404 for a witness", (t) =>
  withNode(async ({ ask: request }) => {
    const response = await request("PUT", "/v1/nodes/1/tags", { nofailover: true });
    assertEquals([response.status, response.body.code], [404, "not_found"]);
    await assertWording(t, response.body.detail);
  }));

Deno.test("a malformed request gets 400, with the name of the invalid field", () =>
  withNode(async ({ ask: request }) => {
    const cases: [method: string, path: string, body: unknown, detail: RegExp][] = [
      ["POST", "/v1/switchover", { target: "2" }, /^target: /],
      ["POST", "/v1/switchover", { target: 0 }, /^target: /],
      ["POST", "/v1/switchover", { to: 2 }, /to/],
      ["POST", "/v1/failover", { allow_data_loss: "yes" }, /^allow_data_loss: /],
      ["POST", "/v1/failover", { force: true }, /force/],
      ["POST", "/v1/pause", { paused: true }, /paused/],
      ["POST", "/v1/resume", { now: true }, /now/],
      ["PUT", "/v1/synchronous-mode", {}, /^mode: /],
      ["PUT", "/v1/synchronous-mode", { mode: "on" }, /^mode: /],
      ["PUT", "/v1/nodes/x/tags", {}, /^id: /],
      ["PUT", "/v1/nodes/1/tags", { nosync: 1 }, /^nosync: /],
      ["PUT", "/v1/nodes/1/tags", { nosinc: true }, /nosinc/],
      ["PUT", "/v1/nodes/1/tags", { failover_priority: 1001 }, /^failover_priority: /],
    ];

    for (const [method, path, body, detail] of cases) {
      const response = await request(method, path, body);
      assertEquals([response.status, response.body.code], [400, "bad_request"], `${path} ${JSON.stringify(body)}`);
      assertMatch(String(response.body.detail), detail);
    }
  }));

Deno.test("a GET on an operation's route gets 405, and changes nothing", () =>
  withNode(async ({ ask: request }) => {
    for (const path of ["/v1/switchover", "/v1/failover", "/v1/pause", "/v1/resume", "/v1/synchronous-mode"]) {
      const response = await request("GET", path);
      assertEquals([response.status, response.body.code], [405, "method_not_allowed"]);
    }

    assertEquals((await request("GET", "/v1/cluster")).body.paused, false);
  }));

Deno.test("GET /v1/restart refuses the only node, and returns 404 for an unknown one", (t) =>
  withNode(async ({ ask: request }) => {
    const onlyNode = await request("GET", "/v1/restart");
    assertEquals([onlyNode.status, onlyNode.body.code], [409, "conflict"]);
    await assertWording(t, onlyNode.body.detail);

    const unknown = await request("GET", "/v1/restart?node=7");
    assertEquals([unknown.status, unknown.body.code], [404, "not_found"]);
  }));
