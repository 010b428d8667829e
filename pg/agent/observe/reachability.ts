/**
 * Checks that this node can open new connections to the other database nodes of its site. Replication shows nothing of
 * that: a standby streams even if its own port is blocked, and an established stream outlives a firewall rule on the
 * primary. The results for the primary feed only the status (R51 in docs/internals/rules.md).
 *
 * @module
 */
import { delayToNextTick, withDeadline } from "../../../base/mod.ts";
import {
  type DatabaseNode,
  type Draft,
  type Epoch,
  type MemberId,
  primaryId,
  takesPartInFailover,
} from "../../cluster/mod.ts";
import { MAX_CONNECTION_AGE_MS, type NetworkReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { CpuWait } from "../core/cpu_wait.ts";

/** The interval between rounds of pings. */
const INTERVAL_MS = 2500;
/** The timeout of a ping. A round must end before the previous round's results expire. */
const TIMEOUT_MS = MAX_CONNECTION_AGE_MS - INTERVAL_MS;
/** The interval on a primary with several standbys, which already check each other. */
const PRIMARY_INTERVAL_MS = 5000;
/**
 * For how long a successful ping of the primary is not repeated, which is every second round. Each ping costs the
 * primary a process, and the routers' self-tests already take that path.
 */
const PRIMARY_REST_MS = 1.5 * INTERVAL_MS;
/** How long pings must fail before a node is reported. A shorter failure may be a restart. */
const MIN_FAILING_MS = 4000;

/** The state of the connection to one node. */
type Link =
  /** The last ping, sent at `sinceMs`, succeeded. */
  | { readonly state: "connected"; readonly sinceMs: number }
  /** Every ping since `sinceMs` has failed. The link is `unreachable` once that has lasted long enough to report. */
  | { readonly state: "failing" | "unreachable"; readonly sinceMs: number; readonly error: unknown };

/** Pings the standbys and the primary periodically, and keeps the state of each link. */
export class Reachability {
  /** The links to the standbys. */
  #links = new Map<MemberId, Link>();
  /** The link to the primary of one epoch; null while this node checks none. */
  #primary: { readonly id: MemberId; readonly epoch: Epoch; readonly link: Link } | null = null;
  /** Whether the pings fail because of this node. It stays unchanged during a failover, when few nodes are pinged. */
  #isAtFault = false;

  constructor(private readonly ctx: Context, private readonly cpuWait: Pick<CpuWait, "extraMs">) {}

  /** The age of each successful ping, and the unreachable nodes. A link that is only `failing` is in neither. */
  report(): NetworkReport {
    const { nowMs, state } = this.ctx;
    if (state.phase.kind === "open") this.#isAtFault = this.#reachesNobody() && this.#isContradicted();

    const connectedMs: Record<MemberId, number> = {};
    const unreachable: MemberId[] = [];
    for (const [id, link] of this.#links) {
      if (link.state === "connected") connectedMs[id] = Math.round(nowMs - link.sinceMs);
      if (link.state === "unreachable") unreachable.push(id);
    }

    const report: Draft<NetworkReport> = { connectedMs };
    if (unreachable.length > 0 && !this.#isAtFault) report.unreachable = unreachable;
    const primary = this.#primary;
    if (primary?.link.state === "connected") connectedMs[primary.id] = Math.round(nowMs - primary.link.sinceMs);
    if (primary?.link.state === "unreachable") report.unreachablePrimary = primary.epoch;
    return report;
  }

  #reachesNobody(): boolean {
    // The primary is pinged less often, so its link may become unreachable a round later than the others.
    if (this.#primary?.link.state === "connected") return false;
    return this.#links.values().every(({ state }) => state === "unreachable");
  }

  /**
   * Whether another node reaches one of the standbys. If none does, as after a firewall rule on all hosts, they may be
   * unreachable indeed, and a switchover would stop all writes.
   */
  #isContradicted(): boolean {
    const { state, options, ports } = this.ctx;
    const standbyIds = [...this.#links.keys()];
    const reports = [...state.members.keys()].filter((id) => id !== options.id).map((id) => ports.reportOf(id));
    return reports.some((report) => standbyIds.some((id) => report?.connectedMs?.[id] !== undefined));
  }

  async checkUntilStopped(): Promise<void> {
    const ctx = this.ctx;
    while (true) {
      const isRedundant = primaryId(ctx.state) === ctx.options.id && this.#links.size > 1;
      await ctx.pause(delayToNextTick(ctx.nowMs, isRedundant ? PRIMARY_INTERVAL_MS : INTERVAL_MS));
      if (ctx.scope.signal.aborted) return;

      const standbys = this.#standbysToCheck();
      // Drop the results of members that are no longer checked, so that they are not reported.
      this.#links = new Map(this.#links.entries().filter(([id]) => standbys.some((standby) => standby.id === id)));
      await Promise.all([...standbys.map((standby) => this.#checkStandby(standby)), this.#checkPrimary()]);
    }
  }

  /** The other database nodes of this node's site. A read replica's links must not influence a failover (R52). */
  #neighbors(): DatabaseNode[] {
    const { state, options } = this.ctx;
    const self = state.members.get(options.id);
    if (!self || !takesPartInFailover(self)) return [];
    return [...state.members.values()].filter((member) =>
      member.id !== self.id && member.site === self.site && takesPartInFailover(member)
    );
  }

  #standbysToCheck(): DatabaseNode[] {
    // An unreachable standby stays listed: none streams during a failover, which is when the result is needed.
    return this.#neighbors().filter(({ id }) =>
      this.ctx.ports.reportOf(id)?.state === "streaming" || this.#links.get(id)?.state === "unreachable"
    );
  }

  async #checkStandby(standby: DatabaseNode): Promise<void> {
    this.#links.set(standby.id, await this.#ping(standby, this.#links.get(standby.id)));
  }

  async #checkPrimary(): Promise<void> {
    const { state, nowMs } = this.ctx;
    const primary = this.#neighbors().find(({ id }) => id === primaryId(state));
    if (state.phase.kind !== "open" || !primary) {
      this.#primary = null;
      return;
    }

    const { epoch } = state.phase;
    const before = this.#primary?.epoch === epoch ? this.#primary.link : undefined;
    if (before?.state === "connected" && nowMs - before.sinceMs < PRIMARY_REST_MS) return;
    this.#primary = { id: primary.id, epoch, link: await this.#ping(primary, before) };
  }

  async #ping(member: DatabaseNode, before: Link | undefined): Promise<Link> {
    const { clock, scope, machine, nowMs } = this.ctx;
    try {
      await withDeadline(clock, TIMEOUT_MS, scope.signal, (signal) => machine.ping(member, signal));
      return { state: "connected", sinceMs: nowMs };
    } catch (error) {
      // Any error, from the name lookup to a timeout, would also keep this node from streaming from there.
      const sinceMs = before && before.state !== "connected" ? before.sinceMs : nowMs;
      // A node that is starved of CPU may miss the timeout although the other is reachable, so it waits longer.
      const isPersistent = nowMs - sinceMs >= MIN_FAILING_MS + this.cpuWait.extraMs;
      return { state: isPersistent ? "unreachable" : "failing", sinceMs, error };
    }
  }
}
