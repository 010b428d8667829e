// One fault often shows as several symptoms. These tests check that its cause becomes the finding, which is what an
// operator sees, and that the symptoms which follow from it are listed as its consequences.
//
// Each test changes a healthy cluster of the primary n1 and the standbys n2 and n3. In a change, `measured` and
// `server` describe n1's host and PostgreSQL, `each` describes any node by its ID, and `ids` lists the nodes.
// `clusterWith()` returns the status of the changed cluster, with its findings. The code "server" means that PostgreSQL
// on a node is not working, and "degraded" that commits have no synchronous standby.

import { assert, assertEquals, assertNotEquals, assertStringIncludes } from "@std/assert";
import type { UpgradeStage } from "../../../pg/cluster/mod.ts";
import { type FactsChange, factsWith, SAMPLE_SLOT } from "../../../tests/kits/server/facts_kit.ts";
import {
  checkViewsAgree,
  clusterWith,
  failoverRecord,
  notWritable,
  UNREACHABLE,
} from "../../../tests/kits/server/findings_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { rateCluster } from "../../sql/functions/health_monitor.ts";
import type { SymptomJson } from "../../status/finding_schemas.ts";
import { Findings } from "./findings.ts";
import { logFindings } from "./log.ts";
import { FINDINGS_GAUGE } from "./metrics.ts";
import { summarizeCluster } from "./summary.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const MB = 1024 ** 2;

// The states of a node.
const DEAD = { ...UNREACHABLE, role: "none" } as const;
const HUNG = { status_message: "PostgreSQL did not answer", status_code: "postgresql_unresponsive" } as const;
const LAGGING = { lag_bytes: 99 * MB };
const FULL_DISK = { disks: [{ directory: "", path: "/data", usage: { freeBytes: 0, sizeBytes: 100 * MB } }] };
const CUT_OFF_FROM_N1 = {
  state: "running",
  status_message: "It does not reach PostgreSQL on node 1",
  unreachableUpstream: 1,
} as const;
/** A node that has stopped streaming and waits, so that a new primary can be chosen. */
const SEALED = { state: "waiting", status_message: "Sealed" } as const;
const STOPPED_FOR_UPGRADE = {
  role: "none",
  state: "stopped",
  status_message: "Under way: upgrade",
  status_code: "in_progress",
} as const;
/** A standby that a major upgrade has left on the old version, so that the upgrade can be rolled back. */
const KEPT_FOR_ROLLBACK = {
  ...STOPPED_FOR_UPGRADE,
  postgresql_version: "15.18",
  status_message: "It keeps PostgreSQL 15",
  status_code: "error",
} as const;

/** An inactive replication slot that pgraft has not created. */
const FOREIGN_SLOT = { ...SAMPLE_SLOT, name: "old", active: false, retained_bytes: 900 * MB, safe_bytes: null };
/** The slot on n1 from which n2 streams. It is close to its limit: `safe_bytes` is how much more it may retain. */
const INACTIVE_SLOT_OF_N2 = { ...FOREIGN_SLOT, name: "pgraft_2", managed: true, safe_bytes: MB };
const ARCHIVE_BEHIND = [{
  severity: "problem",
  code: "backup_behind",
  title: "the archive ends 5 min ago",
  text: "",
}] as const;
const NO_PRIMARY = notWritable("no_primary", { primary: null });
/** A failover away from n1 that has just begun: no successor is chosen, and none accepts clients. */
const N1_NOT_YET_REPLACED = failoverRecord({ agoMs: 0, from: 1, grantedAtMs: null, openedAtMs: null });
const DEAD_PRIMARY: FactsChange = { each: { 1: DEAD }, cluster: notWritable("primary_unresponsive") };

/**
 * An upgrade from PostgreSQL 15 to 18. At the stage "paused", the servers are stopped. At "open", the new version
 * accepts clients. `keptId` is the standby that stays on the old version for a rollback.
 */
function upgradeAt(stage: UpgradeStage, { keptId }: { keptId?: number } = {}): Pick<FactsChange, "upgrade"> {
  const kept = keptId ? { id: keptId, incarnation: 1 } : null;
  return {
    upgrade: {
      stage,
      isDryRun: false,
      formerMajor: 15,
      isAnalyzed: false,
      failedAnalyses: 0,
      kept,
      steps: [{ stage, event: { kind: "preparing" }, atMs: 0 }],
      primary: { id: 1, incarnation: 1 },
      to: { major: 18, binDir: null },
    },
  };
}

interface Case {
  readonly name: string;
  readonly change: FactsChange;
  /** Each finding in order, with its consequences. Both are written as a code, followed by the node if there is one. */
  readonly expected: Record<string, string[]>;
}

const CASES: readonly Case[] = [
  // Faults of a standby.
  {
    name: "a dead standby explains its inactive slot",
    change: { each: { 2: DEAD }, server: { slots: [INACTIVE_SLOT_OF_N2] } },
    expected: { "node_unreachable n2": ["slot n1"] },
  },
  {
    name: "a dead standby does not explain a foreign slot",
    change: { each: { 2: DEAD }, server: { slots: [FOREIGN_SLOT] } },
    expected: { "node_unreachable n2": [], "slot n1": [] },
  },
  {
    name: "a dead standby does not explain the lag of another",
    change: { each: { 2: DEAD, 3: LAGGING } },
    expected: { "node_unreachable n2": [], "lag n3": [] },
  },
  {
    name: "the death of the only standby explains unconfirmed commits",
    change: {
      ids: [1, 2],
      each: { 2: DEAD },
      cluster: { sync: { mode: "quorum", standbys: [], required: 0, degraded: true } },
    },
    expected: { "node_unreachable n2": ["degraded"] },
  },
  {
    name: "a dead standby explains blocked commits",
    change: { each: { 2: DEAD }, cluster: notWritable("commits_blocked") },
    expected: { "node_unreachable n2": ["not_writable"] },
  },
  {
    name: "a dead standby does not explain refused logins",
    change: { each: { 2: DEAD }, cluster: notWritable("logins_refused") },
    expected: { "not_writable": [], "node_unreachable n2": [] },
  },
  {
    name: "a dead standby explains the lack of a failover candidate",
    // `candidates` counts the standbys that may be promoted.
    change: { each: { 2: DEAD }, candidates: 0 },
    expected: { "node_unreachable n2": ["no_candidate"] },
  },
  {
    name: "a dead standby that may never be promoted does not explain the lack of a candidate",
    change: { each: { 2: { ...DEAD, tags: { nofailover: true } } }, candidates: 0 },
    expected: { "node_unreachable n2": [], "no_candidate": [] },
  },
  {
    name: "a hung standby explains its slot and its lag",
    change: { each: { 2: { ...HUNG, ...LAGGING } }, server: { slots: [INACTIVE_SLOT_OF_N2] } },
    expected: { "server n2": ["slot n1", "lag n2"] },
  },
  {
    name: "a lagging standby explains the lag of one that streams from it",
    change: { each: { 2: LAGGING, 3: { ...LAGGING, upstream_id: 2 } } },
    expected: { "lag n2": ["lag n3"] },
  },
  {
    name: "a standby that is cut off from a working primary is its own finding",
    change: { each: { 2: CUT_OFF_FROM_N1 } },
    expected: { "server n2": [] },
  },
  {
    name: "a standby that runs without streaming is its own finding",
    change: { each: { 2: { state: "running" } } },
    expected: { "server n2": [] },
  },

  // Faults of the primary or of the quorum.
  {
    name: "a dead primary explains the outage and its effects, but not a paused failover",
    change: {
      each: { 1: DEAD, 2: CUT_OFF_FROM_N1, 3: CUT_OFF_FROM_N1 },
      cluster: notWritable("primary_unresponsive", { paused: true }),
      backupProblems: ARCHIVE_BEHIND,
    },
    expected: { "node_unreachable n1": ["not_writable", "server n2", "server n3", "backup_behind"], "paused": [] },
  },
  {
    name: "a dead primary does not explain a hung standby",
    change: { each: { 1: DEAD, 2: CUT_OFF_FROM_N1, 3: HUNG }, cluster: notWritable("primary_unresponsive") },
    expected: { "node_unreachable n1": ["not_writable", "server n2"], "server n3": [] },
  },
  {
    name: "a dead primary does not explain a standby that cannot be measured",
    change: { each: { 1: DEAD, 2: { failure: "Timed out" } }, cluster: notWritable("primary_unresponsive") },
    expected: { "node_unreachable n1": ["not_writable"], "state_unknown n2": [] },
  },
  {
    name: "a dead primary explains standbys that wait for a failover",
    change: { each: { 1: DEAD, 2: SEALED, 3: SEALED }, cluster: NO_PRIMARY, history: [N1_NOT_YET_REPLACED] },
    expected: { "node_unreachable n1": ["not_writable", "server n2", "server n3"] },
  },
  {
    name: "the outage is the finding while a live primary restarts",
    change: { each: { 1: SEALED, 2: SEALED }, cluster: NO_PRIMARY, history: [N1_NOT_YET_REPLACED] },
    expected: { "not_writable": ["server n1", "server n2"] },
  },
  {
    name: "a lost quorum explains everything that the remaining standby sees",
    change: {
      each: { 1: DEAD, 2: CUT_OFF_FROM_N1, 3: DEAD },
      cluster: notWritable("no_quorum"),
      backupProblems: ARCHIVE_BEHIND,
    },
    expected: { "no_quorum": ["server n2", "backup_behind"] },
  },
  {
    name: "a lost quorum explains a primary that accepts no clients",
    change: {
      each: { 1: { open: false, status_message: "Closed" }, 2: DEAD, 3: DEAD },
      cluster: notWritable("no_quorum"),
    },
    expected: { "no_quorum": ["server n1"] },
  },

  // Exhausted resources. A wait for a CPU counts from 1000 ms, or from 250 ms on a node at its CPU limit.
  {
    name: "a primary without free connections explains refused logins",
    change: { server: { connections: 95, connectionLimit: 95 }, cluster: notWritable("logins_refused") },
    expected: { "connections n1": ["not_writable"] },
  },
  {
    name: "long waits for a CPU explain a failed measurement",
    change: { each: { 2: { cpuWaitMs: 1000, failure: "It did not answer" } } },
    expected: { "cpu n2": ["state_unknown n2"] },
  },
  {
    name: "short waits for a CPU are a finding only on a node at its CPU limit",
    change: { each: { 1: { cpuWaitMs: 250 }, 2: { cpuWaitMs: 250, throttledAtCores: 1 } } },
    expected: { "cpu n2": [] },
  },
  {
    name: "a primary's full disk explains its failure and the outage",
    change: {
      each: { 1: { ...FULL_DISK, state: "failed", status_message: "No space" }, 2: CUT_OFF_FROM_N1 },
      cluster: notWritable("primary_unresponsive"),
    },
    expected: { "disk n1": ["not_writable", "server n1", "server n2"] },
  },
  {
    name: "a disk that is only low on space does not explain a hung server",
    change: {
      each: {
        2: { ...HUNG, disks: [{ directory: "", path: "/data", usage: { freeBytes: 99 * MB, sizeBytes: 9999 * MB } }] },
      },
    },
    expected: { "disk n2": [], "server n2": [] },
  },
  {
    name: "a disk that refuses writes is a finding although it has space",
    change: {
      measured: {
        isRaftDiskFull: true,
        disks: [{ directory: "node", path: "/data", usage: { freeBytes: 99 * MB, sizeBytes: 100 * MB } }],
      },
    },
    expected: { "disk n1": [] },
  },
  {
    name: "a key-value store near its quota is its own finding",
    change: { keys: { bytes: 90, quotaBytes: 100 } },
    expected: { "kv_quota": [] },
  },

  // Major upgrades.
  {
    name: "the preparation of an upgrade is its own finding",
    change: upgradeAt("preparing"),
    expected: { "upgrade": [] },
  },
  {
    name: "an upgrade explains the outage while it has stopped the servers",
    change: {
      ...upgradeAt("paused"),
      each: { 1: STOPPED_FOR_UPGRADE, 2: STOPPED_FOR_UPGRADE, 3: STOPPED_FOR_UPGRADE },
      cluster: NO_PRIMARY,
    },
    expected: { "upgrade": ["not_writable"] },
  },
  {
    name: "an upgrade does not explain a dead standby",
    change: {
      ...upgradeAt("paused"),
      each: { 1: STOPPED_FOR_UPGRADE, 2: DEAD, 3: STOPPED_FOR_UPGRADE },
      cluster: NO_PRIMARY,
    },
    expected: { "node_unreachable n2": [], "upgrade": ["not_writable"] },
  },
  {
    name: "a standby that is kept for a rollback explains its inactive slot",
    change: {
      ...upgradeAt("open", { keptId: 2 }),
      each: { 2: KEPT_FOR_ROLLBACK },
      server: { slots: [INACTIVE_SLOT_OF_N2] },
    },
    expected: { "rollback_standby n2": ["slot n1"] },
  },
  {
    name: "a standby that is kept for a rollback is only reported as unreachable if it dies",
    change: { ...upgradeAt("open", { keptId: 2 }), each: { 2: DEAD } },
    expected: { "node_unreachable n2": [] },
  },
  {
    name: "the old files of an unfinished upgrade are their own finding",
    change: upgradeAt("open"),
    expected: { "upgrade_files": [] },
  },
];

function nameOf({ code, member }: SymptomJson): string {
  return member ? `${code} ${member}` : code;
}

for (const { name, change, expected } of CASES) {
  Deno.test(name, async (t) => {
    const { findings } = clusterWith(change);

    const grouped = findings.map((finding) => [nameOf(finding), finding.consequences.map(nameOf)]);
    assertEquals(grouped, Object.entries(expected));
    for (const { text, consequences } of findings) {
      for (const { title } of consequences) assertStringIncludes(text, title);
    }
    // The command line, SQL and the metrics must show the same findings.
    await checkViewsAgree(t, change);
  });
}

Deno.test("standbys that wait for a new primary are consequences of the outage", async (t) => {
  const waiting = { state: "running", status_message: "Waiting", status_code: "error", awaitsPrimary: true } as const;

  const { findings } = clusterWith({ each: { 2: waiting, 3: waiting }, cluster: NO_PRIMARY });

  assertEquals(findings.map(({ code }) => code), ["not_writable"]);
  assertEquals(findings[0]?.consequences.map(nameOf), ["server n2", "server n3"]);
  await assertWording(t, findings[0]?.consequences.map(({ title }) => title));
});

Deno.test("a finding counts as an outage if one of its consequences is", async (t) => {
  const cluster = clusterWith(DEAD_PRIMARY);

  assertEquals(summarizeCluster(cluster).level, "down");
  assertEquals(rateCluster(cluster).overall_status, "critical");
  assertStringIncludes(cluster.findings[0]?.text ?? "", "Consequences: clients cannot write");
  await assertWording(t, cluster.findings[0]?.text);
});

Deno.test("the metrics label a consequence with its cause", () => {
  const { findings } = clusterWith(DEAD_PRIMARY);

  assertEquals(FINDINGS_GAUGE.read(findings), [
    { labels: { code: "node_unreachable", severity: "problem", node: "n1", cause: "" }, value: 1 },
    { labels: { code: "not_writable", severity: "problem", node: "", cause: "node_unreachable" }, value: 1 },
  ]);
});

Deno.test("logFindings() logs a consequence as an event of its own", () => {
  const { findings } = clusterWith(DEAD_PRIMARY);
  const events: { code: unknown; node: unknown; cause: unknown; detail: unknown }[] = [];

  logFindings((_level, code, _message, fields) => {
    events.push({ code, node: fields?.affected_node ?? null, cause: fields?.caused_by, detail: fields?.detail });
  }, findings);

  assertEquals(events.map(({ code, node, cause }) => ({ code, node, cause })), [
    { code: "node_unreachable", node: "n1", cause: undefined },
    { code: "not_writable", node: null, cause: "node_unreachable" },
  ]);
  // A finding's whole text would repeat the consequence.
  for (const { detail } of events) assertNotEquals(detail, findings[0]?.text);
});

Deno.test("the doctor fails a check whose symptom is listed under a cause in another check", () => {
  const facts = factsWith({ each: { 2: { ...FULL_DISK, ...HUNG } }, isDoctor: true });

  const { checks } = new Findings().byCheck(facts);

  // The hung server belongs to "nodes", but is listed as a consequence of the full disk.
  const failed = checks.filter(({ status }) => status === "problem");
  assertEquals(failed.map(({ name, findings }) => ({ name, findingCount: findings.length })), [
    { name: "nodes", findingCount: 0 },
    { name: "disks", findingCount: 1 },
  ]);
});

Deno.test("the doctor does not advise a restart of a standby that an upgrade has left on the old version", () => {
  for (const upgrade of [upgradeAt("open", { keptId: 2 }), upgradeAt("committed")]) {
    const findings = new Findings().of(factsWith({ ...upgrade, each: { 2: KEPT_FOR_ROLLBACK }, isDoctor: true }));

    const codes = findings.map(({ code }) => code);
    assert(!codes.includes("old_postgresql"));
    assert(!codes.includes("server"));
  }
});
