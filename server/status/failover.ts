/**
 * Explains failovers: what the policy is waiting for, whether each node could be promoted, and the history of primary
 * changes. It evaluates the policy on this node without acting on the decision.
 *
 * @module
 */
import { formatLsn } from "../../base/mod.ts";
import {
  argumentFor,
  type ClusterCommand,
  type ClusterState,
  comparePositions,
  currentPrimary,
  type DatabaseNode,
  dataDirIdOf,
  type HistoryRecord,
  isSameDataDir,
  type MemberId,
  nameOf,
  newestRule,
  type Position,
  type PromotionBlocker,
  promotionBlockers,
} from "../../pg/cluster/mod.ts";
import type { Observation, PolicyInput } from "../../pg/policy/mod.ts";
import type { Ha } from "../ha/ha.ts";
import {
  describeDamage,
  describeEpochEnd,
  describeLoss,
  describeRule,
  describeWinner,
  formatPosition,
} from "../ha/history_messages.ts";
import { explainFinding, type Explanation, troubleTextOf } from "../ha/policy_messages.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import {
  API_PHASES,
  type ExplainJson,
  type ExplanationJson,
  FAILOVER_STATUS_API,
  type HISTORY_RESPONSE,
  type HistoryRecordJson,
  type ServiceJson,
} from "./schemas.ts";

/** The API's names for the commands that the policy proposes, where they differ from the protocol's. */
const ACTION_NAMES: Partial<Record<ClusterCommand["type"], string>> = {
  appoint: "select_bootstrap_node",
  attempt: "start_primary_change",
  count: "record_caught_up",
  flushed: "record_flush_lsn",
  forget: "finish_removal",
  grant: "promote",
  leave: "start_removal",
  propose_rule: "change_synchronous_standbys",
};

/** Returns the routes. `service` returns the cluster's current availability to clients. */
export function failoverStatusRoutes(ha: Ha, service: () => ServiceJson | null): Route[] {
  return bindRoutes(FAILOVER_STATUS_API, {
    "GET /v1/explain": () => {
      ha.node.requireJoined();
      return { service: service(), ...explainToJson(ha) };
    },
    "GET /v1/failover/history": () => historyToJson(ha.joined()),
  });
}

/** The policy's findings and next command (`/v1/explain`). */
export function explainToJson(ha: Ha): Omit<ExplainJson, "service"> {
  const state = ha.state();
  const { input, decision } = ha.policy.evaluate();
  const { command } = decision;
  const local = { id: ha.node.id, position: ha.agent.walPosition() };
  return {
    phase: API_PHASES[state.phase.kind],
    epoch: "epoch" in state.phase ? state.phase.epoch : 0,
    paused: state.paused,
    mode: state.mode,
    sync_rules: state.rules.map((rule) => describeRule(rule, ha.node.nameOf)),
    min_promotion_position: state.flushed && { epoch: state.flushed.epoch, lsn: formatLsn(state.flushed.lsn) },
    next_action: command && (ACTION_NAMES[command.type] ?? command.type),
    explanations: decision.findings.map((finding) => explainFinding(state, finding)).map(explanationToJson),
    nodes: explainMembers(state, input, local).map(explanationToJson),
  };
}

function explanationToJson({ member, code, text }: Explanation): ExplanationJson {
  return { node_id: member, code, text };
}

/** The node that answers, and the WAL position that its agent has observed. */
interface LocalPosition {
  readonly id: MemberId;
  readonly position: Position | null;
}

/** Answers for each member: is it the primary, and if not, why not, and where does its WAL end? */
export function explainMembers(state: ClusterState, input: PolicyInput, local?: LocalPosition): Explanation[] {
  return [...state.members.values()].toSorted((a, b) => a.id - b.id).map((member) =>
    explainMember(state, member, input, local)
  );
}

/** Every answer has the position, because any node may be the one to recover from after a lost quorum. */
function explainMember(
  state: ClusterState,
  member: DatabaseNode,
  input: PolicyInput,
  local: LocalPosition | undefined,
): Explanation {
  const { id } = member;
  const observation = input.observations.get(id) ?? null;
  // An agent reports only once a leader has confirmed its state (R15), which is never if it starts without a quorum.
  if (id === local?.id && observation?.isStarting) {
    const text = `${nameOf(state, id)} has started, and is waiting for a Raft leader to confirm its state`;
    return explanation(id, "no_report", `${text}. ${describePosition(local.position)}`);
  }

  const isPrimary = isSameDataDir(currentPrimary(state), dataDirIdOf(state, id));
  const status = isPrimary ? explainPrimary(state, id, observation) : explainIneligible(state, member, observation);
  if (status === null) return explainStandby(state, id, observation, input);

  const position = observation?.report?.position ?? null;
  const isOutdated = position !== null && observation?.agent !== "alive";
  const where = isOutdated
    ? `Its last reported WAL position was ${formatPosition(position)}`
    : describePosition(position);
  return { ...status, text: `${status.text}. ${where}` };
}

function describePosition(position: Position | null): string {
  return `Its WAL position is ${position ? formatPosition(position) : "unknown"}`;
}

function explainPrimary(state: ClusterState, id: MemberId, observation: Observation | null): Explanation {
  const name = nameOf(state, id);
  if (state.phase.kind !== "open") {
    return explanation(id, "promoting", `${name} is being promoted and is not accepting connections yet`);
  }
  return observation?.agent === "alive"
    ? explanation(id, "primary", `${name} is the primary`)
    : explanation(id, "primary", `${name} is the last known primary; pgraft on it is unreachable`);
}

const BLOCKER_TEXTS: Readonly<Record<PromotionBlocker, string>> = {
  leaving: "removal in progress",
  maintenance: "in maintenance",
  read_replica: "it is a read replica",
  remote: "not in the primary's site",
  nofailover: "tagged nofailover",
};

/**
 * Returns the reason why a member cannot be promoted now; null if it can. Only the first reason is shown. An
 * unreachable agent must be checked before its report, which is stale in that case.
 */
function explainIneligible(
  state: ClusterState,
  member: DatabaseNode,
  observation: Observation | null,
): Explanation | null {
  const { id, stopped, incarnation } = member;
  const name = nameOf(state, id);
  if (observation === null || observation.agent !== "alive") {
    const agentStatus = observation?.agent === "gone" ? "is down" : "is unreachable";
    return explanation(id, "node_unreachable", `${name} cannot be promoted: pgraft ${agentStatus}`);
  }

  // The member is reachable, but an operation or its configuration may exclude it.
  if (state.upgrade?.kept?.id === id) {
    return explanation(
      id,
      "no_data",
      `${name} cannot be promoted: kept on the old PostgreSQL version until pgraft ctl upgrade finish`,
    );
  }
  const [blocker] = promotionBlockers(member);
  if (stopped && blocker !== "leaving") {
    return explanation(
      id,
      "maintenance",
      `${name} was stopped by an operator and may be needed for a failover: ` +
        `run pgraft ctl node start ${argumentFor(state, id)}`,
    );
  }
  if (blocker) return explanation(id, blocker, `${name} cannot be promoted: ${BLOCKER_TEXTS[blocker]}`);

  // The member is allowed to take over. It also needs a usable data directory.
  const { report } = observation;
  if (!report) return explanation(id, "no_report", `${name} has not reported its status yet`);
  if (report.incarnation === null || report.position === null) {
    const why = troubleTextOf(state, report) ?? `its state is ${report.state}`;
    return explanation(id, "no_data", `${name} cannot be promoted: no valid data (${why})`);
  }
  // A fresh clone counts only once the replicated state records it.
  if (incarnation !== report.incarnation) {
    return explanation(id, "not_registered", `${name} cannot be promoted: its data directory is not registered yet`);
  }
  if (state.phase.kind === "sealing" && report.sealed !== state.phase.epoch) {
    const why = troubleTextOf(state, report) ?? `its state is ${report.state}`;
    return explanation(id, "no_final_wal_position", `${name} has not reported its final WAL position yet: ${why}`);
  }
  return null;
}

/** Describes a node that could be promoted. Without a primary, it says whether another node has more WAL. */
function explainStandby(
  state: ClusterState,
  id: MemberId,
  observation: Observation | null,
  { observations }: PolicyInput,
): Explanation {
  const position = observation?.report?.position;
  if (!position) return explanation(id, "no_data", `${nameOf(state, id)} has no valid data`);

  const where = formatPosition(position);
  const primary = currentPrimary(state);
  if (primary) {
    const isSynchronous = newestRule(state)?.standbys.some((standby) => standby.id === id);
    const syncStatus = isSynchronous ? "synchronous standby" : "asynchronous standby";
    const trouble = observation?.report && troubleTextOf(state, observation.report);
    const detail = trouble ?? `${nameOf(state, primary.id)} is the primary`;
    return explanation(
      id,
      "standby",
      `${nameOf(state, id)}: ${syncStatus}, ${where}. ${detail}`,
    );
  }

  const ahead = observations.keys().find((other) => {
    if (other === id || !state.members.has(other)) return false;
    const otherPosition = observations.get(other)?.report?.position;
    return otherPosition && comparePositions(otherPosition, position) > 0;
  });
  return ahead !== undefined
    ? explanation(id, "behind", `${nameOf(state, id)} is at ${where}, behind ${nameOf(state, ahead)}`)
    : explanation(id, "candidate", `${nameOf(state, id)} is at ${where}; no node has more recent WAL`);
}

function explanation(member: MemberId, code: string, text: string): Explanation {
  return { member, code, text };
}

/** The changes of primary, newest first (`/v1/failover/history`). */
export function historyToJson(ha: Ha): JsonOf<typeof HISTORY_RESPONSE> {
  return { history: ha.state().history.toReversed().map((record) => historyRecordToJson(ha, record)) };
}

/**
 * Converts one change of primary. Times are Unix milliseconds, and each phase is the interval between two of them:
 *
 *   lost --detect--> detected --compare--> granted --promote--> promoted --verify--> barrier --open--> opened
 */
export function historyRecordToJson(ha: Ha, record: HistoryRecord): HistoryRecordJson {
  const nodeName = ha.node.nameOf;
  const { lostAtMs, detectedAtMs, grantedAtMs, promotedAtMs, barrierAtMs, openedAtMs } = record;
  return {
    epoch: record.epoch,
    kind: record.kind,
    reason: record.reason,
    detail: describeEpochEnd(record.detail, nodeName),
    from: record.from,
    to: record.to,
    timeline: record.timeline,
    start_lsn: formatLsn(record.startLsn),
    selection_reason: describeWinner(record.why, nodeName),
    overridden_sync_rules: record.gaveUp.map((rule) => describeRule(rule, nodeName)),
    possible_loss: record.possibleLoss && describeLoss(record.possibleLoss),
    lost_wal: describeDamage(record.damage, nodeName) || null,
    // A member without a WAL position is shown with epoch 0 and no LSN.
    wal_positions: record.sealed.map(({ id, position }) => ({
      id,
      epoch: position?.epoch ?? 0,
      lsn: position ? formatLsn(position.lsn) : null,
    })),
    writes_stopped_at_ms: lostAtMs,
    detected_at_ms: detectedAtMs,
    selected_at_ms: grantedAtMs,
    promoted_at_ms: promotedAtMs,
    verified_at_ms: barrierAtMs,
    writable_at_ms: openedAtMs,
    phases_ms: {
      detect: detectedAtMs - lostAtMs,
      compare: durationMs(detectedAtMs, grantedAtMs),
      promote: durationMs(grantedAtMs, promotedAtMs),
      verify: durationMs(promotedAtMs, barrierAtMs),
      open: durationMs(barrierAtMs, openedAtMs),
    },
    downtime_ms: record.gapMs,
    discarded_wal: record.givenUp.map(({ mayBeAcknowledged, ...wal }) => ({
      ...wal,
      may_be_acknowledged: mayBeAcknowledged,
    })),
  };
}

/** The time between two steps; null until both have happened. */
function durationMs(from: number | null, to: number | null): number | null {
  return from === null || to === null ? null : to - from;
}
