/**
 * An operator's control over failover: starting one, forcing one that may lose commits, and pausing automatic ones.
 *
 * A request only checks its preconditions, commits one command and waits. The policy and the agents then change the
 * primary as in an automatic failover. Normally they wait until the sealed nodes are certain to have every acknowledged
 * commit; in a forced failover they do not. See R30 to R33 and R43.
 *
 * @module
 */
import { formatRoundedBytes, invariant, pause, type Result } from "../../base/mod.ts";
import {
  type ArchiveFinding,
  type ArchiveReach,
  argumentFor,
  type ClusterState,
  dataDirIdOf,
  findInArchive,
  type MemberId,
  type MemberPosition,
  nameOf,
  newestConfig,
  newestEpoch,
  uncoveredRules,
} from "../../pg/cluster/mod.ts";
import { downtimeMs, type Observations } from "../../pg/policy/mod.ts";
import { type Ha, memberOf, proposeRequest } from "../ha/ha.ts";
import { describeArchive, describeRule } from "../ha/history_messages.ts";
import { Problem, refuseIf } from "../platform/http/problem.ts";
import {
  type PrimaryChangeResult,
  refuseSamePrimary,
  waitForNewPrimary,
  whyIneligible,
  whyNoFailoverTo,
} from "./switchover.ts";

/** An operator's request for a failover. */
interface FailoverRequest {
  readonly target: MemberId | null;
  /** Permission to discard commits that no reachable member has. */
  readonly allowDataLoss: boolean;
  /** Permission to exceed `maximum_lag_on_failover`, which applies to asynchronous replication. */
  readonly ignoreLag?: boolean;
  /** From {@linkcode checkArchiveForFailover}. */
  readonly archive?: ArchiveFinding | undefined;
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
    // An attempt is waiting already, for nodes that may have more WAL. Let it proceed without them.
    invariant(allowDataLoss, "only a forced failover may override a running attempt");
    const { epoch } = phase;
    await proposeRequest(ha, { type: "force", epoch, ...choice, atMs: Date.now() });
    // `epoch` is already the new one, and the wait takes the one before it.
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
    throw new Problem("conflict", "The database is not initialized yet");
  }

  // A target that cannot be promoted is refused now, before the primary is stopped in vain.
  if (target !== null) {
    memberOf(ha, target);
    const why = whyNoFailoverTo(ha, target, { allowDataLoss });
    if (why !== null) throw new Problem("conflict", `${ha.node.nameOf(target)} cannot be promoted: ${why}`);
  }

  if (allowDataLoss) {
    // The operator accepts a loss, so only its size is checked.
    if (!ignoreLag) refuseIf(whyLagIsTooHigh(state, ha.reports.observations()));
    return;
  }
  refuseCommitLoss(ha, state);
  // The primary must not stop while no other member can take over.
  const candidates = target === null ? [...state.members.keys()] : [target];
  const reasons = candidates.map((id) => whyIneligible(ha, id));
  const hasCandidate = reasons.includes(null);
  if (!hasCandidate) throw new Problem("conflict", `No standby can be promoted: ${reasons.join("; ")}`);
  if (phase.kind !== "sealing") return;

  const advice = state.paused
    ? "to allow promotion of any node, run pgraft ctl failover resume"
    : "see pgraft ctl failover status";
  throw new Problem("conflict", `A primary change is in progress; ${advice}`);
}

/** Refuses a failover that could lose commits. Names the missing members and the sync rules at risk. */
function refuseCommitLoss(ha: Ha, state: ClusterState): void {
  const observations = ha.reports.observations();
  // Only a reachable node with valid data can be sealed.
  const sealable = [];
  const missing: MemberId[] = [];
  for (const id of state.members.keys()) {
    const observation = observations.get(id);
    const position = observation?.agent === "alive" ? observation.report?.position : null;
    const dataDirId = dataDirIdOf(state, id);
    if (!position) missing.push(id);
    else if (dataDirId) sealable.push({ ...dataDirId, position });
  }

  // A rule is uncovered if a commit could have been acknowledged without reaching any of those nodes.
  const rules = uncoveredRules(state, sealable).map((rule) => describeRule(rule, (id) => nameOf(state, id)));
  if (rules.length === 0) return;

  const hints = missing.filter((id) => state.members.get(id)?.stopped).map((id) =>
    `An operator has stopped ${ha.node.nameOf(id)}: try pgraft ctl node start ${argumentFor(state, id)} first. `
  );
  throw new Problem(
    "conflict",
    `Acknowledged commits could be lost: the final WAL position of ${missing.map(ha.node.nameOf).join(", ")} ` +
      "cannot be determined, and too few nodes remain from this synchronous replication configuration: " +
      `${rules.join("; ")}. ${hints.join("")}To accept the data loss, add allow_data_loss (ctl: --allow-data-loss)`,
    { extra: { missing, rules } },
  );
}

/** Has a node read where the archived WAL ends. Resolves with null if the cluster has no archive. */
export type ReadArchiveReach = (id: MemberId) => Promise<Result<ArchiveReach> | null>;

/**
 * Compares the archive with the members that can be reached, for a forced failover. If the primary and its
 * synchronous standby are both lost, the archive may be the only place that has their last commits.
 *
 * @returns The comparison; undefined if the cluster has no archive.
 *
 * @throws {Problem} If it may have commits that they lack, and the operator has not accepted that loss.
 */
export async function checkArchiveForFailover(
  ha: Ha,
  readArchiveReach: ReadArchiveReach,
  request: { readonly target: MemberId | null; readonly skipArchive: boolean },
): Promise<ArchiveFinding | undefined> {
  await ha.confirm();
  checkFailover(ha, { target: request.target, allowDataLoss: true, ignoreLag: true });
  const readerId = request.target ?? survivorsOf(ha)[0]?.id ?? ha.node.id;
  const reach = await readArchiveReach(readerId);
  if (reach === null) return;

  // Wait for fresh reports. If the primary is still archiving, reports from before the read would make the nodes seem
  // to lack archived WAL.
  await pause(ha.node.clock, ha.node.config.raft.electionTimeoutMs, ha.node.signal);
  const comparison = findInArchive(ha.state(), reach, survivorsOf(ha), request.skipArchive);
  if (comparison.outcome === "refused") throw new Problem("conflict", describeArchive(comparison, ha.node.nameOf));
  return comparison;
}

/** Lists the reachable nodes that have valid data, with their last reported WAL positions. */
function survivorsOf(ha: Ha): MemberPosition[] {
  const survivors: MemberPosition[] = [];
  for (const [id, { agent, report }] of ha.reports.observations()) {
    if (agent === "alive" && report?.position) survivors.push({ id, position: report.position });
  }
  return survivors;
}

/** Pauses or resumes the policy's automatic actions. Requested switchovers and failovers still run. */
export async function setPaused(ha: Ha, paused: boolean): Promise<void> {
  await proposeRequest(ha, { type: "pause", paused });
}

const OVERRIDE = "To fail over anyway, add ignore_lag (ctl: --ignore-lag)";

/**
 * Returns why a forced failover could lose more WAL than `maximum_lag_on_failover` allows, or null. The lag is measured
 * against the primary's last report, so WAL written after that report is not included.
 */
export function whyLagIsTooHigh(state: ClusterState, observations: Observations): string | null {
  const { mode, rules } = state;
  const maximumLagBytes = newestConfig(state)?.cluster.maximumLagBytes;
  // A sync rule is kept until a successor accepts writes, so the oldest rule identifies the primary whose commits are
  // at stake.
  const [rule] = rules;
  if (mode !== "off" || maximumLagBytes === undefined || !rule) return null;

  const survivors: { id: number; epoch: number; lsn: number }[] = [];
  for (const [id, { agent, report }] of observations) {
    if (agent === "alive" && report?.position) survivors.push({ id, ...report.position });
  }
  // The old primary still has all of its WAL, so there is no lag to bound.
  if (survivors.some(({ id }) => id === rule.primary.id)) return null;

  const lastReport = observations.get(rule.primary.id)?.asPrimary;
  const isPrimaryLsnKnown = lastReport?.epoch === rule.epoch && lastReport.flushLsn !== 0;
  // An LSN from an earlier epoch may be on a timeline that has diverged.
  const comparable = survivors.filter(({ epoch }) => epoch >= rule.epoch);
  if (!isPrimaryLsnKnown || comparable.length === 0) {
    return `The replication lag is unknown, so maximum_lag_on_failover cannot be checked. ${OVERRIDE}`;
  }

  const lagBytes = lastReport.flushLsn - Math.max(...comparable.map(({ lsn }) => lsn));
  if (lagBytes <= maximumLagBytes) return null;
  return `The most advanced standby is ${formatRoundedBytes(lagBytes)} behind the primary's last reported position, ` +
    `which exceeds maximum_lag_on_failover (${formatRoundedBytes(maximumLagBytes)}). ${OVERRIDE}`;
}
