// Tests how findings are derived from the facts about a cluster. A finding is something that an operator should know.
// Its severity is problem, warning or notice.
//
// Each test changes a healthy cluster of the primary n1 and the standbys n2 and n3. In a change, `measured` and
// `server` describe n1's host and PostgreSQL, `member` describes n2, and `each` any node by its ID. `clusterWith()`
// returns the status of the changed cluster, with its findings, worst first. `factsWith()` returns only its facts.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { NO_TAGS } from "../../../pg/cluster/mod.ts";
import { type FactsChange, factsWith, measuredWith, SAMPLE_SLOT } from "../../../tests/kits/server/facts_kit.ts";
import { clusterWith, failoverRecord, notWritable, UNREACHABLE } from "../../../tests/kits/server/findings_kit.ts";
import { rateCluster } from "../../sql/functions/health_monitor.ts";
import type { FindingJson } from "../../status/finding_schemas.ts";
import { tagsToJson } from "../../status/node.ts";
import { findingsToAnnounce } from "../webhook/notifications.ts";
import { Findings, withMeasurements } from "./findings.ts";
import { FINDINGS_GAUGE } from "./metrics.ts";

const MB = 1024 ** 2;
const HOUR_MS = 3_600_000;
/** Commits proceed although no standby confirms them. */
const NO_SYNC_STANDBY = { mode: "quorum", standbys: [], required: 0, degraded: true } as const;
const HUNG = { status_message: "PostgreSQL did not answer", status_code: "postgresql_unresponsive" } as const;
const REJECTED_CONFIG = { version: 1, pending_restart: [], pending_on_primary: [], error: "too large" };

function codesOf(findings: readonly { code: string }[]): string[] {
  return findings.map(({ code }) => code);
}

const NEEDS_OPERATOR: Record<string, FactsChange> = {
  "a paused failover": { cluster: { paused: true } },
  "the lack of a leader": { cluster: notWritable("no_leader") },
  "the lack of a synchronous standby": { cluster: { sync: NO_SYNC_STANDBY } },
  "a server that is still starting": { member: { state: "starting" } },
  "a server that is stopped for maintenance": { member: { state: "stopped", maintenance: true } },
  "a server with an error message": { member: { status_message: "It waits" } },
  "a rejected configuration": { member: { config: REJECTED_CONFIG } },
  "WAL that is missing from the archive": {
    backupProblems: [{ severity: "problem", code: "backup_wal_missing", title: "", text: "" }],
  },
};

for (const [name, change] of Object.entries(NEEDS_OPERATOR)) {
  Deno.test(`${name} is a problem`, () => {
    assertEquals(clusterWith(change).findings[0]?.severity, "problem");
  });
}

Deno.test("a failed measurement is a problem", () => {
  const { findings } = clusterWith({ measured: { failure: "Timed out" } });

  assertEquals(codesOf(findings), ["state_unknown"]);
  assertEquals(findings[0]?.severity, "problem");
});

const INCOMPLETE_MEASUREMENTS = {
  "nothing is measured": {},
  "its server is not measured": { disks: [] },
  "its disk usage is unknown": { ...measuredWith(), disks: [{ directory: "", path: "/data", usage: null }] },
};

for (const [name, measured] of Object.entries(INCOMPLETE_MEASUREMENTS)) {
  Deno.test(`each node has a problem while ${name}`, () => {
    const facts = factsWith();
    const unmeasured = facts.members.map(({ disks: _disks, server: _server, ...member }) => member);
    const members = unmeasured.map((member) => withMeasurements(member, measured));

    const findings = new Findings().of({ ...facts, members });

    assertEquals(codesOf(findings), ["state_unknown", "state_unknown", "state_unknown"]);
    for (const { severity } of findings) assertEquals(severity, "problem");
  });
}

Deno.test("an unreachable node has one finding, whatever was last measured on it", () => {
  const facts = factsWith({ member: { ...UNREACHABLE, lag_bytes: 99 * MB } });
  const fullDisk = { directory: "", path: "/data", usage: { freeBytes: 0, sizeBytes: 100 * MB } };
  const outdated = measuredWith({ measured: { disks: [fullDisk], failure: "Timed out" } });
  const members = facts.members.map((member) => member.id === 2 ? withMeasurements(member, outdated) : member);

  const findings = new Findings().of({ ...facts, members });

  assertEquals(codesOf(findings), ["node_unreachable"]);
});

Deno.test("a node without a current report is not described as starting", () => {
  const { findings } = clusterWith({
    // The status says "starting" for such a node, but with an error instead of progress.
    each: { 2: { state: "starting", status_message: "no status", status_code: "error" } },
  });

  assertEquals(findings[0]?.title, "PostgreSQL on n2 is not known to be ready");
});

Deno.test("rateCluster() does not count a node with a problem as healthy", () => {
  const cluster = clusterWith({ ids: [1, 2, 3], each: { 2: HUNG } });

  assertEquals(rateCluster(cluster).healthy_nodes, 2);
});

Deno.test("the advice to clear a nosync tag names a standby that streams", () => {
  // The tag keeps a node from being a synchronous standby.
  const tags = tagsToJson({ ...NO_TAGS, nosync: true });

  const { findings } = clusterWith({
    cluster: { sync: NO_SYNC_STANDBY },
    each: { 2: { tags, state: "stopped" }, 3: { tags } },
  });

  const degraded = findings.find(({ code }) => code === "degraded");
  assertMatch(degraded?.command ?? "", /node tags n3 /);
});

Deno.test("a configuration that all nodes reject is announced once", () => {
  const rejecting = { config: REJECTED_CONFIG };

  const { findings } = clusterWith({ each: { 1: rejecting, 2: rejecting, 3: rejecting } });

  assertEquals(codesOf(findingsToAnnounce(findings)), ["config"]);
});

/** The findings for a hundred inactive replication slots, of which only the last has lost its WAL. */
function findingsOfManySlots(): readonly FindingJson[] {
  const inactive = { ...SAMPLE_SLOT, active: false, retained_bytes: 900 * MB, safe_bytes: null };
  const retaining = Array.from({ length: 99 }, (_, index) => ({ ...inactive, name: `s${index}` }));
  const lost = { ...inactive, name: "s99", wal_status: "lost" };
  return clusterWith({ server: { slots: [...retaining, lost] } }).findings;
}

Deno.test("only the five worst of a node's slots are reported", () => {
  assertEquals(codesOf(findingsOfManySlots()), ["slot_lost", "slot", "slot", "slot", "slot"]);
});

Deno.test("the metrics count a node's findings of one code in one series", () => {
  const series = FINDINGS_GAUGE.read(findingsOfManySlots());

  // Only the five reported findings are counted.
  assert(Array.isArray(series));
  assertEquals(series.map(({ labels, value }) => ({ code: labels.code, value })), [
    { code: "slot_lost", value: 1 },
    { code: "slot", value: 4 },
  ]);
});

Deno.test("an earlier failover is shown while the cluster is writable", () => {
  const { findings } = clusterWith({ history: [failoverRecord({ agoMs: HOUR_MS })] });

  assertEquals(codesOf(findings), ["failover"]);
});

Deno.test("an earlier failover is hidden during an outage", () => {
  const history = [failoverRecord({ agoMs: HOUR_MS })];

  const { findings } = clusterWith({ history, cluster: notWritable("primary_unresponsive") });

  assertEquals(codesOf(findings), ["not_writable"]);
});

Deno.test("an earlier failover that may have lost commits is shown even during an outage", () => {
  const history = [failoverRecord({ agoMs: HOUR_MS, possibleLoss: { kind: "forced" } })];

  const { findings } = clusterWith({ history, cluster: notWritable("primary_unresponsive") });

  assertEquals(codesOf(findings), ["not_writable", "failover"]);
});

/** Evaluates a cluster in which n2 has this lag at this time. Returns the finding, which needs 16 MB of lag. */
function observeLag(
  findings: Findings,
  { nowMs, lagBytes }: { nowMs: number; lagBytes: number },
): FindingJson | undefined {
  return findings.of(factsWith({ nowMs, member: { lag_bytes: lagBytes } }))[0];
}

Deno.test("a finding keeps its start time while its numbers change", () => {
  const findings = new Findings();

  const first = observeLag(findings, { nowMs: 1000, lagBytes: 100 * MB });
  const second = observeLag(findings, { nowMs: 6000, lagBytes: 200 * MB });

  assertEquals(first?.since_ms, 1000);
  assertEquals(second?.since_ms, 1000);
});

Deno.test("a finding keeps its start time if it returns within 15 seconds of being last seen", () => {
  const findings = new Findings();
  observeLag(findings, { nowMs: 1000, lagBytes: 100 * MB });
  observeLag(findings, { nowMs: 6000, lagBytes: 200 * MB });

  const meanwhile = observeLag(findings, { nowMs: 11_000, lagBytes: 0 });
  const returned = observeLag(findings, { nowMs: 16_000, lagBytes: 300 * MB });

  assertEquals(meanwhile, undefined);
  assertEquals(returned?.since_ms, 1000);
});

Deno.test("a finding gets a new start time if it returns much later", () => {
  const findings = new Findings();
  observeLag(findings, { nowMs: 16_000, lagBytes: 300 * MB });

  const meanwhile = observeLag(findings, { nowMs: 21_000, lagBytes: 0 });
  const returned = observeLag(findings, { nowMs: 60_000, lagBytes: 100 * MB });

  assertEquals(meanwhile, undefined);
  assertEquals(returned?.since_ms, 60_000);
});

Deno.test("a crash does not inherit the start time of an earlier hang of the same server", () => {
  const findings = new Findings();
  findings.of(factsWith({ nowMs: 1000, each: { 2: HUNG } }));

  const [crash] = findings.of(factsWith({ nowMs: 6000, each: { 2: { ...HUNG, state: "failed" } } }));

  assertEquals(crash?.code, "server");
  assertEquals(crash?.since_ms, 6000);
});
