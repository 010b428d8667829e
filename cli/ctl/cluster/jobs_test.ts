import { assertEquals } from "@std/assert";
import { ctl } from "../../../tests/kits/cli/ctl_kit.ts";

const JOB = { id: 1, kind: "restart", state: "waiting", at_ms: 0, what: "", text: "", author: "", nodes: [] };
const JOBS = [
  JOB,
  { ...JOB, id: 2, kind: "switchover" },
  { ...JOB, id: 3, kind: "site" },
  { ...JOB, id: 4, state: "done" },
];

/** Command lines, with their exit codes and the requests that they send other than GET. */
const CASES: Array<[string, number, string[]]> = [
  ["restart cancel", 0, ["DELETE /v1/schedule/1"]],
  ["restart --dry-run cancel", 0, []],
  ["switchover cancel", 0, ["DELETE /v1/schedule/2", "DELETE /v1/schedule/3"]],
  ["switchover cancel 3", 0, ["DELETE /v1/schedule/3"]],
  ["switchover jobs", 0, []],
  ["switchover --site west --at 03:00 --yes", 0, ["POST /v1/dry-run", "POST /v1/schedule"]],
  ["switchover 2 --site west --yes", 2, []],
  ["switchover --leader 1 --site west --yes", 2, []],
  // A mistyped subcommand is an unknown node, so the parent command never runs.
  ["failover puase --yes", 1, []],
  ["restart cancle --yes", 1, []],
  ["switchover job --yes", 1, []],
];

for (const [line, exitCode, requests] of CASES) {
  Deno.test(`ctl ${line} exits with ${exitCode} and sends ${requests.join(", ") || "no change"}`, async () => {
    const { code, err, seen } = await ctl(
      line.split(" "),
      ({ method }) => Response.json(method === "GET" ? { jobs: JOBS, nodes: [] } : JOB),
    );

    assertEquals(code, exitCode, err);
    assertEquals(
      seen.filter(({ method }) => method !== "GET").map(({ method, path }) => `${method} ${path}`),
      requests,
    );
  });
}
