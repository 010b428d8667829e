/**
 * Switches over before the primary's node shuts down, so that the cluster need not detect a failure first (R32). The
 * node stops in any case, so every wait has a timeout, after which the next step follows.
 *
 * @module
 */
import { pause, pollUntil } from "../../../base/mod.ts";
import {
  currentPrimary,
  newestEpoch,
  primaryId,
  requiredStandbyCount,
  SWITCHOVER,
  zoneSidesOf,
} from "../../cluster/mod.ts";
import { countLocalMembers, isEligible } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { AgentPorts } from "../core/ports.ts";

/** When all nodes are stopped at once, the reports that say so arrive within this time. */
const OTHERS_STOP_MS = 150;
/** The poll interval while a stopping primary waits for its switchover. */
const LEAVE_POLL_MS = 10;

/** Moves the primary role to another node, unless the other nodes are shutting down too (R32). */
export async function handOverPrimaryRole({ ports, clock, options: { id } }: Context): Promise<void> {
  if (!hasSuccessor(ports)) return;
  await pause(clock, OTHERS_STOP_MS);
  const { phase } = ports.state();
  if (phase.kind !== "open" || currentPrimary(ports.state())?.id !== id) return;
  if (!hasSuccessor(ports)) return;

  const { epoch } = phase;
  const until = (timeoutMs: number, holds: () => boolean): Promise<unknown> =>
    pollUntil(() => holds() ? true : null, { clock, timeoutMs, everyMs: LEAVE_POLL_MS });
  const hasEpochEnded = (): boolean => newestEpoch(ports.state()) > epoch;

  await ports.propose({ type: "switchover", epoch, target: null });
  await until(SWITCHOVER.prepareAtStopMs, () => hasEpochEnded() || !hasSuccessor(ports));
  if (!hasEpochEnded() && !hasSuccessor(ports)) {
    const number = ports.state().lastSwitchover;
    await ports.propose({ type: "cancel_switchover", epoch, number });
    return;
  }

  // The node stops in any case, so a slow checkpoint or target can't delay the switchover any longer.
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

  // Only this node's seal covers a rule with k = 0. If the agent exited first, no standby could be promoted (R30).
  if (ports.state().rules.some(({ required }) => required === 0)) {
    await until(SWITCHOVER.sealAtStopMs, () => ports.state().phase.kind !== "sealing");
  }
  await until(SWITCHOVER.openAtStopMs, () => ports.state().phase.kind === "open");
}

/** Whether a standby that stays could take over, and enough others stay to confirm its commits. */
function hasSuccessor(ports: AgentPorts): boolean {
  const state = ports.state();
  const staying = [...state.members.values()].filter(({ id, isRemote }) => {
    const report = ports.reportOf(id);
    return !isRemote && report?.role === "standby" && !report.isStopping;
  });
  if (!staying.some(isEligible)) return false;

  // The survivor of two nodes may commit alone (R6).
  if (state.mode === "quorum" && countLocalMembers(state) === 2) return true;
  const required = zoneSidesOf(state, primaryId(state)) ? 1 : requiredStandbyCount(state);
  return staying.length > required;
}
