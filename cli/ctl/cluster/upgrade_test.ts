// `ctl upgrade`, against a fake cluster. With --check it guides a rolling upgrade of pgraft or of PostgreSQL's minor
// version. With --to it runs a major upgrade of PostgreSQL.
//
// The feature level is the version of the cluster's protocol. It may be raised once all nodes support the next.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type { UpgradeJson } from "../../../server/upgrade/schemas.ts";
import { fakeProblem, maskVolatile } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, type CtlTestResult, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

interface Versions {
  readonly pgraft: string;
  readonly maxFeatureLevel: number;
  readonly postgresql: string;
}

const NEW: Versions = { pgraft: "0.10.0", maxFeatureLevel: 3, postgresql: "17.10" };
const OLD: Versions = { ...NEW, pgraft: "0.9.0", maxFeatureLevel: 2 };

/** Runs `upgrade --check` on a cluster at feature level 2, whose nodes 1 to 3 have these versions. 1 is the primary. */
function check(versions: readonly Versions[], { downNode }: { downNode?: number } = {}): Promise<CtlTestResult> {
  const nodes = versions.map((version, index) => ({ id: index + 1, ...version }));
  // As in a real cluster, a node that is down may itself be restarted, and no other.
  const mayRestart = (id: number | null): object =>
    downNode === undefined || downNode === id
      ? { allowed: true }
      : fakeProblem(409, "conflict", { detail: `node ${downNode} is down` });

  const cluster = fakeRoutes({
    "GET /v1/cluster": {
      members: nodes.map(({ id, postgresql }) => ({
        id,
        kind: "database",
        role: id === 1 ? "primary" : "standby",
        postgresql_version: postgresql,
      })),
    },
    "GET /v1/nodes": {
      feature_level: 2,
      nodes: nodes.map(({ id, pgraft, maxFeatureLevel }) => ({
        id,
        version: pgraft,
        max_feature_level: maxFeatureLevel,
      })),
    },
    "GET /v1/restart": mayRestart(null),
    "GET /v1/restart?node=1": mayRestart(1),
    "GET /v1/restart?node=2": mayRestart(2),
    "GET /v1/restart?node=3": mayRestart(3),
  });
  return ctl(["upgrade", "--check"], cluster);
}

/** Returns the last two lines of `upgrade --check`, which name the next node and say whether to go ahead. */
function adviceIn(out: string): string[] {
  return out.trimEnd().split("\n").slice(-2);
}

/** Each is behind `NEW` in one respect. */
const OUTDATED: Record<string, Versions> = {
  "an older pgraft": { ...NEW, pgraft: "0.9.0" },
  "a release candidate": { ...NEW, pgraft: "0.10.0-rc.1" },
  "a lower feature level": { ...NEW, maxFeatureLevel: 2 },
  "an older PostgreSQL": { ...NEW, postgresql: "17.9" },
};

for (const [name, outdated] of Object.entries(OUTDATED)) {
  Deno.test(`upgrade --check starts with a standby if all nodes have ${name}`, async (t) => {
    const { code, out } = await check([outdated, outdated, outdated]);

    assertEquals(code, EXIT.ok);
    assertStringIncludes(out, "Start an upgrade with node 2");
    await assertWording(t, adviceIn(out));
  });

  Deno.test(`upgrade --check holds back a standby with ${name} while the upgraded one is down`, async (t) => {
    const { code, out } = await check([outdated, NEW, outdated], { downNode: 2 });

    assertEquals(code, EXIT.failure);
    assertStringIncludes(out, "node 3 is next");
    assertStringIncludes(out, "Do not restart a node yet: node 2 is down");
    await assertWording(t, adviceIn(out));
  });

  Deno.test(`upgrade --check names the primary once only it has ${name}`, async (t) => {
    const { code, out } = await check([outdated, NEW, NEW]);

    assertEquals(code, EXIT.ok);
    assertStringIncludes(out, "node 1 is next");
    await assertWording(t, adviceIn(out));
  });
}

Deno.test("upgrade --check waits for a node whose new version has not started", async (t) => {
  // A node that is down still shows the version that it ran before.
  const { code, out } = await check([NEW, NEW, NEW], { downNode: 2 });

  assertEquals(code, EXIT.failure);
  assertStringIncludes(out, "Do not restart a node yet: node 2 is down");
  await assertWording(t, out);
});

Deno.test("upgrade --check counts a node with the new pgraft as upgraded, despite an older PostgreSQL", async (t) => {
  const { out } = await check([OLD, { ...NEW, postgresql: "17.9" }, OLD]);

  assertStringIncludes(out, "Nodes left to upgrade: 3, 1.");
  await assertWording(t, out);
});

Deno.test("upgrade --check offers the next feature level when all nodes support it", async () => {
  const { out } = await check([NEW, NEW, NEW]);

  assertStringIncludes(out, "pgraft ctl upgrade level");
});

Deno.test("upgrade --check does not offer a feature level that one node lacks", async () => {
  const { out } = await check([NEW, NEW, OLD]);

  assert(!out.includes("pgraft ctl upgrade level"), out);
});

/** A major upgrade from 15 to 18 that has just begun. Its times are arbitrary. */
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
/** A trial run of pg_upgrade has succeeded. */
const REHEARSED: UpgradeJson = { ...STARTED, stage: "rehearsed", notes: ["A slot will be gone"] };
/** The new version accepts connections, and node 3 keeps the old one for a rollback. */
const UPGRADED: UpgradeJson = { ...STARTED, stage: "open", pause_ms: 3000, rollback_node_id: 3, analyzed: true };

interface UpgradeResult extends CtlTestResult {
  /** The paths of the requests that change the cluster, which a dry run does not. */
  readonly changes: string[];
  /** The lines of stdout, and then those of stderr. */
  readonly lines: string[];
}

/** Runs a ctl command, without a terminal, against a node that accepts any request and reports `upgrade`. */
async function run(line: string, upgrade: UpgradeJson): Promise<UpgradeResult> {
  const node = fakeRoutes({
    "POST /v1/upgrade": { upgrade: STARTED },
    "GET /v1/upgrade": { upgrade },
    "POST /v1/router/preflight": { movable: 2, unmovable: [], missing: [] },
    "POST /v1/upgrade/cancel": { upgrade: { ...STARTED, stage: "failed" } },
    "POST /v1/upgrade/finish": { upgrade: { ...STARTED, stage: "finished" } },
    "POST /v1/upgrade/rollback": { since_ms: 4000, commits: 7 },
  });
  const result = await ctl(line.split(" "), node);

  const changes = result.seen
    .filter(({ method, path }) => method === "POST" && path.startsWith("/v1/upgrade"))
    .filter(({ body }) => !JSON.stringify(body).includes('"dry_run":true'))
    .map(({ path }) => path);
  return { ...result, changes, lines: maskVolatile(result.out + result.err).trimEnd().split("\n") };
}

const READ_ONLY_COMMANDS = [
  { line: "upgrade --to 18 --dry-run", upgrade: REHEARSED, report: "PostgreSQL 15 will be upgraded to 18" },
  { line: "upgrade --to 18 --dry-run --yes", upgrade: REHEARSED, report: "PostgreSQL 15 will be upgraded to 18" },
  { line: "upgrade status", upgrade: UPGRADED, report: "The cluster runs PostgreSQL 18" },
  { line: "upgrade rollback --dry-run", upgrade: UPGRADED, report: "WILL BE DISCARDED" },
];

for (const { line, upgrade, report } of READ_ONLY_COMMANDS) {
  Deno.test(`${line} reports without changing anything`, async (t) => {
    const { code, out, changes, lines } = await run(line, upgrade);

    assertEquals(code, EXIT.ok);
    assertEquals(changes, []);
    assertStringIncludes(out, report);
    await assertWording(t, lines);
  });
}

const UNCONFIRMED_COMMANDS = [
  { line: "upgrade --to 18", upgrade: REHEARSED },
  { line: "upgrade finish", upgrade: UPGRADED },
  { line: "upgrade rollback", upgrade: UPGRADED },
];

for (const { line, upgrade } of UNCONFIRMED_COMMANDS) {
  Deno.test(`${line} changes nothing without --yes`, async (t) => {
    const { code, err, changes, lines } = await run(line, upgrade);

    assertEquals(code, EXIT.usage);
    assertEquals(changes, []);
    assertStringIncludes(err, "--yes");
    await assertWording(t, lines);
  });
}

const CHANGING_COMMANDS = [
  { line: "upgrade --to 18 --keep-old --yes", upgrade: UPGRADED, path: "/v1/upgrade" },
  { line: "upgrade cancel", upgrade: STARTED, path: "/v1/upgrade/cancel" },
  { line: "upgrade finish --yes", upgrade: UPGRADED, path: "/v1/upgrade/finish" },
  { line: "upgrade rollback --yes", upgrade: UPGRADED, path: "/v1/upgrade/rollback" },
];

for (const { line, upgrade, path } of CHANGING_COMMANDS) {
  Deno.test(`${line} requests its change once`, async (t) => {
    const { code, changes, lines } = await run(line, upgrade);

    assertEquals(code, EXIT.ok);
    assertEquals(changes, [path]);
    await assertWording(t, lines);
  });
}

Deno.test("upgrade --to fails with the reason if the upgrade is aborted", async (t) => {
  const failed: UpgradeJson = {
    ...STARTED,
    stage: "failed",
    steps: [...STARTED.steps, { stage: "failed", text: "A library is missing", at_ms: 2000 }],
  };

  const { code, err, changes, lines } = await run("upgrade --to 18 --yes", failed);

  assertEquals(code, EXIT.failure);
  assertEquals(changes, ["/v1/upgrade"]);
  assertStringIncludes(err, "A library is missing");
  await assertWording(t, lines);
});

Deno.test("upgrade rejects an option that would be ignored, before it sends a request", async () => {
  for (const args of ["--yes", "--to 18 --check", "cancel --dry-run", "--dry-run cancel", "--to 18 finish --yes"]) {
    const { code, seen } = await run(`upgrade ${args}`, UPGRADED);

    assertEquals(code, EXIT.usage, args);
    assertEquals(seen, [], args);
  }
});
