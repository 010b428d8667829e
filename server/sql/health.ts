import type { Timer } from "../../base/mod.ts";
import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import {
  memberPostgresToJson,
  syncToJson,
  whyPrimaryRefusesLogins,
} from "../ha/responses.ts";

/** The states of a healthy PostgreSQL. */
const GOOD_STATES: ReadonlySet<unknown> = new Set(["running", "streaming"]);

/**
 * Rates the cluster from this node's view: critical if writes are impossible, error if a member is down, warning if
 * something needs attention.
 */
function checkClusterHealth(ha: Ha): ClusterHealth {
  const { node } = ha;
  const stage = node.stage;
  if (stage !== "running") {
    const why = node.waitingFor ?? `The node is ${stage}`;
    return unhealthyStatus("critical", why, stage === "removed" ? 1 : 0);
  }
  const { members, leaderId } = node.raft.status();
  const errors: string[] = [];
  const warnings: string[] = [];
  let healthyNodes = 0;
  let isCritical = leaderId === 0;
  if (isCritical) errors.push("No leader is known");
  for (const member of members) {
    const isReached = node.isReachable(member);
    const postgres = memberPostgresToJson(ha, member.id);
    const isGood = postgres === null || GOOD_STATES.has(postgres.state);
    if (isReached && isGood) healthyNodes += 1;
    if (!isReached) errors.push(`Node ${member.id} does not answer`);
    else if (!isGood) {
      errors.push(`PostgreSQL of node ${member.id} is ${postgres?.state}`);
    } else if (postgres?.trouble) {
      warnings.push(`Node ${member.id}: ${postgres.trouble}`);
    }
  }
  const state = ha.state();
  const hasNoPrimary = state.members.size > 0 &&
    (state.phase.kind !== "open" || currentPrimary(state) === null);
  if (hasNoPrimary) {
    isCritical = true;
    errors.push("No primary is open");
  }
  const lockedOut = whyPrimaryRefusesLogins(ha);
  if (lockedOut) {
    isCritical = true;
    errors.unshift(`No client can log in: ${lockedOut}`);
  }
  if (state.paused) warnings.push("Failover is paused");
  if (syncToJson(ha)?.degraded === true) {
    warnings.push("Replication is degraded: commits wait for no standby");
  }

  return {
    status: isCritical
      ? "critical"
      : errors.length > 0
      ? "error"
      : warnings.length > 0
      ? "warning"
      : "ok",
    healthyNodes,
    totalNodes: members.length,
    warnings,
    errors,
  };
}

function unhealthyStatus(
  status: ClusterHealth["status"],
  why: string,
  totalNodes: number,
): ClusterHealth {
  return { status, healthyNodes: 0, totalNodes, warnings: [], errors: [why] };
}

/** The cluster's health as this node sees it. */
export interface ClusterHealth {
  readonly status: "ok" | "warning" | "error" | "critical";
  readonly healthyNodes: number;
  readonly totalNodes: number;
  readonly warnings: readonly string[];
  readonly errors: readonly string[];
}

/** Checks the cluster's health periodically. A check reads only local state, so it is cheap. */
export class HealthMonitor {
  /** Unix times in milliseconds. */
  lastCheckMs: number | null = null;
  lastHealthyMs: number | null = null;
  /** The number of checks whose status was not ok. */
  failedChecks = 0;
  #status: ClusterHealth["status"] | null = null;
  #timer: Timer | null = null;

  /** `onCheck` learns whether the status has changed. */
  constructor(
    private readonly ha: Ha,
    private readonly onCheck: (health: ClusterHealth, isNews: boolean) => void,
  ) {}

  check(): ClusterHealth {
    const health = checkClusterHealth(this.ha);
    this.lastCheckMs = Date.now();
    if (health.status === "ok") this.lastHealthyMs = this.lastCheckMs;
    else this.failedChecks += 1;
    this.onCheck(health, health.status !== this.#status);
    this.#status = health.status;
    return health;
  }

  /** The period is read again before each wait. */
  start(periodMs: () => number): void {
    const { node } = this.ha;
    this.#timer = node.clock.after(periodMs(), () => {
      if (node.stage === "running") this.check();
      this.start(periodMs);
    });
  }

  stop(): void {
    this.#timer?.cancel();
  }
}
