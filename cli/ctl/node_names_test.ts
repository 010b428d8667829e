// The API identifies nodes by ID, but users know them by name. ctl translates in both directions.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { NAMES_HEADER } from "../../server/platform/http/contract.ts";
import type { FakeResponder } from "../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { EXIT } from "../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const NODES = [{ id: 1, name: "node1" }, { id: 2, name: "twin" }, { id: 3, name: "twin" }];

/** A fake node that lists `NODES`. Its response to any other request passes for a cluster in which 1 is a standby. */
const NODE: FakeResponder = ({ method, path }) => {
  if (method === "GET" && path === "/v1/nodes") return Response.json({ nodes: NODES });
  return Response.json({ members: [{ id: 1, kind: "database", role: "standby" }] });
};

const REQUESTS = [
  { line: "switchover --yes node1", route: "POST /v1/switchover", body: { target: 1 } },
  { line: "failover node1 --yes", route: "POST /v1/failover", body: { target: 1 } },
  { line: "raft transfer node1", route: "POST /v1/transfer", body: { target: 1 } },
  { line: "node remove node1 --yes", route: "DELETE /v1/nodes/1", body: null },
  { line: "maintenance node1 on", route: "PUT /v1/nodes/1/maintenance", body: { maintenance: true } },
  { line: "node tags 3 cascade_from=node1", route: "PUT /v1/nodes/3/tags", body: { cascade_from: 1 } },
];

for (const { line, route, body } of REQUESTS) {
  Deno.test(`ctl ${line} resolves the name to its ID`, async () => {
    const { code, err, seen } = await ctl(line.split(" "), NODE);

    assertEquals(code, EXIT.ok);
    assertEquals(err, "");
    const change = seen.find(({ method }) => method !== "GET");
    assertEquals(`${change?.method} ${change?.path}`, route);
    assertEquals(change?.body, body);
  });
}

Deno.test("ctl rejects an unknown node name", async (t) => {
  const { code, err, seen } = await ctl(["switchover", "--yes", "node9"], NODE);

  assertEquals(code, EXIT.failure);
  assertEquals(seen.map(({ path }) => path), ["/v1/nodes"]);
  assertStringIncludes(err, 'Node "node9" does not exist');
  await assertWording(t, err);
});

Deno.test("ctl rejects a name that two nodes have", async (t) => {
  const { code, err, seen } = await ctl(["switchover", "--yes", "twin"], NODE);

  assertEquals(code, EXIT.failure);
  assertEquals(seen.map(({ path }) => path), ["/v1/nodes"]);
  assertStringIncludes(err, 'Node name "twin" is ambiguous');
  await assertWording(t, err);
});

/** A node that responds with `body`, and with a header that says that node 5 is named "node2". */
function nodeNaming5(body: object): FakeResponder {
  return () => Response.json(body, { headers: { [NAMES_HEADER]: JSON.stringify([[5, "node2"]]) } });
}

Deno.test("ctl replaces a node ID with its name in a message", async (t) => {
  const { out } = await ctl(["raft", "transfer"], nodeNaming5({ leader_id: 5, term: 1 }));

  assertStringIncludes(out, "node2");
  await assertWording(t, out);
});

Deno.test("ctl leaves the user's own text alone, even if it looks like a node ID", async (t) => {
  const { out } = await ctl(["database", "create", "node 5"], nodeNaming5({ name: "node 5" }));

  assertStringIncludes(out, "node 5");
  await assertWording(t, out);
});
