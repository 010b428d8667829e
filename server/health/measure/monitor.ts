/**
 * Keeps the latest vitals of all nodes, and an hour of samples for the web UI's charts. Every node keeps them in memory
 * for the whole cluster, so they survive the loss of the primary.
 *
 * "Vitals" are the measurements that a node takes of its machine, its PostgreSQL and its router every few seconds.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { MemberCall } from "../../platform/member_call.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import type { ChartSampleJson } from "../schemas.ts";
import { bytesBehind, type ClusterView } from "../status.ts";
import type { Measured, Vitals } from "./facts.ts";
import { senderTo } from "./server_facts.ts";

/** How long a node's last successful measurement is used in place of failed ones. */
const GRACE_MS = 15_000;
/** The time between two samples. */
export const CHART_INTERVAL_MS = 5000;
const RETENTION_MS = 3_600_000;
const MAX_SAMPLES = RETENTION_MS / CHART_INTERVAL_MS;

/** Vitals by node ID. A node that did not respond has only `failure`. */
type VitalsByMember = ReadonlyMap<number, Partial<Vitals>>;

/** What a node knew of routers at some moment by its own clock. */
export type RouterChange = Required<Pick<Measured, "nowMs" | "routers">>;

/** The remote calls with which a monitor polls a node. */
interface PeerCalls {
  readonly vitals: Pick<MemberCall<null, Vitals>, "ask">;
  readonly samples: Pick<MemberCall<null, readonly ChartSampleJson[]>, "ask">;
}

/** One node's record of the cluster's measurements. */
export class Monitor {
  #vitals: VitalsByMember = new Map();
  #samples: readonly ChartSampleJson[] = [];
  /** For each node, when its grace period began. */
  readonly #graceStartMs = new Map<number, number>();
  /** The last change that each node has announced, and when it arrived. */
  readonly #routerChanges = new Map<number, RouterChange & { readonly receivedMs: number }>();
  #isBackfilled = false;

  constructor(private readonly wallMs: () => number) {}

  get vitals(): VitalsByMember {
    return this.#vitals;
  }

  /** The last hour, oldest first. */
  get samples(): readonly ChartSampleJson[] {
    return this.#samples;
  }

  /** Polls the reachable nodes, and appends a sample. `cluster` is read once they have responded. */
  async measure(calls: PeerCalls, reachable: readonly number[], cluster: () => ClusterView): Promise<void> {
    const polls = reachable.map(async (id): Promise<[number, Partial<Vitals>]> => {
      // Any error is kept as the node's result, and becomes a finding.
      const vitals = await calls.vitals.ask(id, null).catch((error) => ({ failure: messageOf(error) }));
      return [id, vitals];
    });
    const responses = new Map(await Promise.all(polls));

    const nowMs = this.wallMs();
    this.#vitals = new Map(
      [...responses].map(([id, vitals]) => [id, this.#withRouterChange(id, this.#withGrace(id, vitals, nowMs), nowMs)]),
    );
    this.#samples = appendSamples(this.#samples, [chartSampleOf(nowMs, cluster(), responses)]);

    // Only a successful response has `disks`. This node is one of the responders, so a second one is a peer.
    const hasPeer = [...responses.values()].filter(({ disks }) => disks).length >= 2;
    if (hasPeer && !this.#isBackfilled) await this.#backfill(calls, reachable);
  }

  /** Merges a measurement that was taken between two polls. */
  update(id: number, measured: Measured): void {
    this.#vitals = new Map(this.#vitals).set(id, { ...this.#vitals.get(id), ...measured });
  }

  /** Merges a change that a node has announced between two polls. */
  updateRouters(id: number, change: RouterChange): void {
    this.#routerChanges.set(id, { ...change, receivedMs: this.wallMs() });
    const vitals = this.#vitals.get(id);
    if (vitals) this.#vitals = new Map(this.#vitals).set(id, { ...vitals, routers: change.routers });
  }

  /** A poll can return a measurement that is some seconds old, which must not undo a later change. */
  #withRouterChange(id: number, vitals: Partial<Vitals>, nowMs: number): Partial<Vitals> {
    const change = this.#routerChanges.get(id);
    // The time limit keeps a clock that was set back from preserving a change.
    const isCurrent = change && change.nowMs > (vitals.nowMs ?? 0) && Math.abs(nowMs - change.receivedMs) <= GRACE_MS;
    return isCurrent ? { ...vitals, routers: change.routers } : vitals;
  }

  /** Copies the samples from before this node's start from the node that has the most. Best effort, and tried once. */
  async #backfill(calls: PeerCalls, reachable: readonly number[]): Promise<void> {
    this.#isBackfilled = true;
    const logFailure = logAtDebug("Could not get web UI chart history from another node");
    const responses = await Promise.all(reachable.map((id) => calls.samples.ask(id, null).catch(logFailure)));
    const [longest = []] = responses.map((samples) => samples ?? []).sort((a, b) => b.length - a.length);
    this.#samples = appendSamples(longest, this.#samples);
  }

  /**
   * Replaces a failed measurement with the previous one for a while. A node that has a problem often responds late,
   * and its findings must not disappear just then.
   */
  #withGrace(id: number, latest: Partial<Vitals>, nowMs: number): Partial<Vitals> {
    const previous = this.#vitals.get(id);
    if (!latest.failure) {
      this.#graceStartMs.set(id, nowMs);
      return latest;
    }

    // A node that has just become reachable gets a grace period too, although there is nothing to substitute.
    if (!previous) this.#graceStartMs.set(id, nowMs);

    const graceStartMs = this.#graceStartMs.get(id);
    const isInGrace = graceStartMs !== undefined && nowMs - graceStartMs <= GRACE_MS;
    if (!isInGrace) return latest;

    const substitute = previous ?? latest;
    return { ...substitute, failure: null };
  }
}

/** Estimates the commit latency: the primary's own flush, plus the wait for the fastest synchronous standbys. */
function commitMsOf({ sync }: ClusterView, { commits, server }: Partial<Vitals>): number | null {
  if (!commits) return null;

  const { required = 0, standbys = [] } = sync ?? {};
  const waitsMs = standbys.map((id) => senderTo(id, server)?.flushLagMs).filter(isMeasured).sort((a, b) => a - b);
  // A commit returns once `required` standbys have flushed it. With lags of 1, 3 and 9 ms, two take 3 ms.
  const waitMs = required === 0 ? 0 : waitsMs[required - 1];
  return waitMs === undefined ? null : Math.round(100 * (commits.localCommitMs + waitMs)) / 100;
}

/** Condenses the members' measurements to one sample. */
export function chartSampleOf(nowMs: number, cluster: ClusterView, vitals: VitalsByMember): ChartSampleJson {
  const primary = cluster.primary ? vitals.get(cluster.primary.id) : undefined;
  const lags = cluster.members.map(bytesBehind).filter(isMeasured);
  const counts = [...vitals.values()].map(({ server }) => server?.sessions).filter(isMeasured);
  return {
    at_ms: nowMs,
    writes_per_second: primary?.commits ? Math.round(primary.commits.writesPerSecond) : null,
    commit_ms: primary ? commitMsOf(cluster, primary) : null,
    lag_bytes: lags.length === 0 ? null : Math.max(...lags),
    sessions: counts.length === 0 ? null : counts.reduce((a, b) => a + b),
  };
}

/** Appends later samples, and keeps the hour before the last one. Earlier samples that overlap them are dropped. */
function appendSamples(earlier: readonly ChartSampleJson[], later: readonly ChartSampleJson[]): ChartSampleJson[] {
  const [firstLater] = later;
  const kept = firstLater ? earlier.filter(({ at_ms }) => at_ms < firstLater.at_ms) : earlier;
  const all = [...kept, ...later];
  const newest = all.at(-1);
  if (!newest) return [];

  const oldestMs = newest.at_ms - RETENTION_MS;
  return all.filter(({ at_ms }) => at_ms > oldestMs).slice(-MAX_SAMPLES);
}

function isMeasured(value: number | null | undefined): value is number {
  return typeof value === "number";
}
