import { messageOf } from "../../../base/mod.ts";
import type { Question } from "../../platform/question.ts";
import type { Vitals } from "./facts.ts";
import { senderTo } from "./server_facts.ts";
import { bytesBehind } from "../status.ts";
import type { ChartSampleJson } from "../schemas.ts";
import type { ClusterView } from "../status.ts";

/** How long a member's last whole measurement stands in for those that fail. */
const STAND_IN_MS = 15_000;
/** The time between two samples. */
export const CHART_INTERVAL_MS = 5000;
const KEPT_MS = 3_600_000;
const MAX_SAMPLES = KEPT_MS / CHART_INTERVAL_MS;

/** By member ID. Of a member that did not answer, only `failure` is known. */
type VitalsByMember = ReadonlyMap<number, Partial<Vitals>>;

/** A node's memory of its cluster. Every node keeps one for all members, so a dead primary takes nothing with it. */
export class Monitor {
  vitals: VitalsByMember = new Map();
  /** The last hour, oldest first. */
  samples: readonly ChartSampleJson[] = [];
  readonly #wholeAtMs = new Map<number, number>();
  #hasPast = false;

  constructor(private readonly wallMs: () => number) {}

  /** Asks the reachable members for their vitals, and adds a sample of the cluster as it is when they have answered. */
  async measure(
    ask: {
      readonly vitals: Pick<Question<null, Vitals>, "ask">;
      readonly samples: Pick<Question<null, readonly ChartSampleJson[]>, "ask">;
    },
    reachable: readonly number[],
    cluster: () => ClusterView,
  ): Promise<void> {
    const answers = new Map<number, Partial<Vitals>>(
      await Promise.all(
        reachable.map(async (id) =>
          [id, await ask.vitals.ask(id, null).catch((error) => ({ failure: messageOf(error) }))] as const
        ),
      ),
    );
    const nowMs = this.wallMs();
    this.vitals = new Map([...answers].map(([id, now]) => [id, this.#orStandIn(id, now, nowMs)]));
    this.samples = appendSamples(this.samples, [chartSampleOf(nowMs, cluster(), answers)]);
    // A node that has just started has none of the last hour.
    if (this.#hasPast || [...answers.values()].filter(({ disks }) => disks).length < 2) return;
    this.#hasPast = true;
    const all = await Promise.all(reachable.map((id) => ask.samples.ask(id, null).catch(() => [])));
    const [longest = []] = all.sort((a, b) => b.length - a.length);
    this.samples = appendSamples(longest, this.samples);
  }

  /** A member that is in trouble is often late, and its findings must not vanish just then. */
  #orStandIn(id: number, now: Partial<Vitals>, nowMs: number): Partial<Vitals> {
    const before = this.vitals.get(id);
    if (!now.failure || !before) this.#wholeAtMs.set(id, nowMs);
    const standsIn = now.failure && nowMs - (this.#wholeAtMs.get(id) ?? 0) <= STAND_IN_MS;
    return standsIn ? { ...before ?? now, failure: null } : now;
  }
}

/** A commit is flushed on the primary, and then waits for the fastest standbys of the sync rule. */
function commitMsOf({ sync }: ClusterView, { commits, server }: Partial<Vitals>): number | null {
  if (!commits) return null;
  const { required = 0, standbys = [] } = sync ?? {};
  const waitsMs = standbys.flatMap((id) => senderTo(id, server)?.flushLagMs ?? []).sort((a, b) => a - b);
  const waitMs = required === 0 ? 0 : waitsMs[required - 1];
  return waitMs === undefined ? null : Math.round(100 * (commits.localCommitMs + waitMs)) / 100;
}

/** Condenses the members' measurements to one sample. */
export function chartSampleOf(nowMs: number, cluster: ClusterView, vitals: VitalsByMember): ChartSampleJson {
  const primary = vitals.get(cluster.primary?.id ?? 0) ?? {};
  const lags = cluster.members.flatMap((one) => bytesBehind(one) ?? []);
  const counts = [...vitals.values()].flatMap(({ server }) => server?.sessions ?? []);
  return {
    at_ms: nowMs,
    writes: primary.commits ? Math.round(primary.commits.writesPerSecond) : null,
    commit_ms: commitMsOf(cluster, primary),
    lag_bytes: lags.length === 0 ? null : Math.max(...lags),
    sessions: counts.length === 0 ? null : counts.reduce((a, b) => a + b),
  };
}

/** Appends later samples, and keeps the hour before the last one. Earlier samples that overlap them are dropped. */
function appendSamples(earlier: readonly ChartSampleJson[], later: readonly ChartSampleJson[]): ChartSampleJson[] {
  const firstMs = later[0]?.at_ms ?? Infinity;
  const all = [...earlier.filter(({ at_ms }) => at_ms < firstMs), ...later];
  const oldestMs = (all.at(-1)?.at_ms ?? 0) - KEPT_MS;
  return all.filter(({ at_ms }) => at_ms > oldestMs).slice(-MAX_SAMPLES);
}
