/**
 * Keeps this node registered in the replicated state, and hands over in an orderly way when its agent shuts down.
 *
 * @module
 */
import { messageOf, pause, pollUntil, withTimeout } from "../../../base/mod.ts";
import {
  currentPrimary,
  type Draft,
  newestEpoch,
  primaryId,
  type RegisterCommand,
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

/** Proposes this node's registration, and announces its shutdown. */
export class Membership {
  #mustRotate = false;
  #isLeaving = false;

  constructor(private readonly ctx: Context) {}

  /** Whether a requested password is not registered yet. */
  get isRotatingPassword(): boolean {
    return this.#mustRotate;
  }

  /** Makes the next `register()` generate a new replication password. */
  requestNewPassword(): void {
    this.#mustRotate = true;
  }

  /** Keeps the member, its address and its password registered, and reports that its agent is back (R8). */
  async register(): Promise<void> {
    const { ports, state, store, waker, options } = this.ctx;
    const { id, name, address: { host, port }, version, mode, place } = options;
    const registered = state.members.get(id);
    const { verifier } = store.password;
    const isCurrent = registered?.host === host && registered.port === port && registered.version === version &&
      registered.verifier === verifier && registered.zone === place?.zone && registered.name === name;
    const command: Draft<RegisterCommand> = { type: "register", id, host, port, version, mode, verifier, ...place };
    if (name) command.name = name;

    if (this.#mustRotate) {
      await store.rotatePassword((verifier) => ports.propose({ ...command, verifier }));
      this.#mustRotate = false;
      waker.wake();
    } else if (!isCurrent) {
      await ports.propose(command);
    } else if (registered.away && !this.#isLeaving) {
      await ports.propose({ type: "away", id, away: false });
    }
  }

  /** If the primary keeps running, announces that so that no failover starts (R8). Otherwise switches over first. */
  async leave(onStop: "keep" | "stop"): Promise<void> {
    const { server, ports, log, clock, options: { id } } = this.ctx;
    this.#isLeaving = true;
    const isAnnounced = onStop === "keep" && ports.state().members.get(id)?.away;
    if (server?.kind !== "primary" || isAnnounced) return;

    const leaving = onStop === "keep" ? ports.propose({ type: "away", id, away: true }) : switchOver(this.ctx);
    const switchoverMs = onStop === "keep" ? 0 : SWITCHOVER.prepareAtStopMs + SWITCHOVER.sealAtStopMs;
    await withTimeout<unknown>(
      leaving.catch((error) => log("info", `Could not announce the shutdown: ${messageOf(error)}`)),
      { clock, timeoutMs: SWITCHOVER.openAtStopMs + switchoverMs },
    );
  }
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

/** Moves the primary role to another node, unless the other nodes are shutting down too (R32). */
async function switchOver({ ports, clock, options: { id } }: Context): Promise<void> {
  if (!hasSuccessor(ports)) return;
  await pause(clock, OTHERS_STOP_MS);
  const { phase } = ports.state();
  if (phase.kind !== "open" || currentPrimary(ports.state())?.id !== id) return;
  if (!hasSuccessor(ports)) return;

  const { epoch } = phase;
  const until = (timeoutMs: number, holds: () => boolean): Promise<unknown> =>
    pollUntil(() => holds() || null, { clock, timeoutMs, everyMs: LEAVE_POLL_MS });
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
