/**
 * Operator requests that decide where the primary is: switchover, manual failover, and pausing automatic failover.
 *
 * A request only checks its preconditions, commits one command and waits. The policy and the agents then change the
 * primary as in an automatic failover. The checks exist to refuse early, before the old primary is stopped.
 *
 * @module
 */
import { invariant, pause, type Result } from "../../../base/mod.ts";
import {
  type ArchiveFinding,
  type ArchiveReach,
  argumentFor,
  type ClusterState,
  currentPrimary,
  dataDirIdOf,
  type Epoch,
  findInArchive,
  type HistoryRecord,
  type MemberId,
  type MemberPosition,
  nameOf,
  newestEpoch,
  primaryId,
  relationTo,
  siteOf,
  uncoveredRules,
} from "../../../pg/cluster/mod.ts";
import { downtimeMs, routerPatienceMs, whyUnconfirmed } from "../../../pg/policy/mod.ts";
import { Problem, refuseIf } from "../../platform/http/problem.ts";
import { whyUnreachable } from "../availability/service.ts";
import type { Ha } from "../ha.ts";
import { whyLagIsTooHigh } from "../messages/asynchronous_mode.ts";
import { describeArchive, describeEpochEnd, describeRule, describeWinner } from "../messages/history.ts";
import { CHANGE_TIMEOUT_MS, memberOf, proposeRequest, waitForClusterState } from "./propose.ts";

/** The maximum lag of a switchover target. The target receives the remaining WAL before the grant. */
const MAX_TARGET_LAG_BYTES = 16 << 20;

/** The result of a switchover or failover. */
export interface PrimaryChangeResult {
  readonly primary: MemberId;
  readonly epoch: Epoch;
  readonly record: HistoryRecord | null;
}

/**
 * Switches over to the given member, or to the best standby (R32).
 *
 * @param target The new primary; null for the best standby.
 * @throws {Problem} Before any change if commits could be lost, or later if the switchover failed.
 */
export async function switchOver(ha: Ha, target: MemberId | null, from?: MemberId): Promise<PrimaryChangeResult> {
  await ha.confirm();
  const epoch = checkSwitchover(ha, target, from);
  await proposeRequest(ha, { type: "switchover", epoch, target });
  const result = await waitForNewPrimary(ha, epoch, target);
  refuseSamePrimary(ha.state(), epoch, result);
  return result;
}

/** Throws if the old primary has won again. The caller may be about to stop that node, and must not see a success. */
export function refuseSamePrimary(
  state: ClusterState,
  since: Epoch,
  { primary }: Pick<PrimaryChangeResult, "primary">,
): void {
  const [first, ...later] = state.history.filter(({ epoch }) => epoch > since);
  if (first?.from !== primary) return;

  const nodeName = (id: MemberId): string => nameOf(state, id);
  const why = later.map(({ detail }) => describeEpochEnd(detail, nodeName)).join(". ") ||
    describeWinner(first.why, nodeName);
  throw new Problem("conflict", `No standby took over, and ${nodeName(primary)} is the primary again: ${why}`);
}

/** Throws what {@linkcode switchOver} would refuse now. Returns the epoch that it would end. */
export function checkSwitchover(ha: Ha, target: MemberId | null, from?: MemberId): Epoch {
  const state = ha.state();
  const { phase } = state;
  if (phase.kind !== "open") {
    throw new Problem("conflict", "There is no open primary to switch over from; see /v1/explain");
  }
  if (phase.switchover) throw new Problem("conflict", "A switchover is under way already");

  // The command names the epoch, so this also holds when it is applied.
  const primary = primaryId(state);
  if (from !== undefined && from !== primary) {
    throw new Problem(
      "conflict",
      `${ha.node.nameOf(primary)} is the primary, not ${ha.node.nameOf(from)}; nothing was changed`,
    );
  }

  const candidates = target === null ? [...state.members.keys()] : [target];
  const reasons = candidates.map((id) => whyNoSwitchover(ha, id));
  if (reasons.includes(null)) return phase.epoch;

  const why = reasons.join("; ");
  throw new Problem("conflict", target === null ? `No standby can take over without loss: ${why}` : why);
}

/** Why a member can't be switched over to; null when it can. */
function whyNoSwitchover(ha: Ha, id: MemberId): string | null {
  const state = ha.state();
  const why = whyIneligible(ha, id);
  if (why !== null) return why;

  const name = ha.node.nameOf(id);
  // It streams until its clone begins, and would then miss the last WAL.
  const task = state.members.get(id)?.task;
  if (task?.kind === "reinit" && task.outcome === null) return `${name} is being reinitialized`;

  const report = ha.reports.report(id);
  if (!report?.following?.streaming || whyUnconfirmed(ha.reports.observations(), id) === "stalled") {
    return `${name} does not stream`;
  }

  const primary = currentPrimary(state);
  const { primary: primaryStatus, agentRefused } = ha.reports.report(primary?.id ?? 0) ?? {};
  if (agentRefused) return agentRefused;

  // The two reports are from different moments, which under load looks like lag.
  const confirmed = primaryStatus?.standbys.find(({ copy }) => copy.id === id);
  const lagBytes = (primaryStatus?.flushLsn ?? 0) - Math.max(confirmed?.flushLsn ?? 0, report.position?.lsn ?? 0);
  return lagBytes > MAX_TARGET_LAG_BYTES
    ? `${name} is ${lagBytes} bytes behind`
    : whyUnreachable({ observations: ha.reports.observations(), nameOf: ha.node.nameOf }, id);
}

/** Why a member cannot become primary, regardless of its WAL position; null if it can. */
function whyIneligible(ha: Ha, id: MemberId): string | null {
  const state = ha.state();
  const name = ha.node.nameOf(id);
  if (primaryId(state) === id) return `${name} is the primary`;

  const member = state.members.get(id);
  if (member?.isRemote) {
    return `${name} is in another site: pgraft ctl site switch ${siteOf(member)} moves the primary there`;
  }

  const barred = whyBarred(state, id);
  if (barred !== null) return barred;

  const observation = ha.reports.observations().get(id);
  if (observation?.agent !== "alive") return `the agent of ${name} does not answer`;
  return observation.report === null || !dataDirIdOf(state, id) ? `${name} has no data yet` : null;
}

/** An operator's request for a failover. */
interface FailoverRequest {
  readonly target: MemberId | null;
  /** Permission to discard commits that no reachable member has (R31). */
  readonly allowDataLoss: boolean;
  /** Permission to exceed `maximum_lag_on_failover` (R30). */
  readonly ignoreLag?: boolean;
  /** From {@linkcode checkArchiveForFailover}. */
  readonly archive?: ArchiveFinding | undefined;
}

/** Has a node read where the archived WAL ends. Resolves with null if the cluster has no archive. */
export type ReadArchiveReach = (id: MemberId) => Promise<Result<ArchiveReach> | null>;

/**
 * Compares the archive with the members that can be reached, for a forced failover (R43).
 *
 * @throws {Problem} If it may have commits that they lack, and the operator has not accepted that loss.
 */
export async function checkArchiveForFailover(
  ha: Ha,
  askReach: ReadArchiveReach,
  request: { readonly target: MemberId | null; readonly skipArchive: boolean },
): Promise<ArchiveFinding | undefined> {
  await ha.confirm();
  checkFailover(ha, { target: request.target, allowDataLoss: true, ignoreLag: true });
  const survivors = (): MemberPosition[] =>
    [...ha.reports.observations()].flatMap(([id, { agent, report }]) =>
      agent === "alive" && report?.position ? [{ id, position: report.position }] : []
    );
  const reach = await askReach(request.target ?? survivors()[0]?.id ?? ha.node.id);
  if (reach === null) return;

  // While the primary still archives, reports from before that read would be behind the archive.
  await pause(ha.node.clock, ha.node.config.raft.electionTimeoutMs, ha.node.signal);
  const comparison = findInArchive(ha.state(), reach, survivors(), request.skipArchive);
  if (comparison.outcome === "refused") throw new Problem("conflict", describeArchive(comparison, ha.node.nameOf));
  return comparison;
}

/**
 * Fails over to another member without the primary's cooperation.
 *
 * @throws {Problem} If commits could be lost without permission. The error names what would be discarded.
 */
export async function failOver(
  ha: Ha,
  { target, allowDataLoss, ignoreLag = false, archive }: FailoverRequest,
): Promise<PrimaryChangeResult> {
  await ha.confirm();
  const state = ha.state();
  const { phase } = state;
  checkFailover(ha, { target, allowDataLoss, ignoreLag });
  invariant("epoch" in phase, "there is a database");
  const kind = allowDataLoss ? "forced" : "planned";
  const choice = archive ? { target, archive } : { target };

  if (phase.kind === "sealing") {
    // An attempt is waiting already, for nodes that may have more WAL. Let it proceed without them (R31).
    invariant(allowDataLoss, "only a forced failover may override a running attempt");
    const { epoch } = phase;
    await proposeRequest(ha, { type: "force", epoch, ...choice, atMs: Date.now() });
    return await waitForNewPrimary(ha, epoch - 1, target);
  }

  // Start a new epoch. `expected` makes the reducer refuse if the phase has changed since the checks.
  const epoch = newestEpoch(state);
  await proposeRequest(ha, {
    type: "attempt",
    epoch: epoch + 1,
    expected: { kind: phase.kind, epoch: phase.epoch },
    attempt: { kind, ...choice },
    // The history says "forced" only where commits may be lost.
    reason: allowDataLoss ? "forced" : "requested",
    detail: { kind: "failover_requested" },
    lostAtMs: Math.round(Date.now() - downtimeMs(ha.reports.observations())),
    atMs: Date.now(),
  });
  const result = await waitForNewPrimary(ha, epoch, target);
  if (!allowDataLoss) refuseSamePrimary(ha.state(), epoch, result);
  return result;
}

/** Throws what {@linkcode failOver} would refuse now. */
export function checkFailover(ha: Ha, { target, allowDataLoss, ignoreLag }: FailoverRequest): void {
  const state = ha.state();
  const { phase } = state;
  if (phase.kind === "unformed" || phase.kind === "bootstrapping") {
    throw new Problem("conflict", "There is no database yet");
  }

  // A target that cannot win is refused before anything stops (R32).
  if (target !== null) {
    memberOf(ha, target);
    const why = whyCannotWin(ha, target, { allowDataLoss });
    if (why !== null) throw new Problem("conflict", `${ha.node.nameOf(target)} can't take over: ${why}`);
  }

  if (allowDataLoss) {
    if (!ignoreLag) refuseIf(whyLagIsTooHigh(state, ha.reports.observations()));
    return;
  }
  refuseLoss(ha, state);
  // The primary must not stop while no other member can take over.
  const candidates = target === null ? [...state.members.keys()] : [target];
  const reasons = candidates.map((id) => whyIneligible(ha, id));
  if (!reasons.includes(null)) throw new Problem("conflict", `Nobody can take over: ${reasons.join("; ")}`);
  if (phase.kind !== "sealing") return;

  const advice = state.paused ? "after pgraft ctl resume, any node may win it" : "see /v1/explain";
  throw new Problem("conflict", `An attempt is under way; ${advice}`);
}

/** Returns why a failover could not promote the node that the operator has named; null if it could. */
function whyCannotWin(ha: Ha, id: MemberId, { allowDataLoss }: Pick<FailoverRequest, "allowDataLoss">): string | null {
  const state = ha.state();
  const observation = ha.reports.observations().get(id);
  const report = observation?.agent === "alive" ? observation.report : null;
  if (!report?.position) return "its agent does not answer, or it has no valid data";

  const barred = whyBarred(state, id);
  if (barred !== null) return barred;
  if (report.isKept) {
    return allowDataLoss
      ? null
      : "that would give up all commits since its WAL ends. Allow it with allow_data_loss (ctl: --allow-data-loss)";
  }

  // Before an epoch opens, nothing in it was acknowledged, so a node whose WAL has diverged may still be the best.
  const { phase } = state;
  return phase.kind === "open" && relationTo(state, report.position, phase.epoch).kind !== "prefix"
    ? "its WAL has diverged from the primary's; wait until it streams"
    : null;
}

/** Why the operator's own settings keep a member from becoming primary; null if they do not. */
function whyBarred(state: ClusterState, id: MemberId): string | null {
  const name = nameOf(state, id);
  const member = state.members.get(id);
  if (!member) return `${name} is no member with PostgreSQL`;
  if (member.tags.nofailover) return `${name} has the tag nofailover`;
  if (member.maintenance) return `${name} is in maintenance`;
  return member.leaving ? `${name} is leaving` : null;
}

/** Refuses a failover that could lose commits. Names the missing members and the uncovered sync rules (R31). */
function refuseLoss(ha: Ha, state: ClusterState): void {
  const observations = ha.reports.observations();
  // Only a reachable node with valid data can be sealed.
  const sealable = [];
  const missing: MemberId[] = [];
  for (const id of state.members.keys()) {
    const observation = observations.get(id);
    const position = observation?.agent === "alive" ? observation.report?.position : null;
    const copy = dataDirIdOf(state, id);
    if (!position) missing.push(id);
    else if (copy) sealable.push({ ...copy, position });
  }

  // A rule is uncovered if a commit could have been acknowledged without reaching any of those nodes.
  const rules = uncoveredRules(state, sealable).map((rule) => describeRule(rule, (id) => nameOf(state, id)));
  if (rules.length === 0) return;

  const hints = missing.filter((id) => state.members.get(id)?.stopped).map((id) =>
    `An operator has stopped ${ha.node.nameOf(id)}: try pgraft ctl nodes start ${argumentFor(state, id)} first. `
  );
  throw new Problem(
    "conflict",
    `Acknowledged commits could be lost: ${missing.map(ha.node.nameOf).join(", ")} can't be sealed, ` +
      `and what is left does not cover: ${rules.join("; ")}. ${hints.join("")}` +
      "Allow it with allow_data_loss (ctl: --allow-data-loss)",
    { extra: { missing, rules } },
  );
}

/** Waits until an epoch after `since` is open, or the switchover is cancelled. */
export async function waitForNewPrimary(ha: Ha, since: Epoch, target: MemberId | null): Promise<PrimaryChangeResult> {
  const isOver = ({ phase }: ClusterState): boolean =>
    phase.kind === "open" && (phase.epoch > since || phase.switchover === null);
  await waitForClusterState(ha, CHANGE_TIMEOUT_MS, isOver);
  // Extend the wait by the time that the routers may need to move their sessions, which grows with their number.
  const state = await waitForClusterState(ha, routerPatienceMs(ha.reports.observations()), isOver);
  const { phase } = state;
  const primary = primaryId(state);
  if (phase.kind !== "open" || !isOver(state)) {
    throw new Problem("outcome_unknown", "No primary has opened in time; see /v1/explain");
  }
  if (phase.epoch === since) {
    throw new Problem("conflict", "The switchover was cancelled before the primary stopped; see /v1/explain");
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

/** Pauses or resumes the policy's automatic actions (R33). */
export async function setPaused(ha: Ha, paused: boolean): Promise<void> {
  await proposeRequest(ha, { type: "pause", paused });
}
