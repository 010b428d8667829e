/**
 * A loop's copy of the routing table, and the choice of a server from it. The table may be outdated if the router is
 * cut off from the quorum, so the primary is chosen only while a lease says that the table was recently confirmed.
 *
 * @module
 */
import type { MemberId } from "../../../../pg/cluster/mod.ts";
import type { MainThread } from "../ipc/main_thread.ts";
import type { RouteLease } from "../ipc/messages.ts";
import type { PortKind, SharedState } from "../ipc/shared_state.ts";
import { EMPTY_ROUTING_TABLE, type RoutingTable, type RoutingTarget } from "../route_table.ts";

/** Whether two tables differ in one field. */
export function differsIn(field: keyof RoutingTable, a: RoutingTable, b: RoutingTable): boolean {
  return JSON.stringify(a[field]) !== JSON.stringify(b[field]);
}

/** The routing table, its lease, and the age of its entries. */
export class LoopRoutes {
  #table = EMPTY_ROUTING_TABLE;
  #lease: RouteLease = { untilMs: 0, renewMs: 0 };
  #isRenewalRequested = false;
  #primarySinceMs = 0;
  #standbysSinceMs = 0;
  #upgradeUntilMs = 0;
  /** Since when each standby has continuously been listed as ineligible to serve read-only sessions. */
  #ineligibleSinceMs: ReadonlyMap<MemberId, number> = new Map();

  constructor(
    private readonly main: MainThread,
    private readonly shared: SharedState,
    private readonly clock: { readonly nowMs: number },
  ) {}

  get table(): RoutingTable {
    return this.#table;
  }

  /** Whether the table was confirmed within the last election timeout. */
  get hasLease(): boolean {
    return this.clock.nowMs < this.#lease.untilMs;
  }

  /** How long the table has named its current primary. */
  get primaryAgeMs(): number {
    return this.clock.nowMs - this.#primarySinceMs;
  }

  /** How long the table has named its current set of standbys. */
  get standbysAgeMs(): number {
    return this.clock.nowMs - this.#standbysSinceMs;
  }

  /** Whether a major upgrade has paused the cluster, and is still within its time limit. */
  get isUpgradePending(): boolean {
    return this.clock.nowMs < this.#upgradeUntilMs;
  }

  /** Replaces the table. Entries that are unchanged keep their age. */
  setTable(table: RoutingTable): void {
    const { nowMs } = this.clock;
    if (differsIn("primary", table, this.#table)) this.#primarySinceMs = nowMs;
    if (differsIn("standbys", table, this.#table)) this.#standbysSinceMs = nowMs;
    if (differsIn("upgradeWaitMs", table, this.#table)) this.#upgradeUntilMs = nowMs + table.upgradeWaitMs;
    this.#ineligibleSinceMs = new Map(table.ineligible.map((id) => [id, this.#ineligibleSinceMs.get(id) ?? nowMs]));
    this.#table = table;
  }

  setLease(lease: RouteLease): void {
    this.#lease = lease;
    this.#isRenewalRequested = false;
  }

  /** Picks a server for a client of this port; null if none is usable. Standbys take turns. */
  choose(portKind: PortKind, isUsable: (target: RoutingTarget) => boolean): RoutingTarget | null {
    const { primary, standbys, fallback, lastResort } = this.#table;
    if (portKind === "read_write") {
      // The lease comes first, so that its renewal is requested even while the table has no primary.
      if (!this.#checkAndRenewLease()) return null;
      return primary && isUsable(primary) ? primary : null;
    }

    // A read-only session prefers a standby, which needs no lease.
    for (let attempt = 0; attempt < standbys.length; attempt++) {
      const standby = standbys[this.shared.nextRoundRobin(standbys.length)];
      if (standby && isUsable(standby)) return standby;
    }
    // No standby is usable. The fallback is the primary, so the lease applies.
    if (this.#checkAndRenewLease() && fallback && isUsable(fallback)) return fallback;
    // Without a Raft leader there is no lease, but this node's own standby may still be offered.
    return lastResort && isUsable(lastResort) ? lastResort : null;
  }

  /** Whether a standby has been ineligible for `failover_timeout`, so that its readers must leave. */
  mustEvictFrom({ member }: RoutingTarget): boolean {
    const sinceMs = this.#ineligibleSinceMs.get(member);
    return sinceMs !== undefined && this.clock.nowMs - sinceMs >= this.#table.failoverTimeoutMs;
  }

  /** Returns a server that is known to be fit for readers, if there is one. */
  firstFitServer(): RoutingTarget | null {
    if (!this.#checkAndRenewLease()) return null;
    return this.#table.standbys[0] ?? this.#table.fallback;
  }

  /** Returns whether the lease is valid. Leases are renewed on demand, so this requests a renewal when one is due. */
  #checkAndRenewLease(): boolean {
    if (!this.#isRenewalRequested && this.clock.nowMs >= this.#lease.renewMs) {
      this.#isRenewalRequested = true;
      this.main.emit({ kind: "renew_lease" });
    }
    return this.hasLease;
  }
}
