import { assertEquals, assertStringIncludes } from "@std/assert";
import { NAMES_HEADER } from "../../server/platform/http/contract.ts";
import type { FakeResponder } from "../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../tests/kits/cli/ctl_kit.ts";

const NODES = [{ id: 1, name: "node1" }, { id: 2, name: "twin" }, { id: 3, name: "twin" }];

/** Knows its members, and does whatever it is asked. */
const NODE: FakeResponder = ({ method, path }) =>
  Response.json(
    method === "GET" && path === "/v1/nodes"
      ? { nodes: NODES }
      : { members: [{ id: 1, kind: "data", role: "standby" }] },
  );

const cases: Array<[string[], string, unknown]> = [
  [["switchover", "--yes", "node1"], "POST /v1/switchover", { target: 1 }],
  [["failover", "node1", "--yes"], "POST /v1/failover", { target: 1 }],
  [["transfer", "node1"], "POST /v1/transfer", { target: 1 }],
  [["nodes", "remove", "node1", "--yes"], "DELETE /v1/nodes/1", null],
  [["maintenance", "node1", "on"], "PUT /v1/nodes/1/maintenance", { maintenance: true }],
  [["tags", "3", "cascade_from=node1"], "PUT /v1/nodes/3/tags", { cascade_from: 1 }],
];

for (const [line, route, body] of cases) {
  Deno.test(`ctl ${line.join(" ")} finds the number of node1`, async () => {
    const { code, err, seen } = await ctl(line, NODE);
    const change = seen.find(({ method }) => method !== "GET");

    assertEquals([code, err], [0, ""]);
    assertEquals(`${change?.method} ${change?.path}`, route);
    assertEquals(change?.body, body);
  });
}

Deno.test("a name that no node or more than one has is refused with the names there are", async () => {
  for (
    const [name, why] of [
      ["node9", 'No node has the name "node9"'],
      ["twin", 'More than one node has the name "twin": give its number'],
    ] as const
  ) {
    const { code, err, seen } = await ctl(["switchover", "--yes", name], NODE);

    assertEquals([code, seen.length], [1, 1]);
    assertStringIncludes(err, why);
    assertStringIncludes(err, '"node1" (1), "twin" (2), "twin" (3)');
  }
});

Deno.test("ctl's sentences use the names that come with an answer, and leave the words of the user alone", async () => {
  const named: FakeResponder = () =>
    Response.json({ leader_id: 5, term: 1, name: "node 5" }, { headers: { [NAMES_HEADER]: '[[5,"node2"]]' } });
  assertStringIncludes((await ctl(["transfer"], named)).out, "node2 leads");
  assertStringIncludes((await ctl(["database", "create", "node 5"], named)).out, "database node 5 ");
});
