/**
 * Simulates the policy's reaction to the loss of some nodes.
 *
 * There is no second model of a failover that could drift from the real one. The rehearsal feeds `decide()` the reports
 * that would follow the loss, and applies its commands to a scratch state.
 *
 * @module
 */
import { applyCommand, type ClusterState, failoverDeadlines, type MemberId, newestRule } from "../../cluster/mod.ts";
import { decide } from "../decide.ts";
import { currentReport, type Observation, type Observations } from "../decision.ts";
import type { AgentReport } from "../report/agent_report.ts";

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

/** The state to which the policy would lead, if only `survivors` were left and `ahead` had the most WAL. */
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

/** What a member would report: a primary misses the lost standbys, and a standby misses a lost primary, then seals. */
function reportAfterLoss(
  state: ClusterState,
  report: AgentReport,
  survivors: readonly MemberId[],
  ahead: MemberId,
): AgentReport {
  const { phase, members, flushed } = state;
  const { id, primary, following } = report;
  if (primary) {
    // A standby that bulk writes keep behind catches up once commits wait.
    const standbys = primary.standbys.filter(({ copy }) => survivors.includes(copy.id))
      .map((standby) => ({ ...standby, flushLsn: primary.flushLsn }));
    const absent = [...members.keys()].filter((id) => !survivors.includes(id)).map((id) => ({ id, ms: LONG_AGO_MS }));
    return { ...report, primary: { ...primary, standbys, absent } };
  }
  if (phase.kind !== "sealing") {
    const isCut = following !== null && !survivors.includes(following.upstream);
    return isCut ? { ...report, following: { ...following, streaming: false, refused: true } } : report;
  }

  // Only the order of positions matters, so being ahead by one byte is enough.
  const isAhead = id === ahead || id === phase.catchUp?.target.id;
  const position = { epoch: newestRule(state)?.epoch ?? 0, lsn: (flushed?.lsn ?? 0) + Number(isAhead) };
  return { ...report, state: "sealed", sealed: phase.epoch, position, replayLsn: position.lsn, following: null };
}
