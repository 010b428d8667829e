import { assertEquals, assertStringIncludes } from "@std/assert";
import { fakeProblem, type FakeResponder } from "../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../tests/kits/cli/ctl_kit.ts";

type Versions = readonly [pgraft: string, protocol: number, postgresql: string];

const NEW: Versions = ["0.10.0", 3, "17.10"];

/** Node 1 is the primary, and node 3 must not be restarted. */
function clusterOf(all: readonly Versions[]): FakeResponder {
  return fakeRoutes({
    "GET /v1/cluster": {
      members: all.map(([, , postgresql_version], at) => ({
        id: at + 1,
        kind: "data",
        role: at === 0 ? "primary" : "standby",
        postgresql_version,
      })),
    },
    "GET /v1/nodes": { nodes: all.map(([version, protocol], at) => ({ id: at + 1, version, protocol })) },
    "GET /v1/restart?node=1": { allowed: true },
    "GET /v1/restart?node=2": { allowed: true },
    "GET /v1/restart?node=3": fakeProblem(409, "conflict", { detail: "Node 2 clones" }),
  });
}

Deno.test("upgrade --check names the next node, the primary last, and says whether to wait", async () => {
  const older: Versions[] = [["0.9.0", 3, "17.10"], ["0.10.0-rc.1", 3, "17.10"], ["0.10.0", 2, "17.10"], [
    "0.10.0",
    3,
    "17.9",
  ]];
  for (const old of older) {
    const cases: [Versions[], number, string][] = [
      [[old, old, old], 0, "begins with node 2\nThe cluster may go on"],
      [[old, NEW, old], 1, "3, 1. Node 3 is next\nWait: Node 2 clones"],
      [[old, NEW, NEW], 0, "1. Node 1 is next\nThe cluster may go on"],
    ];
    for (const [all, code, text] of cases) {
      const ended = await ctl(["upgrade", "--check"], clusterOf(all));
      assertStringIncludes(ended.out, text, ended.err);
      assertEquals(ended.code, code);
    }
  }
});
