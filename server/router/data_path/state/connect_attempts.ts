/**
 * A session's attempts to reach a server, for its first login or for a move. A server that has failed is skipped until
 * the others were tried, and a backoff keeps the loop from spinning.
 *
 * @module
 */
import type { MemberId } from "../../../../pg/cluster/mod.ts";
import type { RoutingTarget } from "../route_table.ts";

/** Which servers have failed a session, and when it may try again. */
export class ConnectAttempts {
  #failedMembers: readonly MemberId[] = [];
  #backoffEndMs: number | null = null;

  get hasFailures(): boolean {
    return this.#failedMembers.length > 0;
  }

  /** Whether a backoff was set and not cleared, even if it has expired. */
  get isRetry(): boolean {
    return this.#backoffEndMs !== null;
  }

  hasFailedAt({ member }: RoutingTarget): boolean {
    return this.#failedMembers.includes(member);
  }

  recordFailure({ member }: RoutingTarget): void {
    this.#failedMembers = [...this.#failedMembers, member];
  }

  /** Lets the next attempt try all servers again. */
  clearFailures(): void {
    this.#failedMembers = [];
  }

  isBackingOff(nowMs: number): boolean {
    return this.#backoffEndMs !== null && nowMs < this.#backoffEndMs;
  }

  backOffUntil(endMs: number): void {
    this.#backoffEndMs = endMs;
  }

  clearBackoff(): void {
    this.#backoffEndMs = null;
  }
}
