/**
 * Keeps this node registered in the replicated state, and hands over in an orderly way when its agent shuts down.
 *
 * @module
 */
import { messageOf, withTimeout } from "../../../base/mod.ts";
import { type Draft, type RegisterCommand, SWITCHOVER } from "../../cluster/mod.ts";
import type { Context } from "../core/context.ts";
import { handOverPrimaryRole } from "./handover.ts";

/** The sum of a handover's waits. */
const HANDOVER_TIMEOUT_MS = SWITCHOVER.prepareAtStopMs + SWITCHOVER.sealAtStopMs + SWITCHOVER.openAtStopMs;

/** Proposes this node's registration, and announces its shutdown. */
export class Membership {
  #mustRotate = false;
  #isShuttingDown = false;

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
    } else if (registered.away && !this.#isShuttingDown) {
      await ports.propose({ type: "away", id, away: false });
    }
  }

  /** If the primary keeps running, announces that so that no failover starts (R8). Otherwise switches over first. */
  async prepareShutdown(onStop: "keep" | "stop"): Promise<void> {
    const { server, ports, options: { id } } = this.ctx;
    this.#isShuttingDown = true;
    if (server?.kind !== "primary") return;

    if (onStop === "stop") {
      await this.#awaitBestEffort(handOverPrimaryRole(this.ctx), HANDOVER_TIMEOUT_MS);
    } else if (!ports.state().members.get(id)?.away) {
      await this.#awaitBestEffort(ports.propose({ type: "away", id, away: true }), SWITCHOVER.openAtStopMs);
    }
  }

  /** Waits for an announcement. Neither an error nor a missing quorum may prevent the shutdown. */
  #awaitBestEffort(announcement: Promise<unknown>, timeoutMs: number): Promise<unknown> {
    const { log, clock } = this.ctx;
    const settled = announcement.catch((error) => log("info", `Could not announce the shutdown: ${messageOf(error)}`));
    return withTimeout(settled, { clock, timeoutMs });
  }
}
