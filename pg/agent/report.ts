import type { Lsn } from "../../base/mod.ts";
import { type ClusterState, patienceMs } from "../cluster/mod.ts";
import {
  type AgentReport,
  DISK_ROOM_BYTES,
  type LocalView,
  reportOf,
} from "../policy/mod.ts";
import type { WithUnlogged } from "./latest_view.ts";
import type { WithHba } from "./reconcile_hba.ts";
import { type Lateness, latenessAt, PUNCTUAL } from "./timing.ts";

/** Lateness of at least this much is logged. */
const STARVED_MS = 400;

/** A report names so many subscriptions at most. */
const MAX_SUBSCRIPTIONS = 10;
/** By this time after an opening, every held session has moved or ended. */
const UNLOGGED_REPORT_MS = 60_000;

/** The reports that this agent has sent. */
export interface WithReports extends WithHba, WithUnlogged {
  readonly reports: {
    readonly boot: string;
    sequence: number;
    lateness: Lateness;
    /** The last report, when it was last sent, and when PostgreSQL was looked at for it. */
    last: { report: AgentReport; sentAtMs: number; madeAtMs: number } | null;
    isStopping: boolean;
    serverStop: string | null;
  };
}

/** Creates `agent.reports`. */
export function createReportsPart(): WithReports["reports"] {
  return {
    boot: crypto.randomUUID(),
    sequence: 0,
    lateness: PUNCTUAL,
    last: null,
    isStopping: false,
    serverStop: null,
  };
}

/** Sends this member's report to all members. */
export function broadcastReport(
  agent: WithReports,
  state: ClusterState,
  view: LocalView,
  { oldestLsn, version, freeBytes, logicalSlots, unsafeSubscriptions }: {
    readonly unsafeSubscriptions: NonNullable<
      AgentReport["unsafeSubscriptions"]
    >;
    readonly logicalSlots: readonly string[];
    readonly freeBytes: number | null;
    readonly oldestLsn: Lsn | null;
    readonly version: string | null;
  },
): void {
  const {
    reports: { boot, sequence },
    jobs: { copy },
    hba: { inForce, refused, checkedVersion },
    unlogged: { report: unlogged },
  } = agent;
  const report = {
    ...reportOf(state, view),
    ...copy === null ? {} : { copy },
    ...oldestLsn === null ? {} : { oldestLsn },
    ...version === null ? {} : { version },
    ...logicalSlots.length > 0 && { logicalSlots },
    ...unsafeSubscriptions.length > 0 &&
      { unsafeSubscriptions: unsafeSubscriptions.slice(0, MAX_SUBSCRIPTIONS) },
    ...(freeBytes ?? 0) >= DISK_ROOM_BYTES && { hasRoom: true },
    ...inForce && { hbaVersion: inForce.version },
    ...refused && { hbaRefusedVersion: checkedVersion ?? 0 },
    ...unlogged && view.phaseMs < UNLOGGED_REPORT_MS && { unlogged },
    ...agent.loginCheck.result.kind === "full" && { isFull: true },
    boot,
    sequence,
  };
  send(agent, report, agent.options.clock.nowMs());
}

function send(
  { reports, options: { ports, clock } }: WithReports,
  report: AgentReport,
  madeAtMs: number,
): void {
  const lateMs = Math.round(reports.lateness.worstMs);
  reports.sequence += 1;
  reports.last = { report, sentAtMs: clock.nowMs(), madeAtMs };
  ports.broadcast({
    ...report,
    ...lateMs > 0 && { lateMs },
    ...reports.isStopping && { isStopping: true },
    ...reports.serverStop !== null && { serverStop: reports.serverStop },
    sequence: reports.sequence,
  });
}

/**
 * Sends the last report again if the next is overdue, so that a slow query does not look like a dead node (R37). An
 * agent that has not finished an observation for longer than a slow primary gets is as good as dead.
 */
export function repeatOverdueReport(
  agent: WithReports,
  overdueMs: number,
): void {
  const { reports: { last }, options: { ports, clock } } = agent;
  const nowMs = clock.nowMs();
  if (last === null || nowMs - last.sentAtMs < overdueMs) return;
  if (nowMs - last.madeAtMs > patienceMs(ports.state(), ports.wallMs())) return;
  send(agent, last.report, last.madeAtMs);
}

/** Tells the others that this agent shuts down, so that no primary hands over to it. */
export function reportStopping(agent: WithReports): void {
  agent.reports.isStopping = true;
  repeatOverdueReport(agent, 0);
}

/** Tells the routers that this standby is about to stop, or that this is over. */
export function reportServerStop(agent: WithReports, isDue: boolean): void {
  agent.reports.serverStop = isDue ? crypto.randomUUID() : null;
  if (isDue) repeatOverdueReport(agent, 0);
}

/** Records a tick of the agent's timer, which was due so long after the last. */
export function noteLateness(agent: WithReports, dueAfterMs: number): void {
  const { clock, electionTimeoutMs, log } = agent.options;
  const { worstMs } = agent.reports.lateness;
  agent.reports.lateness = latenessAt(agent.reports.lateness, {
    nowMs: clock.nowMs(),
    dueAfterMs,
    stopMs: electionTimeoutMs,
  });
  const lateMs = Math.round(agent.reports.lateness.worstMs);
  if (lateMs >= STARVED_MS && worstMs < STARVED_MS) {
    log(
      "warning",
      `This node runs ${lateMs} ms late: its machine has too little processor time. The others wait that much longer before they take it for dead`,
    );
  }
}
