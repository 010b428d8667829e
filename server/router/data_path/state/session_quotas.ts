/**
 * Tracks what one session counts towards the router's limits. The counters are shared by all threads and never
 * recomputed, so each unit must be released exactly once. Releasing a unit that is not held does nothing.
 *
 * The session of a self-test holds no units, so that it never takes a client's place, and each of its claims succeeds.
 *
 * @module
 */
import type { CancelRequest } from "../wire/startup.ts";
import type { LoopState } from "./loop_state.ts";

/** The units that a session holds. */
export class SessionQuotas {
  #addressSlot: number;
  /** Held until the client's first packet is complete. */
  #holdsOpening: boolean;
  /** A unit of max_connections, claimed when the router first looks for a server. */
  #holdsSession = false;
  /** `held` from the connect until authentication, and `awaited` while none is free. */
  #login: "none" | "awaited" | "held" = "none";
  #cancelKey: CancelRequest | null = null;

  /** Takes over a unit of the "opening" quota, which the caller has claimed for `addressSlot`. */
  constructor(
    private readonly loop: Pick<LoopState<unknown>, "shared" | "settings" | "table" | "wasLoginSlotReleased">,
    addressSlot: number,
    private readonly isSelfTest: boolean,
  ) {
    this.#holdsOpening = !isSelfTest;
    this.#addressSlot = addressSlot;
  }

  /** Identifies the client's address in the per-address quotas. */
  get addressSlot(): number {
    return this.#addressSlot;
  }

  get holdsLogin(): boolean {
    return this.#login === "held";
  }

  get awaitsLogin(): boolean {
    return this.#login === "awaited";
  }

  /**
   * Counts later claims against another address, and releases the "opening" unit. Call it before any other per-address
   * claim, whose unit would otherwise be released from the wrong counter.
   */
  changeAddress(host: string): void {
    this.releaseOpening();
    this.#addressSlot = this.loop.shared.quotas.slotOf(host);
  }

  releaseOpening(): void {
    if (this.#holdsOpening) this.loop.shared.quotas.release("opening", this.#addressSlot);
    this.#holdsOpening = false;
  }

  /** Counts the session towards max_connections. Returns false if that is reached. */
  claimSession(): boolean {
    if (this.isSelfTest) return true;
    this.#holdsSession ||= this.loop.shared.claimSession(this.loop.settings.maxConnections);
    return this.#holdsSession;
  }

  releaseSession(): void {
    if (this.#holdsSession) this.loop.shared.releaseSession();
    this.#holdsSession = false;
  }

  /**
   * Takes a login slot; false if none is free. Logins are limited because any client can start one, and each uses one
   * of PostgreSQL's connection slots.
   */
  claimLogin(): boolean {
    if (this.holdsLogin) return true;
    const { shared, table } = this.loop;
    const isClaimed = this.isSelfTest || shared.quotas.claim("logins", this.#addressSlot, table.maxLogins);
    this.#login = isClaimed ? "held" : "awaited";
    return isClaimed;
  }

  /** Frees the login slot. A waiting session may get it in the same iteration. */
  releaseLogin(): void {
    if (!this.holdsLogin) return;
    this.#login = "none";
    if (this.isSelfTest) return;
    this.loop.shared.quotas.release("logins", this.#addressSlot);
    this.loop.wasLoginSlotReleased = true;
  }

  /** Takes a place in the waiting room; false if none is free. */
  claimWaiting(limit: number): boolean {
    return this.isSelfTest || this.loop.shared.quotas.claim("waiting", this.#addressSlot, limit);
  }

  /** Call it exactly once for each place that was taken. */
  releaseWaiting(): void {
    if (!this.isSelfTest) this.loop.shared.quotas.release("waiting", this.#addressSlot);
  }

  /** Adds the session's key to the shared filter, which exempts its cancel requests from the rate limit. */
  registerCancelKey(key: CancelRequest): void {
    this.#cancelKey = key;
    this.loop.shared.cancelKeys.add(key);
  }

  releaseAll(): void {
    this.releaseSession();
    this.releaseOpening();
    this.releaseLogin();
    if (this.#cancelKey) this.loop.shared.cancelKeys.remove(this.#cancelKey);
    this.#cancelKey = null;
  }
}
