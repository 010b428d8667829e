/**
 * Simulates the policy's reaction to the loss of some nodes.
 *
 * There is no second model of a failover that could drift from the real one. The rehearsal feeds `decide()` the reports
 * that would follow the loss, and applies its commands to a scratch state.
 *
 * @module
 */
import {
  applyCommand,
  type ClusterState,
  failoverDeadlines,
  type MemberId,
  newestRule,
  type SealingPhase,
} from "../../cluster/mod.ts";
import { decide } from "../decide.ts";
import { currentReport, type Observation, type Observations } from "../decision.ts";
import type { AgentReport } from "../report/agent_report.ts";
import type { PrimaryReport } from "../report/replication.ts";

/** A failover takes two commands. A pending switchover, upgrade or change of the sync rule may come before them. */
const MAX_COMMANDS = 8;
/** The rehearsal looks at the moment when every timeout has passed. */
const LONG_AGO_MS = 86_400_000;
/** Arbitrary timeouts, all far below `LONG_AGO_MS`. */
const SETTINGS = failoverDeadlines(1000, 1000);

const LOST_NODE: Observation = {
  agent: "gone",
  silentMs: LONG_AGO_MS,
  absentMs: LONG_AGO_MS,
  sinceCommitMs: Infinity,
  report: null,
};

/**
 * The state to which the policy would lead, if only `survivors` were left and `ahead` had the most WAL. It stops when a
 * new primary is chosen (phase `granted`), when the policy has nothing to do, or after `MAX_COMMANDS`.
 */
export function rehearse(
  before: ClusterState,
  known: Observations,
  survivors: readonly MemberId[],
  ahead: MemberId,
): ClusterState {
  const raftMembers = [...before.members.keys()];
  let state = before;
  for (let count = 0; count < MAX_COMMANDS && state.phase.kind !== "granted"; count++) {
    const observations = new Map<MemberId, Observation>(raftMembers.map((id) => [id, LOST_NODE]));
    for (const id of survivors) {
      const current = currentReport(known, id);
      const report = current && reportAfterLoss(state, current, survivors, ahead);
      observations.set(id, { agent: "alive", silentMs: 0, absentMs: 0, sinceCommitMs: 0, report });
    }

    const { command } = decide(state, {
      observations,
      settings: SETTINGS,
      phaseMs: LONG_AGO_MS,
      raftMembers,
      wallMs: 0,
    });
    if (!command) break;
    state = applyCommand(state, command).state;
  }
  return state;
}

/** What a surviving member would report in `state`, given its real `report` from before the loss. */
function reportAfterLoss(
  state: ClusterState,
  report: AgentReport,
  survivors: readonly MemberId[],
  ahead: MemberId,
): AgentReport {
  const { phase } = state;
  const { primary, following } = report;
  if (primary) return { ...report, primary: withoutLostStandbys(state, primary, survivors) };
  if (phase.kind === "sealing") return sealedReport(state, phase, report, ahead);

  // No failover has begun yet. A standby notices only the loss of its own upstream.
  const isUpstreamLost = following !== null && !survivors.includes(following.upstream);
  return isUpstreamLost ? { ...report, following: { ...following, streaming: false, refused: true } } : report;
}

/** A primary's report in which the lost standbys have long been absent, and the others have caught up. */
function withoutLostStandbys(
  state: ClusterState,
  primary: PrimaryReport,
  survivors: readonly MemberId[],
): PrimaryReport {
  const surviving = primary.standbys.filter((standby) => survivors.includes(standby.copy.id));
  // A standby that lags because of bulk writes catches up once commits wait for it.
  const standbys = surviving.map((standby) => ({ ...standby, flushLsn: primary.flushLsn }));
  const lost = [...state.members.keys()].filter((id) => !survivors.includes(id));
  return { ...primary, standbys, absent: lost.map((id) => ({ id, ms: LONG_AGO_MS })) };
}

/** The report of a standby that has sealed: it has disconnected for the failover, so its WAL position is final. */
function sealedReport(state: ClusterState, phase: SealingPhase, report: AgentReport, ahead: MemberId): AgentReport {
  // The policy promotes no node below the position that is known to be flushed, so all standbys start from there.
  const baseLsn = state.flushed?.lsn ?? 0;
  // A standby that was told to fetch the missing WAL is assumed to have succeeded.
  const isAhead = report.id === ahead || report.id === phase.catchUp?.target.id;
  // Only the order of positions matters, so being ahead by one byte is enough.
  const lsn = isAhead ? baseLsn + 1 : baseLsn;
  const position = { epoch: newestRule(state)?.epoch ?? 0, lsn };
  return { ...report, state: "sealed", sealed: phase.epoch, position, replayLsn: lsn, following: null };
}
