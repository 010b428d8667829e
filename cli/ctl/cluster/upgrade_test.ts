import { assertEquals, assertStringIncludes } from "@std/assert";
import type { UpgradeJson } from "../../../server/upgrade/schemas.ts";
import { fakeProblem, type FakeResponder, maskVolatile } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, type CtlTestResult, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

type Versions = readonly [pgraft: string, max_feature_level: number, postgresql: string];

const NEW: Versions = ["0.10.0", 3, "17.10"];

/** Node 1 is the primary. As in a real cluster, a node that is down may itself be restarted, and no other. */
function clusterOf(versions: readonly Versions[], down: number | null = null): FakeResponder {
  const verdict = (node: number | null) =>
    down === null || down === node
      ? { allowed: true }
      : fakeProblem(409, "conflict", { detail: `node ${down} is down` });
  return fakeRoutes({
    "GET /v1/cluster": {
      members: versions.map(([, , postgresql_version], index) => ({
        id: index + 1,
        kind: "database",
        role: index === 0 ? "primary" : "standby",
        postgresql_version,
      })),
    },
    "GET /v1/nodes": {
      feature_level: 2,
      nodes: versions.map(([version, max_feature_level], index) => ({ id: index + 1, version, max_feature_level })),
    },
    "GET /v1/restart": verdict(null),
    ...Object.fromEntries([1, 2, 3].map((node) => [`GET /v1/restart?node=${node}`, verdict(node)])),
  });
}

Deno.test("upgrade --check names the next node, the primary last, and says whether to wait", async (t) => {
  // Each is older than NEW in one respect.
  const older: Versions[] = [
    ["0.9.0", 3, "17.10"],
    ["0.10.0-rc.1", 3, "17.10"],
    ["0.10.0", 2, "17.10"],
    ["0.10.0", 3, "17.9"],
  ];
  const advice: Record<string, string[]> = {};

  for (const old of older) {
    const cases: [name: string, versions: Versions[], down: number | null][] = [
      ["none upgraded", [old, old, old], null],
      ["node 2 upgraded and down", [old, NEW, old], 2],
      ["only the primary left", [old, NEW, NEW], null],
    ];
    for (const [name, versions, down] of cases) {
      const result = await ctl(["upgrade", "--check"], clusterOf(versions, down));
      advice[`${old}: ${name}`] = result.out.trimEnd().split("\n").slice(-2);
      assertEquals(result.code, down === null ? 0 : 1, result.err);
    }
  }

  await assertWording(t, advice);
});

Deno.test("upgrade --check waits for a node whose new version has not started", async (t) => {
  const { code, out } = await ctl(["upgrade", "--check"], clusterOf([NEW, NEW, NEW], 2));
  await assertWording(t, out);
  assertEquals(code, 1);
});

Deno.test("upgrade --check continues with a node that has the new pgraft and an older PostgreSQL", async (t) => {
  const old: Versions = ["0.9.0", 2, "17.10"];
  const { out } = await ctl(["upgrade", "--check"], clusterOf([old, ["0.10.0", 3, "17.9"], old]));

  await assertWording(t, out);
});

const STARTED: UpgradeJson = {
  number: 1,
  stage: "preparing",
  from: 15,
  to: 18,
  dry_run: false,
  author: "ann",
  rehearsal_ms: 2000,
  pause_ms: null,
  rollback_node_id: null,
  analyzed: false,
  analyzing: false,
  expected_pause_ms: 3000,
  notes: [],
  steps: [{ stage: "preparing", text: "The members check", at_ms: 1000 }],
};
const OPEN: Partial<UpgradeJson> = { stage: "open", pause_ms: 3000, rollback_node_id: 3, analyzed: true };

/** A fake node that accepts an upgrade, and then reports it in `finalState`. */
function upgradeEndingIn(finalState: Partial<UpgradeJson>): FakeResponder {
  return fakeRoutes({
    "POST /v1/upgrade": { upgrade: STARTED },
    "GET /v1/upgrade": { upgrade: { ...STARTED, ...finalState } },
    "POST /v1/router/preflight": { movable: 2, unmovable: [], missing: [] },
    "POST /v1/upgrade/cancel": { upgrade: { ...STARTED, stage: "failed" } },
    "POST /v1/upgrade/finish": { upgrade: { ...STARTED, stage: "finished" } },
    "POST /v1/upgrade/rollback": { since_ms: 4000, commits: 7 },
  });
}

/** The requests that change the cluster. */
function changesOf({ seen }: CtlTestResult): string[] {
  return seen.filter(({ method, path, body }) =>
    method === "POST" && path.startsWith("/v1/upgrade") && !JSON.stringify(body).includes('"dry_run":true')
  ).map(({ path }) => path);
}

Deno.test("upgrade and its subcommands say what happens, and change nothing unless confirmed", async (t) => {
  const rehearsed: Partial<UpgradeJson> = { stage: "rehearsed", notes: ["A slot will be gone"] };
  const failed: Partial<UpgradeJson> = {
    stage: "failed",
    steps: [...STARTED.steps, { stage: "failed", text: "A library is missing", at_ms: 2000 }],
  };
  const cases: [line: string, finalState: Partial<UpgradeJson>, code: number, changes: string[]][] = [
    ["--to 18 --dry-run", rehearsed, 0, []],
    ["--to 18 --dry-run --yes", rehearsed, 0, []],
    ["--to 18", rehearsed, 2, []],
    ["--to 18 --keep-old --yes", OPEN, 0, ["/v1/upgrade"]],
    ["--to 18 --yes", failed, 1, ["/v1/upgrade"]],
    ["status", OPEN, 0, []],
    ["cancel", {}, 0, ["/v1/upgrade/cancel"]],
    ["finish", OPEN, 2, []],
    ["finish --yes", OPEN, 0, ["/v1/upgrade/finish"]],
    ["rollback --dry-run", OPEN, 0, []],
    ["rollback", OPEN, 2, []],
    ["rollback --yes", OPEN, 0, ["/v1/upgrade/rollback"]],
  ];
  const outputs: Record<string, string[]> = {};

  for (const [line, finalState, code, changes] of cases) {
    const result = await ctl(["upgrade", ...line.split(" ")], upgradeEndingIn(finalState));
    outputs[line] = maskVolatile(result.out + result.err).trimEnd().split("\n");
    assertEquals([result.code, changesOf(result)], [code, changes], line);
    if (code === 2) assertStringIncludes(result.err, "--yes");
  }

  await assertWording(t, outputs);
});

Deno.test("upgrade rejects an option that would be ignored, before it sends a request", async () => {
  for (const line of ["--yes", "--to 18 --check", "cancel --dry-run", "--dry-run cancel", "--to 18 finish --yes"]) {
    const { code, seen } = await ctl(["upgrade", ...line.split(" ")], upgradeEndingIn(OPEN));
    assertEquals([code, seen], [2, []], line);
  }
});

Deno.test("upgrade --check offers the next feature level only when all nodes have it", async () => {
  const offers = async (versions: Versions[]): Promise<boolean> =>
    (await ctl(["upgrade", "--check"], clusterOf(versions))).out.includes("pgraft ctl upgrade level");
  assertEquals([await offers([NEW, NEW, NEW]), await offers([NEW, NEW, ["0.9.0", 2, "17.10"]])], [true, false]);
});
