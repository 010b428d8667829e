/**
 * Derives the findings of a made-up cluster, and checks that every place that shows them tells the same story.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { describeFinding } from "../../../cli/ctl/observe/findings.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import { ramdConditionOf } from "../../../server/compat/ramd_status.ts";
import { Findings, withFindings } from "../../../server/health/findings/findings.ts";
import { FINDINGS_GAUGE } from "../../../server/health/findings/metrics.ts";
import { summarizeCluster } from "../../../server/health/findings/summary.ts";
import { rateCluster } from "../../../server/sql/functions/health_monitor.ts";
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import { AGENT_UNREACHABLE_TEXT, type ClusterJson, type ServiceJson } from "../../../server/status/schemas.ts";
import { HEALTH } from "../../wording/patterns/health.ts";
import { ctl, fakeRoutes } from "../cli/ctl_kit.ts";
import { FACTS_MS, type FactsChange, factsWith } from "./facts_kit.ts";

/** The status of a node on which pgraft does not respond. */
export const UNREACHABLE = {
  state: "stopped",
  status_message: AGENT_UNREACHABLE_TEXT,
  status_code: "unreachable",
} as const;

/** The status of a cluster that differs from a healthy one by `change`, with its findings. */
export function clusterWith(change: FactsChange): ClusterJson {
  const facts = factsWith(change);
  return withFindings(facts, new Findings().of(facts));
}

/** The part of a cluster's status which says that clients cannot write, and why. */
export function notWritable(code: ServiceJson["code"], more: Partial<ClusterJson> = {}): Partial<ClusterJson> {
  return { service: { code, writable: false, spare_nodes: 0, text: "Not writable" }, ...more };
}

/** The record of a completed failover from n2 to n1 that lost no commits. */
export function failoverRecord({ agoMs, ...fields }: { agoMs: number } & Partial<HistoryRecord>): HistoryRecord {
  const atMs = FACTS_MS - agoMs;
  return {
    from: 2,
    to: 1,
    reason: "node_down",
    detail: { kind: "error", text: "Gone" },
    possibleLoss: null,
    damage: [],
    lostAtMs: atMs,
    grantedAtMs: atMs,
    openedAtMs: atMs,
    gapMs: 420,
    ...fields,
  } as HistoryRecord;
}

function withSeverity({ findings }: ClusterJson, severity: FindingJson["severity"]): FindingJson[] {
  return findings.filter((finding) => finding.severity === severity);
}

/** Checks, with a step for each, that ctl, the overview, ramd's API, SQL, the metrics and the doctor agree. */
export async function checkViewsAgree(t: Deno.TestContext, change: FactsChange): Promise<void> {
  const cluster = clusterWith(change);
  const problems = withSeverity(cluster, "problem");
  const warnings = withSeverity(cluster, "warning");
  const isHealthy = problems.length === 0;
  const isAllWell = isHealthy && warnings.length === 0;
  const { level } = summarizeCluster(cluster);

  await t.step("ctl agrees", () => assertCtlAgrees(cluster));

  await t.step("the overview agrees", () => assertEquals(level === "ok", isAllWell));

  await t.step("ramd's API agrees", () => {
    assertEquals(ramdConditionOf(cluster), isHealthy ? "operational" : "degraded");
  });

  await t.step("SQL agrees", () => {
    const rating = rateCluster(cluster);

    assertEquals(rating.overall_status === "ok", isAllWell);
    assertEquals(rating.overall_status === "critical", level === "down");
    assertEquals(rating.errors.length, problems.length);
    assertEquals(rating.warnings.length, warnings.length);
  });

  await t.step("the metrics agree", () => {
    const expected = cluster.findings.flatMap((finding) =>
      [finding, ...finding.consequences].map(({ code, severity, member }, index) => ({
        labels: { code, severity, node: member ?? "", cause: index === 0 ? "" : finding.code },
        value: 1,
      }))
    );

    assertEquals(FINDINGS_GAUGE.read(cluster.findings), expected);
  });

  await t.step("the doctor agrees", () => {
    const { checks } = new Findings().byCheck(factsWith({ ...change, isDoctor: true }));

    const diagnosed = checks.flatMap(({ findings }) => findings);
    for (const { code, member } of cluster.findings) {
      assert(diagnosed.some((finding) => finding.code === code && finding.member === member), code);
    }
  });
}

const EXIT_CODES = { healthy: 0, unhealthy: 1, noQuorum: 3 };

/** Asserts that `ctl health` and `ctl status` give the same verdict, and list the problems and then the warnings. */
async function assertCtlAgrees(cluster: ClusterJson): Promise<void> {
  const problems = withSeverity(cluster, "problem");
  const verdict = problems.length === 0 ? "healthy" : "unhealthy";
  const node = fakeRoutes({ "GET /v1/cluster": cluster, "GET /v1/status": {} });

  const health = await ctl(["health"], node);
  const status = await ctl(["status"], node);

  assertEquals(health.code, EXIT_CODES[cluster.has_quorum ? verdict : "noQuorum"]);
  const saysHealthy = health.out.startsWith("Healthy\n");
  assertEquals(HEALTH.healthy.test(status.out), saysHealthy);
  if (verdict === "unhealthy") assertEquals(saysHealthy, false);
  for (const { out } of [health, status]) {
    const listed = [...out.matchAll(/^ *(?:problem|warning): .*/gm)].map(([line]) => line.trim());
    assertEquals(listed, [...problems, ...withSeverity(cluster, "warning")].map(describeFinding));
  }
}
