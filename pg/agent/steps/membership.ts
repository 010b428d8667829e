/**
 * Keeps this node registered in the replicated state, and hands over in an orderly way when its agent shuts down.
 *
 * A node is marked as away while its agent is stopped on purpose and PostgreSQL keeps running. The leader then does not
 * mistake the silence for a failure (R8 in docs/internals/rules.md).
 *
 * @module
 */
import { messageOf, withTimeout } from "../../../base/mod.ts";
import { type Draft, type RegisterCommand, SWITCHOVER } from "../../cluster/mod.ts";
import type { Context } from "../core/context.ts";
import { handOverPrimaryRole } from "./handover.ts";

/** The sum of a handover's waits. */
const HANDOVER_TIMEOUT_MS = SWITCHOVER.reconnectMs + SWITCHOVER.prepareAtStopMs + SWITCHOVER.sealAtStopMs +
  SWITCHOVER.openAtStopMs;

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

  /** Proposes at most one change that brings this node's registration up to date. The agent calls it repeatedly. */
  async register(): Promise<void> {
    const { ports, state, store, waker, options } = this.ctx;
    const { id, name, version, mode, place } = options;
    const { host, port } = options.address;
    const registered = state.members.get(id);
    const { verifier } = store.password;
    const isCurrent = registered?.host === host && registered.port === port && registered.version === version &&
      registered.verifier === verifier && registered.zone === place?.zone && registered.name === name;
    const command: Draft<RegisterCommand> = { type: "register", id, host, port, version, mode, verifier, ...place };
    if (name) command.name = name;

    if (this.#mustRotate) {
      // This comes first, because it registers all other fields too.
      await store.rotatePassword((newVerifier) => ports.propose({ ...command, verifier: newVerifier }));
      this.#mustRotate = false;
      waker.wake();
    } else if (!isCurrent) {
      await ports.propose(command);
    } else if (registered.away && !this.#isShuttingDown) {
      // The agent has returned. During a shutdown, this would undo the mark that `prepareShutdown()` has just set.
      await ports.propose({ type: "away", id, away: false });
    }
  }

  /**
   * Prepares the cluster for the exit of a primary's agent. Does nothing on other nodes.
   *
   * @param onStop What happens to PostgreSQL. With `stop`, the primary role is handed over first. With `keep`, the node
   * is marked as away.
   */
  async prepareShutdown(onStop: "keep" | "stop"): Promise<void> {
    const { server, ports } = this.ctx;
    const { id } = this.ctx.options;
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
    const settled = announcement.catch((error) =>
      log("info", "shutdown_announcement_failed", "Could not notify the cluster of the shutdown", {
        reason: messageOf(error),
      })
    );
    return withTimeout(settled, { clock, timeoutMs });
  }
}
