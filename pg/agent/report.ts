import type { ClusterState, Lsn } from "../cluster/mod.ts";
import { DISK_ROOM_BYTES, type LocalView, reportOf } from "../policy/mod.ts";
import { type Lateness, latenessAt, PUNCTUAL } from "./lateness.ts";
import { AGENT_POLL_MS } from "./poll_interval.ts";
import type { WithHba } from "./reconcile_hba.ts";

/** Lateness of at least this much is logged. */
const STARVED_MS = 400;

/** The reports that this agent has sent. */
export interface WithReports extends WithHba {
  readonly reports: {
    readonly boot: string;
    sequence: number;
    lateness: Lateness;
  };
}

/** Creates `agent.reports`. */
export function createReportsPart(): WithReports["reports"] {
  return { boot: crypto.randomUUID(), sequence: 0, lateness: PUNCTUAL };
}

/** Sends this member's report to all members. */
export function broadcastReport(
  agent: WithReports,
  state: ClusterState,
  view: LocalView,
  { oldestLsn, version, freeBytes, logicalSlots }: {
    readonly logicalSlots: readonly string[];
    readonly freeBytes: number | null;
    readonly oldestLsn: Lsn | null;
    readonly version: string | null;
  },
): void {
  agent.reports.sequence += 1;
  const lateMs = noteLateness(agent);
  const {
    reports: { boot, sequence },
    jobs: { copy },
    hba: { inForce, refused, checkedVersion },
  } = agent;
  const report = {
    ...reportOf(state, view),
    ...copy === null ? {} : { copy },
    ...oldestLsn === null ? {} : { oldestLsn },
    ...version === null ? {} : { version },
    ...logicalSlots.length > 0 && { logicalSlots },
    ...(freeBytes ?? 0) >= DISK_ROOM_BYTES && { hasRoom: true },
    ...lateMs === 0 ? {} : { lateMs },
    ...inForce && { hbaVersion: inForce.version },
    ...refused && { hbaRefusedVersion: checkedVersion ?? 0 },
    ...agent.loginCheck.result.kind === "full" && { isFull: true },
    boot,
    sequence,
  };
  agent.options.ports.broadcast(report);
}

function noteLateness(agent: WithReports): number {
  const { clock, electionTimeoutMs, log } = agent.options;
  const { worstMs } = agent.reports.lateness;
  agent.reports.lateness = latenessAt(agent.reports.lateness, {
    nowMs: clock.nowMs(),
    dueAfterMs: AGENT_POLL_MS,
    stopMs: electionTimeoutMs,
  });
  const lateMs = Math.round(agent.reports.lateness.worstMs);
  if (lateMs >= STARVED_MS && worstMs < STARVED_MS) {
    log(
      "warning",
      `This node runs ${lateMs} ms late: its machine has too little processor time. The others wait that much longer before they take it for dead`,
    );
  }
  return lateMs;
}
