import { assertEquals } from "@std/assert";
import { ctl, type CtlTestResult, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";

const STANDBY = { kind: "database", role: "standby", state: "streaming", port: 5432 };
const MEMBERS = [
  { ...STANDBY, id: 1, name: "a", host: "a", upstream_id: 3, maintenance: true },
  { id: 2, name: "b", host: "b", port: 5432, role: "primary", state: "running", open: true },
  { ...STANDBY, id: 3, name: "c", host: "c", upstream_id: 2 },
];

/** Runs a ctl command against a cluster of `MEMBERS`, whose fields `cluster` overrides. */
function runCtl(line: string, cluster: object = {}): Promise<CtlTestResult> {
  return ctl(
    line.split(" "),
    fakeRoutes({ "GET /v1/cluster": { has_quorum: true, leader_id: 3, members: MEMBERS, ...cluster } }),
  );
}

Deno.test("replication status indents a standby below its upstream, and lists the nodes of a cycle too", async () => {
  const cycle = [{ ...STANDBY, id: 4, name: "d", upstream_id: 5 }, { ...STANDBY, id: 5, name: "e", upstream_id: 4 }];
  const { out } = await runCtl("replication status", { members: [...cycle, ...MEMBERS] });

  assertEquals(out.match(/^[ +]*[a-e](?= )/gm), ["b", "+ c", "  + a", "d", "+ e"]);
});

Deno.test("dsn prints only a node that accepts connections, and none without a quorum", async () => {
  const cases: [line: string, cluster: object, code: number, out: string][] = [
    ["dsn -r primary", {}, 0, "host=b port=5432\n"],
    ["dsn -r standby", {}, 0, "host=c port=5432\n"],
    ["dsn -m 1", {}, 0, "host=a port=5432\n"],
    ["dsn -m 9", {}, 1, ""],
    ["dsn -r primary", { members: [{ ...MEMBERS[1], open: false }] }, 1, ""],
    ["dsn -r primary", { has_quorum: false }, 3, ""],
  ];
  for (const [line, cluster, ...expected] of cases) {
    const { code, out } = await runCtl(line, cluster);
    assertEquals([code, out], expected);
  }
});
