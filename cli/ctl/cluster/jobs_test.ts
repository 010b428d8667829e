// Restarts and switchovers that are scheduled as jobs, against a fake node. A job of the kind "site" is a switchover to
// another data center.

import { assertEquals } from "@std/assert";
import type { FakeResponder } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../../tests/kits/cli/ctl_kit.ts";
import { EXIT } from "../../framework/failure.ts";

const WAITING = { state: "waiting", at_ms: 0, what: "", text: "", author: "", nodes: [] };
const RESTART_JOB = { ...WAITING, id: 1, kind: "restart" };
const SWITCHOVER_JOB = { ...WAITING, id: 2, kind: "switchover" };
const SITE_JOB = { ...WAITING, id: 3, kind: "site" };
const FINISHED_JOB = { ...WAITING, id: 4, kind: "restart", state: "done" };

/** Lists the jobs above and no nodes, and accepts every change. */
const NODE: FakeResponder = ({ method }) => {
  if (method !== "GET") return Response.json(RESTART_JOB);
  return Response.json({ jobs: [RESTART_JOB, SWITCHOVER_JOB, SITE_JOB, FINISHED_JOB], nodes: [] });
};

/** Runs a ctl command. Returns its exit code, and the requests that it has sent other than reads. */
async function run(line: string): Promise<{ code: number; changes: string[] }> {
  const { code, seen } = await ctl(line.split(" "), NODE);
  const changes = seen.filter(({ method }) => method !== "GET").map(({ method, path }) => `${method} ${path}`);
  return { code, changes };
}

Deno.test("restart cancel cancels only the waiting restart", async () => {
  assertEquals(await run("restart cancel"), { code: EXIT.ok, changes: [`DELETE /v1/schedule/${RESTART_JOB.id}`] });
});

Deno.test("restart --dry-run cancel cancels nothing", async () => {
  assertEquals(await run("restart --dry-run cancel"), { code: EXIT.ok, changes: [] });
});

Deno.test("switchover cancel cancels the switchovers to a node and to a site", async () => {
  assertEquals(await run("switchover cancel"), {
    code: EXIT.ok,
    changes: [`DELETE /v1/schedule/${SWITCHOVER_JOB.id}`, `DELETE /v1/schedule/${SITE_JOB.id}`],
  });
});

Deno.test("switchover cancel ID cancels only that job", async () => {
  assertEquals(await run(`switchover cancel ${SITE_JOB.id}`), {
    code: EXIT.ok,
    changes: [`DELETE /v1/schedule/${SITE_JOB.id}`],
  });
});

Deno.test("switchover jobs changes nothing", async () => {
  assertEquals(await run("switchover jobs"), { code: EXIT.ok, changes: [] });
});

Deno.test("switchover --site --at checks the switchover before it schedules it", async () => {
  assertEquals(await run("switchover --site west --at 03:00 --yes"), {
    code: EXIT.ok,
    changes: ["POST /v1/dry-run", "POST /v1/schedule"],
  });
});

Deno.test("switchover --site cannot be combined with a node", async () => {
  assertEquals(await run("switchover 2 --site west --yes"), { code: EXIT.usage, changes: [] });
  assertEquals(await run("switchover --leader 1 --site west --yes"), { code: EXIT.usage, changes: [] });
});

Deno.test("a mistyped subcommand fails as an unknown node instead of running its parent command", async () => {
  assertEquals(await run("failover puase --yes"), { code: EXIT.failure, changes: [] });
  assertEquals(await run("restart cancle --yes"), { code: EXIT.failure, changes: [] });
  assertEquals(await run("switchover job --yes"), { code: EXIT.failure, changes: [] });
});
