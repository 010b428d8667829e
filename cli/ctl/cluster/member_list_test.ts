// The commands that list or select members, against a fake node. By default, the members replicate in a chain: from the
// primary "b" to the standby "c", and on to "a", which is in maintenance. `dsn` selects by role with -r, or by
// member with -m.

import { assertEquals } from "@std/assert";
import { ctl, type CtlTestResult, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { EXIT } from "../../framework/failure.ts";

const STREAMING = { kind: "database", role: "standby", state: "streaming", port: 5432 };
/** `open` means that it accepts connections. */
const PRIMARY = { id: 2, name: "b", host: "b", port: 5432, role: "primary", state: "running", open: true };
const STANDBY = { ...STREAMING, id: 3, name: "c", host: "c", upstream_id: PRIMARY.id };
const IN_MAINTENANCE = { ...STREAMING, id: 1, name: "a", host: "a", upstream_id: STANDBY.id, maintenance: true };
const MEMBERS = [IN_MAINTENANCE, PRIMARY, STANDBY];

/** Runs a ctl command against a cluster of `MEMBERS`, whose fields `cluster` overrides. */
function runCtl(line: string, cluster: object = {}): Promise<CtlTestResult> {
  const node = fakeRoutes({ "GET /v1/cluster": { has_quorum: true, leader_id: 3, members: MEMBERS, ...cluster } });
  return ctl(line.split(" "), node);
}

/** Returns the first column of `replication status`: each node's name, with the indentation and the "+" before it. */
function treeOf(out: string): string[] {
  return out.match(/^[ +]*[a-e](?= )/gm) ?? [];
}

Deno.test("replication status indents a standby below its upstream", async () => {
  const { out } = await runCtl("replication status");

  assertEquals(treeOf(out), ["b", "+ c", "  + a"]);
});

Deno.test("replication status lists standbys that replicate from each other last", async () => {
  const cycle = [
    { ...STREAMING, id: 4, name: "d", upstream_id: 5 },
    { ...STREAMING, id: 5, name: "e", upstream_id: 4 },
  ];

  const { out } = await runCtl("replication status", { members: [...cycle, ...MEMBERS] });

  assertEquals(treeOf(out), ["b", "+ c", "  + a", "d", "+ e"]);
});

Deno.test("dsn -r primary prints the primary's address", async () => {
  const { code, out } = await runCtl("dsn -r primary");

  assertEquals(code, EXIT.ok);
  assertEquals(out, "host=b port=5432\n");
});

Deno.test("dsn -r standby skips a standby in maintenance", async () => {
  const { code, out } = await runCtl("dsn -r standby");

  assertEquals(code, EXIT.ok);
  assertEquals(out, "host=c port=5432\n");
});

Deno.test("dsn -m prints the address of that member, even in maintenance", async () => {
  const { code, out } = await runCtl(`dsn -m ${IN_MAINTENANCE.id}`);

  assertEquals(code, EXIT.ok);
  assertEquals(out, "host=a port=5432\n");
});

Deno.test("dsn -m fails for an unknown member", async () => {
  const { code, out } = await runCtl("dsn -m 9");

  assertEquals(code, EXIT.failure);
  assertEquals(out, "");
});

Deno.test("dsn -r primary fails if the primary rejects connections", async () => {
  const { code, out } = await runCtl("dsn -r primary", { members: [{ ...PRIMARY, open: false }] });

  assertEquals(code, EXIT.failure);
  assertEquals(out, "");
});

Deno.test("dsn -r primary fails without a quorum", async () => {
  const { code, out } = await runCtl("dsn -r primary", { has_quorum: false });

  assertEquals(code, EXIT.noLeader);
  assertEquals(out, "");
});
