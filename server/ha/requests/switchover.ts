/**
 * Switchover: a planned change of primary, in which the old one shuts down cleanly.
 *
 * The request only checks its preconditions, commits one command and waits. The policy and the agents do the rest.
 *
 * @module
 */
import { type Epoch, type MemberId, primaryId } from "../../../pg/cluster/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { Ha } from "../ha.ts";
import { whyNoSwitchoverTo } from "./eligibility.ts";
import { type PrimaryChangeResult, refuseSamePrimary, waitForNewPrimary } from "./primary_change.ts";
import { proposeRequest } from "./propose.ts";

/**
 * Switches over to the given member, or to the best standby (R32).
 *
 * @param target The new primary; null for the best standby.
 * @param from If set, the request is refused unless this node is the primary.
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
  const reasons = candidates.map((id) => whyNoSwitchoverTo(ha, id));
  const hasCandidate = reasons.includes(null);
  if (hasCandidate) return phase.epoch;

  const why = reasons.join("; ");
  throw new Problem("conflict", target === null ? `No standby can take over without loss: ${why}` : why);
}
