/**
 * Switches over before the primary's node shuts down, so that the cluster need not detect a failure first (R32). The
 * node stops in any case, so every wait has a timeout, after which the next step follows.
 *
 * A switchover ends the epoch, and takes the cluster through these phases:
 *
 *     open -> sealing -> granted -> open
 *
 * @module
 */
import { pause, pollUntil } from "../../../base/mod.ts";
import {
  currentPrimary,
  isCoreMember,
  mayBePromoted,
  newestEpoch,
  primaryId,
  requiredStandbyCount,
  SWITCHOVER,
  zoneSidesOf,
} from "../../cluster/mod.ts";
import { type AgentReport, countLocalMembers, isAboutToStream } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { AgentPorts } from "../core/ports.ts";

/** When all nodes are stopped at once, the reports that say so arrive within this time. */
const OTHERS_STOP_MS = 150;
/** The poll interval while a stopping primary waits for its switchover. */
const LEAVE_POLL_MS = 10;

/** Moves the primary role to another node, unless the other nodes are shutting down too (R32). */
export async function handOverPrimaryRole({ ports, clock, options }: Context): Promise<void> {
  const { id } = options;
  const waitUntil = (timeoutMs: number, holds: () => boolean): Promise<unknown> =>
    pollUntil(() => holds() ? true : null, { clock, timeoutMs, everyMs: LEAVE_POLL_MS });

  // Just after a change of primary, the standbys may not have reconnected yet.
  await waitUntil(SWITCHOVER.reconnectMs, () => hasSuccessor(ports) || !hasSuccessor(ports, { mayReconnect: true }));
  if (!hasSuccessor(ports)) return;
  // The whole cluster may be stopping. Wait for the reports of the other nodes, then check again.
  await pause(clock, OTHERS_STOP_MS);
  const { phase } = ports.state();
  if (phase.kind !== "open" || currentPrimary(ports.state())?.id !== id) return;
  if (!hasSuccessor(ports)) return;

  const { epoch } = phase;
  const hasEpochEnded = (): boolean => newestEpoch(ports.state()) > epoch;

  // Request an ordinary switchover first. The state shows whether a proposal took effect, so results are not checked.
  await ports.propose({ type: "switchover", epoch, target: null });
  await waitUntil(SWITCHOVER.prepareAtStopMs, () => hasEpochEnded() || !hasSuccessor(ports));
  if (!hasEpochEnded() && !hasSuccessor(ports)) {
    // The successors have begun to stop or were lost meanwhile.
    const number = ports.state().lastSwitchover;
    await ports.propose({ type: "cancel_switchover", epoch, number });
    return;
  }

  // The leader is still waiting for a slow checkpoint or target. The node stops in any case, so end the epoch now.
  if (!hasEpochEnded()) {
    await ports.propose({
      type: "attempt",
      epoch: epoch + 1,
      expected: { kind: "open", epoch },
      attempt: { kind: "planned", target: null },
      reason: "switchover",
      detail: { kind: "stopping", member: id },
      lostAtMs: ports.wallMs(),
      atMs: ports.wallMs(),
    });
  }

  // If commits did not wait for standbys, only this node's seal shows where the acknowledged WAL ends. If the agent
  // exited before that is counted, no standby could be promoted (R30).
  const mayHaveCommittedAlone = ports.state().rules.some(({ required }) => required === 0);
  if (mayHaveCommittedAlone) {
    await waitUntil(SWITCHOVER.sealAtStopMs, () => ports.state().phase.kind !== "sealing");
  }
  await waitUntil(SWITCHOVER.openAtStopMs, () => ports.state().phase.kind === "open");
}

/**
 * Whether a standby that stays could take over, and enough others stay to confirm its commits.
 *
 * @param mayReconnect Whether to count on the nodes that are about to stream too.
 */
function hasSuccessor(ports: AgentPorts, { mayReconnect = false } = {}): boolean {
  const state = ports.state();
  const isExpected = (report: AgentReport | null): boolean =>
    mayReconnect && report !== null && isAboutToStream(report);
  const staying = [...state.members.values()].filter(isCoreMember).filter(({ id }) => {
    const report = ports.reportOf(id);
    return (report?.role === "standby" || isExpected(report)) && !report?.isStopping;
  });
  // A standby without an upstream may have diverged. Waiting for it to take over would only delay the shutdown.
  const following = staying.filter(({ id }) => ports.reportOf(id)?.following || isExpected(ports.reportOf(id)));
  if (!following.some(mayBePromoted)) return false;

  // The survivor of two nodes may commit alone (R6).
  if (state.mode === "quorum" && countLocalMembers(state) === 2) return true;
  // If commits wait for another zone instead of a majority, one standby is enough to confirm them (R45).
  const required = zoneSidesOf(state, primaryId(state)) ? 1 : requiredStandbyCount(state);
  // One of the remaining standbys becomes the primary, so it does not count.
  return staying.length > required;
}
