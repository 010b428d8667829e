/**
 * Switchover: a planned change of primary, in which the old one shuts down cleanly.
 *
 * The request only checks its preconditions, commits one command and waits.
 *
 * The rest is an ordinary change of epoch (the tenure of one primary): the primary shuts down, the standbys receive
 * the end of its WAL, and the leader has one of them promoted. See R32 in docs/internals/rules.md.
 *
 * @module
 */
import { pollUntil } from "../../../base/mod.ts";
import { type Epoch, type MemberId, primaryId, SWITCHOVER } from "../../../pg/cluster/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { Ha } from "../ha.ts";
import { isReconnecting, whyNoSwitchoverTo } from "./eligibility.ts";
import { type PrimaryChangeResult, refuseSamePrimary, waitForNewPrimary } from "./primary_change.ts";
import { proposeRequest } from "./propose.ts";

const RECONNECT_POLL_MS = 50;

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
