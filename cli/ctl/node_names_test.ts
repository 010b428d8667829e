import { assertEquals, assertStringIncludes } from "@std/assert";
import { NAMES_HEADER } from "../../server/platform/http/contract.ts";
import type { FakeResponder } from "../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const NODES = [{ id: 1, name: "node1" }, { id: 2, name: "twin" }, { id: 3, name: "twin" }];

/** A fake node that lists `NODES`, and accepts every other request. */
const NODE: FakeResponder = ({ method, path }) =>
  Response.json(
    method === "GET" && path === "/v1/nodes"
      ? { nodes: NODES }
      : { members: [{ id: 1, kind: "database", role: "standby" }] },
  );

const cases: Array<[string[], string, unknown]> = [
  [["switchover", "--yes", "node1"], "POST /v1/switchover", { target: 1 }],
  [["failover", "node1", "--yes"], "POST /v1/failover", { target: 1 }],
  [["raft", "transfer", "node1"], "POST /v1/transfer", { target: 1 }],
  [["node", "remove", "node1", "--yes"], "DELETE /v1/nodes/1", null],
  [["maintenance", "node1", "on"], "PUT /v1/nodes/1/maintenance", { maintenance: true }],
  [["node", "tags", "3", "cascade_from=node1"], "PUT /v1/nodes/3/tags", { cascade_from: 1 }],
];

for (const [line, route, body] of cases) {
  Deno.test(`ctl ${line.join(" ")} resolves the name node1 to its ID`, async () => {
    const { code, err, seen } = await ctl(line, NODE);
    const change = seen.find(({ method }) => method !== "GET");

    assertEquals([code, err], [0, ""]);
    assertEquals(`${change?.method} ${change?.path}`, route);
    assertEquals(change?.body, body);
  });
}

Deno.test("ctl rejects an unknown or ambiguous node name, and lists the known names", async (t) => {
  for (const name of ["node9", "twin"]) {
    const { code, err, seen } = await ctl(["switchover", "--yes", name], NODE);

    assertEquals([code, seen.length], [1, 1]);
    await assertWording(t, err);
  }
});

Deno.test("ctl replaces node IDs with names in its messages, but not in the user's own text", async (t) => {
  const named: FakeResponder = () =>
    Response.json({ leader_id: 5, term: 1, name: "node 5" }, { headers: { [NAMES_HEADER]: '[[5,"node2"]]' } });
  const transfer = await ctl(["raft", "transfer"], named);
  const create = await ctl(["database", "create", "node 5"], named);

  assertStringIncludes(transfer.out, "node2");
  assertStringIncludes(create.out, "node 5");
  await assertWording(t, transfer.out + create.out);
});
