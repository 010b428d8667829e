/**
 * Keeps a router's readers away from the standbys that it cannot connect to. A standby streams even if its port is
 * blocked, perhaps only for this router's host, so the cluster still offers it, and each login would wait for it.
 *
 * A standby is avoided from a client's failed connect until a check without a login succeeds. Nothing runs while none
 * is avoided. This changes only where this router sends readers, and what the status says (R51 and R52 in
 * docs/internals/rules.md).
 *
 * @module
 */
import { type Clock, formatHostPort, pause, type Scope } from "../../base/mod.ts";
import type { MemberId } from "../../pg/cluster/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { CONNECT_FAILURE_TEXTS, type ConnectFailure, type ConnectResult } from "./data_path/connect_failure.ts";
import { EMPTY_ROUTING_TABLE, type RoutingTable, type RoutingTarget } from "./data_path/route_table.ts";

/** The pause before the first check. It doubles with each failure. */
const FIRST_PAUSE_MS = 250;
const MAX_PAUSE_MS = 2000;
/** PostgreSQL logs each failed handshake, so those are repeated less often. */
const MAX_TLS_PAUSE_MS = 30_000;
/** How long checks must fail before a standby is reported. The routes may not show yet that it has stopped. */
const MIN_FAILING_MS = 5000;

const LOG = logger("router");

/** A standby that is fit for readers, and that a router has been unable to connect to for some seconds. */
export interface UnreachableStandby {
  readonly member: MemberId;
  readonly failure: ConnectFailure;
}

interface AvoidedStandby {
  /** The address that has failed; null if its host name was not resolved. Another address gets a new chance. */
  readonly address: string | null;
  /** Ends its checks. Null while it is ineligible, when a failure would be no news. */
  checks: AbortController | null;
  /** Null until checks have failed for long enough. */
  reportedFailure: ConnectFailure | null;
}

export interface AvoidedStandbysOptions {
  readonly clock: Clock;
  /** Owns the checks. */
  readonly scope: Scope;
  /** Connects to a member's server without a login. Resolves to null if the router could not try. */
  check(member: MemberId): Promise<ConnectResult | null>;
  /** Called when {@linkcode AvoidedStandbys.apply} would return another table. */
  onRoutesChange(): void;
  /** Called when {@linkcode AvoidedStandbys.unreachable} has changed. */
  onReportChange(): void;
}

/** The standbys that one router avoids, for all its sessions and threads. */
export class AvoidedStandbys {
  readonly #avoided = new Map<MemberId, AvoidedStandby>();
  /** The last table, with resolved addresses and all its standbys. */
  #table = EMPTY_ROUTING_TABLE;

  constructor(private readonly options: AvoidedStandbysOptions) {
    options.scope.onAbort(() => this.#avoided.forEach(({ checks }) => checks?.abort()));
  }

  get unreachable(): UnreachableStandby[] {
    return [...this.#avoided].flatMap(([member, { reportedFailure: failure }]) => failure ? [{ member, failure }] : []);
  }

  /** Avoids a standby to which a session could not connect. */
  recordFailure(target: RoutingTarget): void {
    const { member } = target;
    const address = formatHostPort(target);
    if (this.#avoided.has(member) || address !== this.#addressOf(member)) return;
    this.#avoided.set(member, { address, checks: null, reportedFailure: null });
    this.options.onRoutesChange();
  }

  /**
   * Returns the table with the nearest standbys that are not avoided. Their sessions are not evicted, because
   * established connections often outlive a firewall rule.
   *
   * @param offered The table as the cluster has computed it.
   * @param resolved The same with resolved addresses, which omits the servers that have none.
   */
  apply(offered: RoutingTable, resolved: RoutingTable): RoutingTable {
    this.#table = resolved;
    const nearest = offered.standbys.map(({ member }) => member);
    const groups = [nearest, ...offered.fartherStandbys ?? []];

    for (const [member, standby] of this.#avoided) {
      const isMember = offered.servers.some((server) => server.member === member);
      if (!isMember || standby.address !== this.#addressOf(member)) this.#forget(member, standby);
    }
    for (const member of nearest) {
      const isUnresolved = this.#addressOf(member) === null && !this.#avoided.has(member);
      if (isUnresolved) this.#avoided.set(member, { address: null, checks: null, reportedFailure: null });
    }
    // A standby stays avoided while it is ineligible, so that no client waits for it again after each switchover.
    for (const [member, standby] of this.#avoided) {
      if (groups.some((group) => group.includes(member))) this.#startChecks(member, standby);
      else this.#stopChecks(standby);
    }

    const usable = groups.map((group) =>
      resolved.servers.filter(({ member }) => group.includes(member) && !this.#avoided.has(member))
    );
    return { ...resolved, standbys: usable.find((group) => group.length > 0) ?? [] };
  }

  #addressOf(member: MemberId): string | null {
    const server = this.#table.servers.find((server) => server.member === member);
    return server ? formatHostPort(server) : null;
  }

  #forget(member: MemberId, standby: AvoidedStandby): void {
    this.#avoided.delete(member);
    this.#stopChecks(standby);
  }

  #startChecks(member: MemberId, standby: AvoidedStandby): void {
    const { scope } = this.options;
    if (standby.checks || scope.signal.aborted) return;
    const checks = new AbortController();
    standby.checks = checks;
    scope.spawn(() => this.#checkUntilReachable(member, standby, checks.signal));
  }

  #stopChecks(standby: AvoidedStandby): void {
    standby.checks?.abort();
    standby.checks = null;
    this.#report(standby, null);
  }

  #report(standby: AvoidedStandby, failure: ConnectFailure | null): void {
    if (standby.reportedFailure === failure) return;
    standby.reportedFailure = failure;
    this.options.onReportChange();
  }

  async #checkUntilReachable(member: MemberId, standby: AvoidedStandby, signal: AbortSignal): Promise<void> {
    const { clock, check, onRoutesChange } = this.options;
    const startMs = clock.nowMs();
    let pauseMs = FIRST_PAUSE_MS;
    for (;;) {
      await pause(clock, pauseMs, signal);
      const result = signal.aborted ? null : await check(member);
      if (signal.aborted) return;
      pauseMs = Math.min(2 * pauseMs, result?.failure === "tls" ? MAX_TLS_PAUSE_MS : MAX_PAUSE_MS);
      if (result === null) continue;
      if (result.failure === null) break;
      if (clock.nowMs() - startMs < MIN_FAILING_MS) continue;

      if (standby.reportedFailure === null) {
        LOG.warning("router_standby_unreachable", "Router cannot connect to a standby, and sends no readers there", {
          target_node: member,
          address: standby.address,
          reason: result.detail ?? CONNECT_FAILURE_TEXTS[result.failure],
        });
      }
      this.#report(standby, result.failure);
    }

    if (standby.reportedFailure !== null) {
      LOG.info("router_standby_reachable", "Router can connect to a standby again", { target_node: member });
    }
    this.#forget(member, standby);
    onRoutesChange();
  }
}
