/**
 * Liveness, readiness and health probes, for orchestrators, load balancers and systemd. They need no authentication, so
 * the reasons that they give never quote PostgreSQL's output.
 *
 * @module
 */
import { isPostgresRunning } from "../../../pg/agent/mod.ts";
import type { AgentReport } from "../../../pg/policy/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import type { READY_RESPONSE } from "../../platform/http/schemas.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { whyPrimaryRefusesLogins } from "../../status/service.ts";
import type { Health } from "./health.ts";

/** Entries that may be committed but not yet applied while a node still counts as ready. */
const READY_LAG_ENTRIES = 10_000;

const NO_LOGINS = "PostgreSQL is rejecting all logins; see pgraft ctl status";

/** The response of `/readyz`: both the node and its PostgreSQL must be usable. */
export function readiness({ node, ha, routing }: Health): JsonOf<typeof READY_RESPONSE> {
  // While the router offers a standby as a last resort for reads, load balancers must keep sending clients here.
  const offersStandby = !node.signal.aborted && routing.attached?.source.routes().table.lastResort;
  if (offersStandby) return { ready: true };

  const reason = notReadyReason(node) ?? localPostgresNotReadyReason(ha);
  return reason === null ? { ready: true } : { ready: false, reason };
}

function localPostgresNotReadyReason({ node, reports }: Ha): string | null {
  if (node.kind === "witness") return null;
  return postgresNotReadyReason(reports.report(node.id) ?? "not started");
}

/** Returns why the node cannot serve requests; null if it can. */
export function notReadyReason(node: LocalNode): string | null {
  if (node.signal.aborted) return "The node is stopping";

  const stage = node.stage;
  if (stage === "removed") return "The node was removed from the cluster";
  if (stage !== "running") return node.waitingFor ?? `The node is ${stage}`;

  const { leaderId, commitIndex, appliedIndex } = node.raft.status();
  if (leaderId === 0) return "No Raft leader is known";

  const lag = commitIndex - appliedIndex;
  return lag <= READY_LAG_ENTRIES ? null : `${lag} committed Raft entries are not applied yet`;
}

/**
 * Returns why clients cannot use the local PostgreSQL. A node that is cloning or recovering is not ready. Whether the
 * next node may be restarted is a separate check (`GET /v1/restart`). The route is unauthenticated, so the reason omits
 * error output of PostgreSQL and its tools, which may contain settings and statements.
 *
 * @param report The agent's report; null for a node without PostgreSQL.
 */
export function postgresNotReadyReason(
  report: Pick<AgentReport, "state" | "primary" | "loginsRefused" | "isClosed"> | "not started" | null,
): string | null {
  if (report === null) return null;
  if (report === "not started") return "PostgreSQL has not started yet";

  const { state, primary, loginsRefused, isClosed } = report;
  const isPrimary = primary !== null;
  const isStreaming = state === "streaming";

  // A server starts closed to clients until pgraft opens it, so its role counts only after these three checks.
  if (isPrimary && !primary.open) return "PostgreSQL is the primary, but is not accepting connections";
  if (loginsRefused !== undefined) return NO_LOGINS;
  if (isStreaming && isClosed) return "PostgreSQL is streaming, but is not accepting connections yet";

  if (isPrimary || isStreaming) return null;
  if (state === "sealed") return "PostgreSQL has stopped receiving WAL; see pgraft ctl status";
  return `PostgreSQL is ${state}; see pgraft ctl status`;
}

/**
 * Returns why the etcd- and Patroni-compatible `/health` fails; null if it passes.
 *
 * @param exclude With "postgresql", the local PostgreSQL need not be running.
 */
export function unhealthyReason(ha: Ha, exclude = ""): string | null {
  const reason = notReadyReason(ha.node);
  if (reason !== null) return reason;
  if (whyPrimaryRefusesLogins(ha) !== null) return NO_LOGINS;
  if (ha.node.kind === "witness" || exclude === "postgresql") return null;

  const isRunning = isPostgresRunning(ha.reports.report(ha.node.id) ?? null);
  return isRunning ? null : "PostgreSQL is not running; see pgraft ctl status";
}

/** The line of `systemctl status`. Every local user can read it, so it gives only the reasons that `/readyz` gives. */
export function serviceStatus(ha: Ha): string {
  const { node } = ha;
  const nodeProblem = notReadyReason(node);
  if (nodeProblem !== null) return nodeProblem;

  const postgres = localPostgresNotReadyReason(ha) ?? describeRole(ha);
  return `${postgres}; the Raft leader is ${node.nameOf(node.raft.leadership().leaderId)}`;
}

/** Describes a node that is known to be ready. */
function describeRole({ node, reports }: Ha): string {
  if (node.kind === "witness") return "Witness";
  return reports.report(node.id)?.primary ? "Primary, accepting connections" : "Standby, streaming";
}
