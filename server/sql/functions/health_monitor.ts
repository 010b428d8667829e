/**
 * Condenses the findings of server/health to the four statuses of the original extension, and keeps the totals that its
 * health views show.
 *
 * @module
 */
import { delayToNextTick, isoTime, pause } from "../../../base/mod.ts";
import { stopsWrites, symptomsOf } from "../../health/findings/symptoms.ts";
import { isServing } from "../../health/rules/facts.ts";
import type { Health } from "../../health/service/health.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import type { FindingJson } from "../../status/finding_schemas.ts";
import type { ClusterJson } from "../../status/schemas.ts";

/** The cluster's health, with the extension's column names. */
export interface ClusterHealth {
  readonly overall_status: "ok" | "warning" | "error" | "critical";
  readonly healthy_nodes: number;
  readonly total_nodes: number;
  readonly warnings: readonly string[];
  /** The problems. The cluster is healthy exactly if there is none. */
  readonly errors: readonly string[];
}

/**
 * Rates a cluster. It is critical if clients can't write. A problem that is only work in progress counts as a warning.
 */
export function rateCluster({ findings, members }: ClusterJson): ClusterHealth {
  const texts = (severity: FindingJson["severity"]): string[] =>
    findings.filter((finding) => finding.severity === severity).map(({ title, text }) => `${title}: ${text}`);
  const errors = texts("problem");
  const warnings = texts("warning");
  const problems = symptomsOf(findings).filter(({ severity }) => severity === "problem");
  const unhealthyIds = problems.map((finding) => finding.member_id);

  function overallStatus(): ClusterHealth["overall_status"] {
    if (stopsWrites(findings)) return "critical";
    if (problems.some((problem) => !problem.is_expected)) return "error";
    return errors.length + warnings.length > 0 ? "warning" : "ok";
  }

  return {
    overall_status: overallStatus(),
    healthy_nodes: members.filter((member) => isServing(member) && !unhealthyIds.includes(member.id)).length,
    total_nodes: members.length,
    warnings,
    errors,
  };
}

/** Checks the cluster's health periodically. A check contacts other nodes only if a measurement is missing. */
export class HealthMonitor {
  /** `failed_checks` counts the checks that found a problem. */
  readonly #totals = { failed_checks: 0, last_check: isoTime(null), last_healthy: isoTime(null) };
  #status: ClusterHealth["overall_status"] | null = null;

  /** `onCheck` is called after every check. The first check counts as a change of status. */
  constructor(
    private readonly health: Health,
    private readonly onCheck: (health: ClusterHealth, hasChanged: boolean, findings: readonly FindingJson[]) => void,
  ) {}

  /** Checks now. The result also carries the totals, which the SQL views pass on as columns. */
  async check(): Promise<ClusterHealth> {
    const cluster = this.health.node.stage === "running" ? await this.health.checked() : null;
    const health = cluster ? rateCluster(cluster) : this.#rateOwnState();
    const totals = this.#totals;
    totals.last_check = isoTime(Date.now());
    if (health.errors.length === 0) totals.last_healthy = totals.last_check;
    else totals.failed_checks += 1;
    this.onCheck(health, health.overall_status !== this.#status, cluster?.findings ?? []);
    this.#status = health.overall_status;
    return { ...health, ...totals };
  }

  #rateOwnState(): ClusterHealth {
    const { stage, waitingFor } = this.health.node;
    // A node that is still starting, or was removed, can't rate the cluster, and reports its own state instead.
    return {
      overall_status: "critical",
      healthy_nodes: 0,
      total_nodes: stage === "removed" ? 1 : 0,
      warnings: [],
      errors: [waitingFor ?? `The node is ${stage}`],
    };
  }

  /** Checks until the node stops. The period is read again before each wait. */
  async run(periodMs: () => number): Promise<void> {
    const { node } = this.health;
    const { clock, signal } = node;
    while (!signal.aborted) {
      const wasRunning = node.stage === "running";
      await pause(clock, delayToNextTick(clock.nowMs(), periodMs()), signal);
      // A node that has only just begun to run has heard no report yet, and would say that clients can't write.
      const ranThroughoutWait = wasRunning && node.stage === "running";
      if (ranThroughoutWait && !signal.aborted) {
        await this.check().catch(logAtDebug("Health check failed"));
      }
    }
  }
}
