import type { Clock } from "../../base/mod.ts";
import type {
  AgentReport,
  Observation,
  Observations,
} from "../../pg/policy/mod.ts";
import type { NodeId } from "../../raft/mod.ts";

/** The last report and the liveness of one member's agent. */
interface AgentRecord {
  report: AgentReport | null;
  heardAtMs: number;
  /** When a process was last found at the member's address. */
  presentAtMs: number;
  goneSinceMs: number | null;
}

/** The latest reports of all agents. Every node keeps them, so that a new leader can decide at once. */
export interface AgentReports {
  /** Records a member's report. */
  record(report: AgentReport): void;
  /** Records that a member's process is up or gone. */
  presence(id: NodeId, present: boolean): void;
  /** The current observations of all agents. */
  observations(): Observations;
  /** Whether a member's agent is gone or silent. */
  isLost(id: NodeId): boolean;
  /** The newest report of a member; null when there is none. */
  report(id: NodeId): AgentReport | null;
  /** How many reports came from all agents, and how many of them were of a PostgreSQL that did not run. */
  counts(): { readonly all: number; readonly down: number };
}

/** Whether a report is of a PostgreSQL that runs as a primary or a standby. */
export function isPostgresRunning(
  report: Pick<AgentReport, "state"> | null,
): boolean {
  return report?.state === "running" || report?.state === "streaming";
}

/** Options of {@linkcode createAgentReports}. */
interface AgentReportsOptions {
  readonly clock: Clock;
  electionTimeoutMs(): number;
  /** Called after every new report or presence change. */
  readonly onUpdate: () => void;
}

/** Creates an empty store of agent reports. */
export function createAgentReports(
  { clock, electionTimeoutMs, onUpdate }: AgentReportsOptions,
): AgentReports {
  const agents = new Map<NodeId, AgentRecord>();
  const counts = { all: 0, down: 0 };
  const startedAtMs = clock.nowMs();
  const agentOf = (id: NodeId): AgentRecord => {
    const known = agents.get(id);
    if (known) return known;
    const made = {
      report: null,
      heardAtMs: startedAtMs,
      presentAtMs: startedAtMs,
      goneSinceMs: null,
    };
    agents.set(id, made);
    return made;
  };
  const observe = (agent: AgentRecord): Observation => {
    const { heardAtMs, report } = agent;
    const reportMs = clock.nowMs() - heardAtMs;
    // An agent that reports running late gets that much extra time, up to twice the timeout in total.
    const graceMs = Math.min(report?.lateMs ?? 0, electionTimeoutMs());
    const silentMs = Math.max(0, reportMs - graceMs);
    return {
      agent: agent.goneSinceMs !== null
        ? "gone"
        : silentMs >= electionTimeoutMs()
        ? "silent"
        : "alive",
      silentMs,
      absentMs: clock.nowMs() -
        Math.max(agent.heardAtMs, agent.presentAtMs),
      report,
      reportMs,
    };
  };
  return {
    record(report): void {
      const agent = agentOf(report.id);
      if (isOlder(report, agent.report)) return;
      counts.all += 1;
      if (!isPostgresRunning(report)) counts.down += 1;
      agent.report = report;
      agent.heardAtMs = clock.nowMs();
      agent.goneSinceMs = null;
      onUpdate();
    },
    presence(id, present): void {
      const agent = agentOf(id);
      // Only a report proves that the agent is back: its process may still be starting.
      if (present) agent.presentAtMs = clock.nowMs();
      else agent.goneSinceMs ??= clock.nowMs();
      onUpdate();
    },
    observations: () =>
      new Map([...agents].map(([id, one]) => [id, observe(one)])),
    counts: () => counts,
    isLost: (id) => observe(agentOf(id)).agent !== "alive",
    report: (id) => agents.get(id)?.report ?? null,
  };
}

/** Sequence numbers are comparable only within one boot of the agent (R10). */
function isOlder(report: AgentReport, known: AgentReport | null): boolean {
  return known !== null && known.boot === report.boot &&
    known.sequence >= report.sequence;
}
