import type { Clock, Timer } from "../../base/mod.ts";
import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { NodeContext } from "../context.ts";
import {
  memberPostgresToJson,
  syncToJson,
  whyPrimaryRefusesLogins,
} from "../ha/responses.ts";
import { isReachable } from "../ha/status.ts";
import type { ClusterHealth, HealthMonitor } from "./context.ts";

/** The states of a healthy PostgreSQL. */
const GOOD_STATES: ReadonlySet<unknown> = new Set(["running", "streaming"]);

/**
 * Rates the cluster from this node's view: critical if writes are impossible, error if a member is down, warning if
 * something needs attention.
 */
function checkClusterHealth(node: NodeContext): ClusterHealth {
  const stage = node.stage();
  if (stage !== "running") {
    const why = node.waitingFor() ?? `The node is ${stage}`;
    return unhealthyStatus("critical", why, stage === "removed" ? 1 : 0);
  }
  const { members, leaderId } = node.raft.status();
  const ha = node.ha();
  const errors: string[] = [];
  const warnings: string[] = [];
  let healthyNodes = 0;
  let isCritical = leaderId === 0;
  if (isCritical) errors.push("No leader is known");
  for (const member of members) {
    const isReached = isReachable(node, member);
    const postgres = ha ? memberPostgresToJson(ha, member.id) : null;
    const isGood = postgres === null || GOOD_STATES.has(postgres.state);
    if (isReached && isGood) healthyNodes += 1;
    if (!isReached) errors.push(`Node ${member.id} does not answer`);
    else if (!isGood) {
      errors.push(`PostgreSQL of node ${member.id} is ${postgres?.state}`);
    } else if (postgres?.trouble) {
      warnings.push(`Node ${member.id}: ${postgres.trouble}`);
    }
  }
  const state = ha?.state();
  const hasNoPrimary = state !== undefined && state.members.size > 0 &&
    (state.phase.kind !== "open" || currentPrimary(state) === null);
  if (hasNoPrimary) {
    isCritical = true;
    errors.push("No primary is open");
  }
  const lockedOut = ha && whyPrimaryRefusesLogins(ha);
  if (lockedOut) {
    isCritical = true;
    errors.unshift(`No client can log in: ${lockedOut}`);
  }
  if (state?.paused) warnings.push("Failover is paused");
  if (ha && syncToJson(ha)?.degraded === true) {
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

/** A health monitor with a running timer. */
export interface RunningHealthMonitor extends HealthMonitor {
  stop(): void;
}

/** Options of {@linkcode startHealthMonitor}. */
interface HealthMonitorOptions {
  readonly node: NodeContext;
  readonly clock: Clock;
  /** The interval between checks. It is read again before each wait. */
  readonly periodMs: () => number;
  /** Called after every check, with whether the status changed. */
  readonly onCheck: (health: ClusterHealth, isNews: boolean) => void;
}

/** Starts periodic health checks. They read only local state, so they are cheap. */
export function startHealthMonitor(
  options: HealthMonitorOptions,
): RunningHealthMonitor {
  const { node, clock, periodMs, onCheck } = options;
  let checkedMs: number | null = null;
  let healthyMs: number | null = null;
  let failed = 0;
  let last: ClusterHealth["status"] | null = null;
  let timer: Timer | null = null;
  let isStopped = false;

  function check(): ClusterHealth {
    const health = checkClusterHealth(node);
    checkedMs = Date.now();
    if (health.status === "ok") healthyMs = checkedMs;
    else failed += 1;
    onCheck(health, health.status !== last);
    last = health.status;
    return health;
  }

  function again(): void {
    if (isStopped) return;
    timer = clock.after(periodMs(), () => {
      if (node.stage() === "running") check();
      again();
    });
  }

  again();
  return {
    check,
    lastCheckMs: () => checkedMs,
    lastHealthyMs: () => healthyMs,
    failedChecks: () => failed,
    stop: () => {
      isStopped = true;
      timer?.cancel();
    },
  };
}
