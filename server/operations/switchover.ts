/**
 * Switchover: a planned change of primary, in which the old one shuts down cleanly (R32).
 *
 * The request only checks its preconditions, commits one command and waits. The rest is an ordinary change of epoch: the
 * primary shuts down, the standbys receive the end of its WAL, and the leader has one of them promoted. The checks only
 * refuse a request early, before the old primary stops; the policy makes the actual choice. A manual failover shares
 * them, and the wait for the outcome.
 *
 * @module
 */
import { pollUntil } from "../../base/mod.ts";
import {
  type ClusterState,
  dataDirIdOf,
  type Epoch,
  type HistoryRecord,
  type MemberId,
  nameOf,
  primaryId,
  type PromotionBlocker,
  promotionBlockers,
  relationTo,
  siteOf,
  SWITCHOVER,
} from "../../pg/cluster/mod.ts";
import { isAboutToStream, isOpenPrimary, routerPatienceMs, whyUnconfirmed } from "../../pg/policy/mod.ts";
import { CHANGE_TIMEOUT_MS, type Ha, proposeRequest } from "../ha/ha.ts";
import { describeEpochEnd, describeWinner } from "../ha/history_messages.ts";
import { Problem } from "../platform/http/problem.ts";
import { whyUnreachable } from "../status/fault_tolerance.ts";

const RECONNECT_POLL_MS = 50;
const OUTCOME_POLL_MS = 10;

/** The maximum lag of a switchover target. The target receives the remaining WAL before its promotion. */
const MAX_TARGET_LAG_BYTES = 16 * 1024 * 1024;

/**
 * Switches over to the given member, or to the best standby.
 *
 * @param target The new primary; null for the best standby.
 * @param from If set, the request is refused unless this node is the primary.
 * @throws {Problem} Before any change if commits could be lost, or later if the switchover failed.
 */
export async function switchOver(ha: Ha, target: MemberId | null, from?: MemberId): Promise<PrimaryChangeResult> {
  // Catch up with the Raft log first, so that the checks do not run on stale state.
  await ha.confirm();
  await waitForReconnection(ha, target);
  const epoch = checkSwitchover(ha, target, from);
  await proposeRequest(ha, { type: "switchover", epoch, target });
  const result = await waitForNewPrimary(ha, epoch, target);
  // If no standby was ready, the old primary was chosen again. The caller may be about to stop that node, so this
  // must not look like a success.
  refuseSamePrimary(ha.state(), epoch, result);
  return result;
}

/** Waits briefly if no standby could take over now, but one is reconnecting. The check that follows has the verdict. */
export async function waitForReconnection(ha: Ha, target: MemberId | null): Promise<void> {
  const isWorthWaiting = (): boolean => {
    const { phase, members } = ha.state();
    const candidates = target === null ? [...members.keys()] : [target];
    if (phase.kind !== "open" || candidates.some((id) => whyNoSwitchoverTo(ha, id) === null)) return false;
    return candidates.some((id) => isReconnecting(ha, id));
  };
  const { clock, signal } = ha.node;
  const limits = { clock, signal, timeoutMs: SWITCHOVER.reconnectMs, everyMs: RECONNECT_POLL_MS };
  await pollUntil(() => isWorthWaiting() ? null : true, limits);
}

/**
 * Checks the preconditions of {@linkcode switchOver} without changing anything.
 *
 * @returns The epoch that the switchover would end.
 * @throws {Problem} If the switchover would be refused now.
 */
export function checkSwitchover(ha: Ha, target: MemberId | null, from?: MemberId): Epoch {
  const state = ha.state();
  const { phase } = state;
  if (phase.kind !== "open") {
    throw new Problem(
      "conflict",
      "Cannot switch over while no primary is accepting connections; see pgraft ctl failover status",
    );
  }
  if (phase.switchover) throw new Problem("conflict", "A switchover is already in progress");

  // This check cannot race with a failover: the command names the epoch, and an epoch has only one primary.
  const primary = primaryId(state);
  if (from !== undefined && from !== primary) {
    throw new Problem(
      "conflict",
      `${ha.node.nameOf(primary)} is the primary, not ${ha.node.nameOf(from)}; nothing was changed`,
    );
  }

  const candidates = target === null ? [...state.members.keys()] : [target];
  const objections = candidates.map((id) => whyNoSwitchoverTo(ha, id));
  const hasCandidate = objections.some((objection) => objection === null);
  if (hasCandidate) return phase.epoch;

  const why = objections.join("; ");
  throw new Problem("conflict", target === null ? `No standby is ready for a switchover: ${why}` : why);
}

/** The first that applies is reported. `remote` is missing, because a switchover may name another site. */
const EXCLUSIONS: readonly { readonly blocker: PromotionBlocker; readonly text: string }[] = [
  { blocker: "read_replica", text: "is a read replica" },
  { blocker: "nofailover", text: "has the nofailover tag" },
  { blocker: "maintenance", text: "is in maintenance" },
  { blocker: "leaving", text: "is being removed" },
];

/** Why the operator's own settings keep a member from becoming primary; null if they do not. */
function whyExcludedByOperator(state: ClusterState, id: MemberId): string | null {
  const name = nameOf(state, id);
  const member = state.members.get(id);
  if (!member) return `${name} is not a database node`;
  const blockers = promotionBlockers(member);
  const exclusion = EXCLUSIONS.find(({ blocker }) => blockers.includes(blocker));
  return exclusion ? `${name} ${exclusion.text}` : null;
}

/** Why a member cannot become primary, regardless of its WAL position; null if it can. */
export function whyIneligible(ha: Ha, id: MemberId): string | null {
  const state = ha.state();
  const name = ha.node.nameOf(id);
  if (primaryId(state) === id) return `${name} is the primary`;

  const member = state.members.get(id);
  if (member?.isRemote) {
    return `${name} is in another site: to move the primary there, run pgraft ctl switchover --site ${siteOf(member)}`;
  }

  const exclusion = whyExcludedByOperator(state, id);
  if (exclusion !== null) return exclusion;

  const observation = ha.reports.observations().get(id);
  if (observation?.agent !== "alive") return `pgraft on ${name} is not responding`;
  return observation.report === null || !dataDirIdOf(state, id) ? `${name} has no data yet` : null;
}

/** Whether a member could become primary, but does not stream although its PostgreSQL is running or starting. */
function isReconnecting(ha: Ha, id: MemberId): boolean {
  const report = ha.reports.report(id);
  return whyIneligible(ha, id) === null && report !== null && isAboutToStream(report);
}

/** Why a member can't be switched over to; null when it can. */
function whyNoSwitchoverTo(ha: Ha, id: MemberId): string | null {
  const state = ha.state();
  const why = whyIneligible(ha, id);
  if (why !== null) return why;

  const name = ha.node.nameOf(id);
  // A node that awaits reinitialization streams until its clone begins, and would then miss the last WAL.
  const task = state.members.get(id)?.task;
  if (task?.kind === "reinit" && task.outcome === null) return `${name} is being reinitialized`;

  const report = ha.reports.report(id);
  if (!report?.following?.streaming || whyUnconfirmed(ha.reports.observations(), id) === "stalled") {
    return `${name} is not streaming`;
  }

  const primaryReport = ha.reports.report(primaryId(state));
  if (primaryReport?.agentRefused) return primaryReport.agentRefused;
  const primaryStatus = primaryReport?.primary;

  // The standby's report may be older than the primary's, which under load would look like lag. So also use the
  // position that the primary has recorded for it. An unknown LSN counts as 0: the standby then appears to lag, while
  // an unknown primary position passes, since the policy compares the final positions before it promotes.
  const confirmed = primaryStatus?.standbys.find(({ copy }) => copy.id === id);
  const standbyLsn = Math.max(confirmed?.flushLsn ?? 0, report.position?.lsn ?? 0);
  const lagBytes = (primaryStatus?.flushLsn ?? 0) - standbyLsn;
  if (lagBytes > MAX_TARGET_LAG_BYTES) return `${name} is ${lagBytes} bytes behind the primary`;

  return whyUnreachable({ observations: ha.reports.observations(), nameOf: ha.node.nameOf }, id);
}

/** Returns why a failover could not promote the node that the operator has named; null if it could. */
export function whyNoFailoverTo(
  ha: Ha,
  id: MemberId,
  { allowDataLoss }: { readonly allowDataLoss: boolean },
): string | null {
  const state = ha.state();
  const observation = ha.reports.observations().get(id);
  const report = observation?.agent === "alive" ? observation.report : null;
  if (!report?.position) return "the node is unreachable or has no valid data";

  const exclusion = whyExcludedByOperator(state, id);
  if (exclusion !== null) return exclusion;

  // The node may have the only copy of commits that the current primary lacks, so it was not rewound.
  if (report.isKept) {
    return allowDataLoss ? null : "this would discard all commits after the end of its WAL. To accept the data loss, " +
      "add allow_data_loss (ctl: --allow-data-loss)";
  }

  // Until a new primary accepts clients (phase "open"), it has acknowledged nothing, so a node whose WAL has diverged
  // from it may still be the best choice.
  const { phase } = state;
  if (phase.kind !== "open") return null;

  const hasDiverged = relationTo(state, report.position, phase.epoch).kind !== "prefix";
  return hasDiverged ? "its WAL has diverged from the primary's; wait until the node is streaming" : null;
}

/** The result of a switchover or failover. */
export interface PrimaryChangeResult {
  readonly primary: MemberId;
  readonly epoch: Epoch;
  readonly record: HistoryRecord | null;
}

/** Throws if the old primary was chosen again. The caller may be about to stop it, and must not see a success. */
export function refuseSamePrimary(
  state: ClusterState,
  oldEpoch: Epoch,
  { primary }: Pick<PrimaryChangeResult, "primary">,
): void {
  const [first, ...later] = state.history.filter(({ epoch }) => epoch > oldEpoch);
  if (first?.from !== primary) return;

  const nodeName = (id: MemberId): string => nameOf(state, id);
  // Later records say why the successors failed. Without any, the old primary was chosen in the first attempt.
  const failures = later.map(({ detail }) => describeEpochEnd(detail, nodeName)).join(". ");
  const why = failures || describeWinner(first.why, nodeName);
  throw new Problem("conflict", `No standby was promoted, and ${nodeName(primary)} is the primary again: ${why}`);
}

/**
 * Waits until the primary of an epoch after `oldEpoch` accepts connections. Call it only after the request has been
 * applied on this node, or the unchanged state would look like a cancellation.
 *
 * @param target The node that must become the primary; null for any.
 * @throws {Problem} On a timeout, if the switchover is cancelled, or if a node other than `target` takes over.
 */
export async function waitForNewPrimary(
  ha: Ha,
  oldEpoch: Epoch,
  target: MemberId | null,
): Promise<PrimaryChangeResult> {
  const isOver = (state: ClusterState): boolean => {
    const { phase } = state;
    if (phase.kind !== "open") return false;
    if (phase.epoch <= oldEpoch) return phase.switchover === null;
    // A primary reloads pg_hba.conf only after its opening is committed (R1), so the phase alone is too early.
    return isOpenPrimary(state, ha.reports.report(primaryId(state)));
  };
  const waitAtMost = (timeoutMs: number): Promise<true | null> =>
    pollUntil(() => isOver(ha.state()) || null, { clock: ha.node.clock, timeoutMs, everyMs: OUTCOME_POLL_MS });
  await waitAtMost(CHANGE_TIMEOUT_MS);
  // Extend the wait by the time that the routers may need to move their sessions, which grows with their number.
  // If the change is over already, this returns immediately.
  await waitAtMost(routerPatienceMs(ha.reports.observations()));

  const state = ha.state();
  const { phase } = state;
  const primary = primaryId(state);
  if (phase.kind !== "open" || !isOver(state)) {
    throw new Problem(
      "outcome_unknown",
      "Timed out waiting for a primary to accept connections; see pgraft ctl failover status",
    );
  }
  if (phase.epoch === oldEpoch) {
    throw new Problem(
      "conflict",
      "The switchover was canceled before the primary stopped; see pgraft ctl failover status",
    );
  }

  const record = state.history.find(({ epoch }) => epoch === phase.epoch) ?? null;
  if (target !== null && primary !== target) {
    const why = describeWinner(record?.why, ha.node.nameOf);
    throw new Problem(
      "conflict",
      `${ha.node.nameOf(primary)} is the primary now, not ${ha.node.nameOf(target)}: ${why}`,
    );
  }
  return { primary, epoch: phase.epoch, record };
}
