import { delayToNextTick, isoTime, pause } from "../../../base/mod.ts";
import type { ClusterJson, FindingJson } from "../../ha/schemas.ts";
import { stopsWrites, symptomsOf } from "../../health/findings/findings.ts";
import type { Health } from "../../health/service/health.ts";
import { isServing } from "../../health/rules/facts.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";

/** The findings in the words of the extension. The status is critical if clients can't write, and a warning during work. */
interface ClusterHealth {
  readonly overall_status: "ok" | "warning" | "error" | "critical";
  readonly healthy_nodes: number;
  readonly total_nodes: number;
  readonly warnings: readonly string[];
  /** The problems. The cluster is healthy exactly if there is none. */
  readonly errors: readonly string[];
}

export function rateCluster({ findings, members }: ClusterJson): ClusterHealth {
  const texts = (severity: FindingJson["severity"]): string[] =>
    findings.filter((one) => one.severity === severity).map(({ title, text }) => `${title}: ${text}`);
  const [errors, warnings] = [texts("problem"), texts("warning")];
  const problems = symptomsOf(findings).filter(({ severity }) => severity === "problem");
  const troubled = problems.map((one) => one.member_id);
  return {
    overall_status: stopsWrites(findings)
      ? "critical"
      : problems.some((one) => !one.is_work)
      ? "error"
      : errors.length + warnings.length > 0
      ? "warning"
      : "ok",
    healthy_nodes: members.filter((one) => isServing(one) && !troubled.includes(one.id)).length,
    total_nodes: members.length,
    warnings,
    errors,
  };
}

/** Checks the cluster's health periodically. A check asks others only for a measurement that is missing. */
export class HealthMonitor {
  /** `failed_checks` counts those that found a problem. */
  readonly #past = { failed_checks: 0, last_check: isoTime(null), last_healthy: isoTime(null) };
  #status = "";

  /** `onCheck` learns whether the status has changed. */
  constructor(
    private readonly health: Health,
    private readonly onCheck: (health: ClusterHealth, isNews: boolean) => void,
  ) {}

  /** Checks now, and adds the totals of earlier checks. */
  async check(): Promise<ClusterHealth> {
    const { stage, waitingFor } = this.health.node;
    const health: ClusterHealth = stage === "running" ? rateCluster(await this.health.checked()) : {
      overall_status: "critical",
      healthy_nodes: 0,
      total_nodes: stage === "removed" ? 1 : 0,
      warnings: [],
      errors: [waitingFor ?? `The node is ${stage}`],
    };
    const past = this.#past;
    past.last_check = isoTime(Date.now());
    if (health.errors.length === 0) past.last_healthy = past.last_check;
    else past.failed_checks += 1;
    this.onCheck(health, health.overall_status !== this.#status);
    this.#status = health.overall_status;
    return { ...health, ...past };
  }

  /** Checks until the node stops. The period is read again before each wait. */
  async run(periodMs: () => number): Promise<void> {
    const { node } = this.health;
    const { clock, signal } = node;
    while (!signal.aborted) {
      const wasRunning = node.stage === "running";
      await pause(clock, delayToNextTick(clock.nowMs(), periodMs()), signal);
      // A node that has only just begun to run has heard no report yet, and would say that clients can't write.
      if (wasRunning && node.stage === "running" && !signal.aborted) {
        await this.check().catch(logAtDebug("The health was not checked"));
      }
    }
  }
}
