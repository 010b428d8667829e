/**
 * Tests the HTTP API for status and membership.
 *
 * `withNode()` starts a cluster of one witness, a node without PostgreSQL, and `ask()` sends it a request. It is
 * node 1, named node1, with version 1.2.3 and the cluster name pgraft_cluster. `newcomer(id)` starts a stub that
 * answers as that node but never replicates, and returns its new Raft address. An incarnation is a number that tells a
 * node from an earlier one with the same ID.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { present } from "../../base/mod.ts";
import {
  type ApiTestNode,
  type ApiTestResponse,
  type TestJson,
  withNode,
} from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** A well-formed request to add a node, at an address where nothing listens. */
const ABSENT_NODE = { id: 2, raft_address: "127.0.0.1:8" };

function assertProblem(response: ApiTestResponse, status: number, code: string): void {
  assertEquals(response.status, status);
  assertEquals(response.body.code, code);
}

/** Asks to add a new stub as node 2, a learner: a member that does not vote. */
async function addLearner({ ask, newcomer }: ApiTestNode, fields: TestJson = {}): Promise<ApiTestResponse> {
  return await ask("POST", "/v1/nodes", { id: 2, raft_address: await newcomer(2), role: "learner", ...fields });
}

/** Runs a test on a cluster that has node 2 as a learner. */
function withLearner(run: (node: ApiTestNode) => Promise<void>): Promise<void> {
  return withNode(async (node) => {
    assertEquals((await addLearner(node)).status, 201);
    await run(node);
  });
}

Deno.test("GET /v1/status describes the node", () =>
  withNode(async ({ ask, api }) => {
    const { body } = await ask("GET", "/v1/status");

    const { raft: _raft, raft_address: _address, incarnation: _incarnation, uptime_ms, ...fixedFields } = body;
    assert(Number(uptime_ms) >= 0);
    assertEquals(fixedFields, {
      id: 1,
      name: "node1",
      version: "1.2.3",
      cluster: "pgraft_cluster",
      state: "running",
      waiting_for: null,
      server_log: null,
      disk_full: false,
      api,
    });
  }));

Deno.test("GET /v1/status has the node's Raft counters", () =>
  withNode(async ({ ask }) => {
    const { body } = await ask("GET", "/v1/status");

    assertEquals(Object.keys(body.raft as TestJson), [
      "role",
      "term",
      "leader_id",
      "commit_index",
      "applied_index",
      "last_index",
      "durable_index",
      "first_index",
      "snapshot_index",
      "log_bytes",
      "configuration_index",
    ]);
  }));

Deno.test("GET /v1/cluster describes a cluster without PostgreSQL", () =>
  withNode(async ({ ask }) => {
    const { body } = await ask("GET", "/v1/cluster");

    const { members: _members, term, ...fixedFields } = body;
    assert(Number(term) > 0);
    assertEquals(fixedFields, {
      name: "pgraft_cluster",
      leader_id: 1,
      has_quorum: true,
      backup: null,
      findings: [],
      paused: false,
      service: null,
      primary: null,
      routers: { nodes: [], standalone: [], tokens: [] },
      sync: null,
    });
  }));

Deno.test("GET /v1/cluster lists the node as a witness", () =>
  withNode(async ({ ask, api }) => {
    const { body: status } = await ask("GET", "/v1/status");

    const { body } = await ask("GET", "/v1/cluster");

    assertEquals(body.members, [{
      id: 1,
      name: "node1",
      kind: "witness",
      role: "none",
      state: "running",
      raft: "leader",
      raft_address: status.raft_address,
      api,
      last_contact_ms: 0,
      tags: {},
    }]);
  }));

Deno.test("GET /v1/nodes lists the Raft membership", () =>
  withNode(async ({ ask, api }) => {
    const { body: status } = await ask("GET", "/v1/status");

    const { body } = await ask("GET", "/v1/nodes");

    const { match_index, ...node } = present((body.nodes as TestJson[])[0], "a node");
    assertEquals(body.configuration_index, 1, "the first log entry has the membership");
    assert(Number(match_index) > 0);
    assert(Number(node.incarnation) > 0);
    assertEquals(node, {
      id: 1,
      incarnation: status.incarnation,
      name: "node1",
      role: "voter",
      raft_address: status.raft_address,
      api,
      version: "1.2.3",
      max_feature_level: 1,
      leader: true,
      last_contact_ms: 0,
      active: true,
    });
  }));

Deno.test("GET /v1/nodes/ID returns that member", () =>
  withNode(async ({ ask }) => {
    const { body: status } = await ask("GET", "/v1/status");

    const { body } = await ask("GET", "/v1/nodes/1");

    assertEquals(body.id, 1);
    assertEquals(body.incarnation, status.incarnation);
  }));

Deno.test("GET /v1/nodes/ID returns 404 for an unknown node", () =>
  withNode(async ({ ask }) => {
    const response = await ask("GET", "/v1/nodes/2");

    assertProblem(response, 404, "not_found");
  }));

Deno.test("POST /v1/nodes adds a learner", () =>
  withNode(async (node) => {
    const response = await addLearner(node);

    assertEquals(response.status, 201);
    assertEquals(response.body, { id: 2, added: true });
    const { body: learner } = await node.ask("GET", "/v1/nodes/2");
    assertEquals(learner.role, "learner");
    assertEquals(learner.name, "node2");
  }));

Deno.test("POST /v1/nodes explains how to join if the node is unreachable", (t) =>
  withNode(async ({ ask }) => {
    const response = await ask("POST", "/v1/nodes", ABSENT_NODE);

    assertStringIncludes(String(response.body.detail), "Could not connect to node 2");
    assertStringIncludes(String(response.body.detail), "pgraft init --join TOKEN");
    await assertWording(t, response.body.detail);
  }));

Deno.test("POST /v1/nodes refuses a caller that expects another version of the membership", () =>
  withNode(async (node) => {
    // The actual index is 1.
    const response = await addLearner(node, { expected_configuration_index: 99 });

    assertProblem(response, 409, "conflict");
  }));

Deno.test("POST /v1/nodes refuses a member's ID at another address", () =>
  withLearner(async (node) => {
    // This starts a second stub with the ID 2.
    const response = await addLearner(node);

    assertProblem(response, 409, "conflict");
  }));

Deno.test("a learner that has not caught up cannot be promoted", () =>
  withLearner(async ({ ask }) => {
    const response = await ask("POST", "/v1/nodes/2/promote", {});

    assertProblem(response, 409, "conflict");
  }));

Deno.test("leadership cannot be transferred to a learner", () =>
  withLearner(async ({ ask }) => {
    const response = await ask("POST", "/v1/transfer", { target: 2 });

    assert(response.status >= 409, JSON.stringify(response.body));
  }));

Deno.test("DELETE /v1/nodes/ID removes a learner", () =>
  withLearner(async ({ ask }) => {
    const response = await ask("DELETE", "/v1/nodes/2");

    assertEquals(response.status, 200);
    assertEquals(response.body.removed, true);
    assertEquals(response.body.api, null, "the stub has never announced an API address");
    assertProblem(await ask("GET", "/v1/nodes/2"), 404, "not_found");
  }));

Deno.test("a removed node cannot be removed again", () =>
  withLearner(async ({ ask }) => {
    await ask("DELETE", "/v1/nodes/2");

    const response = await ask("DELETE", "/v1/nodes/2");

    assertProblem(response, 404, "not_found");
  }));

Deno.test("a removed node cannot be promoted", () =>
  withLearner(async ({ ask }) => {
    await ask("DELETE", "/v1/nodes/2");

    const response = await ask("POST", "/v1/nodes/2/promote", {});

    assertProblem(response, 404, "not_found");
  }));

Deno.test("the last remaining node cannot be removed", () =>
  withLearner(async ({ ask }) => {
    await ask("DELETE", "/v1/nodes/2");

    const response = await ask("DELETE", "/v1/nodes/1");

    assertProblem(response, 409, "conflict");
    const write = await ask("PUT", "/v1/kv/a", { value: "1" });
    assertEquals(write.status, 200, "the cluster still works");
  }));

Deno.test("a single node wins the election that it is asked to hold", () =>
  withNode(async ({ ask }) => {
    const response = await ask("POST", "/v1/election", {});

    assertEquals(response.status, 200);
    assertEquals(response.body.leader_id, 1);
  }));

Deno.test("a single node refuses a leadership transfer", () =>
  withNode(async ({ ask }) => {
    const response = await ask("POST", "/v1/transfer", {});

    assertProblem(response, 409, "conflict");
  }));

Deno.test("POST /v1/snapshot starts a snapshot", () =>
  withNode(async ({ ask }) => {
    await ask("PUT", "/v1/kv/a", { value: "1" });

    const response = await ask("POST", "/v1/snapshot", {});

    assertEquals(response.status, 202);
    assertEquals(response.body, { started: true });
  }));

Deno.test("POST /v1/nodes rejects a port that fetch() blocks", (t) =>
  withNode(async ({ ask }) => {
    // 10080 is one of the Fetch standard's "bad ports".
    const response = await ask("POST", "/v1/nodes", { id: 2, raft_address: "10.0.0.4:10080" });

    assertProblem(response, 400, "bad_request");
    assertMatch(String(response.body.detail), /^raft_address: .* uses a port that HTTP clients block/);
    await assertWording(t, response.body.detail);
  }));

const MALFORMED_REQUESTS: readonly { what: string; call: string; body?: TestJson; field: RegExp }[] = [
  { what: "missing fields", call: "POST /v1/nodes", body: {}, field: /id: .*raft_address: / },
  { what: "an ID above 1000", call: "POST /v1/nodes", body: { ...ABSENT_NODE, id: 1001 }, field: /^id: / },
  { what: "an unknown role", call: "POST /v1/nodes", body: { ...ABSENT_NODE, role: "boss" }, field: /^role: / },
  { what: "an empty address", call: "POST /v1/nodes", body: { id: 2, raft_address: "" }, field: /^raft_address: / },
  { what: "no port", call: "POST /v1/nodes", body: { id: 2, raft_address: "nowhere" }, field: /^raft_address: / },
  { what: "an ID below 1", call: "DELETE /v1/nodes/0", field: /^id: / },
  { what: "an ID that is no number", call: "DELETE /v1/nodes/x", field: /^id: / },
  { what: "a flag that is no boolean", call: "DELETE /v1/nodes/2?force=maybe", field: /^force: / },
  { what: "an ID that is no number", call: "GET /v1/nodes/x", field: /^id: / },
  { what: "an ID in quotes", call: "POST /v1/transfer", body: { target: "2" }, field: /^target: / },
  { what: "an unknown field", call: "POST /v1/transfer", body: { to: 2 }, field: /to/ },
  { what: "an unknown field", call: "POST /v1/election", body: { id: 1 }, field: /id/ },
  { what: "an unknown field", call: "POST /v1/snapshot", body: { now: true }, field: /now/ },
];

Deno.test("a malformed request is rejected with the name of the wrong field", (t) =>
  withNode(async ({ ask }) => {
    for (const { what, call, body, field } of MALFORMED_REQUESTS) {
      await t.step(`${call} with ${what}`, async () => {
        const [method = "", path = ""] = call.split(" ");

        const response = await ask(method, path, body);

        assertProblem(response, 400, "bad_request");
        assertMatch(String(response.body.detail), field);
      });
    }
  }));
