import { messageOf } from "../../base/mod.ts";
import type { ClusterJson } from "../ha/schemas.ts";
import type { Question } from "../platform/peers/question.ts";
import type { MemberVitals } from "./facts.ts";
import type { ChartSampleJson, TroubleJson } from "./schemas.ts";
import {
  bytesBehind,
  findTroubles,
  type FoundTrouble,
  type Situation,
  type VitalsByMember,
} from "./troubles.ts";

/** A trouble that comes back within this time is the same. Measurements are missing during a failover, for example. */
const SAME_TROUBLE_MS = 15_000;
/** How long a member's last whole measurement stands in for those that fail. */
const STAND_IN_MS = 15_000;
/** The time between two samples. */
export const CHART_INTERVAL_MS = 5000;
const KEPT_MS = 3_600_000;
const MAX_SAMPLES = KEPT_MS / CHART_INTERVAL_MS;

interface MonitorQuestions {
  readonly vitals: Pick<Question<null, MemberVitals>, "ask">;
  /** A node that has just started has none of the last hour. */
  readonly samples: Pick<Question<null, readonly ChartSampleJson[]>, "ask">;
}

/** A node's memory of its cluster. Every node keeps one for all members, so a dead primary takes nothing with it. */
export interface ClusterMonitor {
  /**
   * Asks the members for their measurements, and adds a sample.
   *
   * @param ask Asks a member.
   * @param reachable The members that are worth asking.
   * @param cluster Returns the cluster as it is when they have answered.
   */
  measure(
    ask: MonitorQuestions,
    reachable: readonly number[],
    cluster: () => ClusterJson,
  ): Promise<void>;
  measurements(): Pick<Situation, "vitals" | "unmeasured">;
  /** The last hour, oldest first. */
  samples(): readonly ChartSampleJson[];
  /** What is wrong now, and since when. */
  troubles(situation: Situation): TroubleJson[];
}

/** What a member has answered, and why that is not all. */
interface Measurement {
  readonly vitals: MemberVitals | null;
  readonly failure: string | null;
}

/** A member's measurement for the rules, and when it last gave a whole one. */
interface KnownMember extends Measurement {
  readonly wholeAtMs: number;
}

function measureMember(
  ask: MonitorQuestions,
  id: number,
): Promise<Measurement> {
  return ask.vitals.ask(id, null).then(
    (vitals) => ({ vitals, failure: vitals.facts.databaseError }),
    (error) => ({ vitals: null, failure: messageOf(error) }),
  );
}

/** A member that is in trouble is often late, and its troubles must not vanish just then. */
function knownAfter(
  before: KnownMember | undefined,
  now: Measurement,
  nowMs: number,
): KnownMember {
  if (now.failure === null) return { ...now, wholeAtMs: nowMs };
  const { wholeAtMs = nowMs, vitals = now.vitals } = before ?? {};
  return nowMs - wholeAtMs > STAND_IN_MS
    ? { ...now, wholeAtMs }
    : { vitals, failure: null, wholeAtMs };
}

function vitalsAmong(
  members: Iterable<readonly [number, Measurement]>,
): VitalsByMember {
  return new Map(
    [...members].flatMap(([id, { vitals }]) => vitals ? [[id, vitals]] : []),
  );
}

/** Numbers in a text change while the trouble stays the same. */
function identityOf({ kind, member_id, title }: FoundTrouble): string {
  return `${kind} ${member_id} ${title.replaceAll(/\d+/g, "")}`;
}

function createTroubleDates(): ClusterMonitor["troubles"] {
  const dates = new Map<string, { firstMs: number; lastMs: number }>();
  return (situation) => {
    const { nowMs } = situation;
    for (const [key, { lastMs }] of dates) {
      if (Math.abs(nowMs - lastMs) > SAME_TROUBLE_MS) dates.delete(key);
    }
    return findTroubles(situation).map((found) => {
      const key = identityOf(found);
      const firstMs = dates.get(key)?.firstMs ?? nowMs;
      dates.set(key, { firstMs, lastMs: nowMs });
      return { since_ms: firstMs, ...found };
    });
  };
}

/**
 * Creates a monitor that knows nothing yet.
 *
 * @param wallMs Unix time in milliseconds.
 */
export function createClusterMonitor(wallMs: () => number): ClusterMonitor {
  let known = new Map<number, KnownMember>();
  let samples: readonly ChartSampleJson[] = [];
  let hasPast = false;
  return {
    async measure(ask, reachable, cluster): Promise<void> {
      const answers = await Promise.all(
        reachable.map(async (id) =>
          [id, await measureMember(ask, id)] as const
        ),
      );
      const [nowMs, vitals] = [wallMs(), vitalsAmong(answers)];
      known = new Map(
        answers.map(([id, one]) => [id, knownAfter(known.get(id), one, nowMs)]),
      );
      samples = appendSamples(samples, [
        chartSampleOf({ nowMs, cluster: cluster(), vitals }),
      ]);
      if (hasPast || vitals.size < 2) return;
      hasPast = true;
      const all = await Promise.all(
        reachable.map((id) => ask.samples.ask(id, null).catch(() => [])),
      );
      const [longest = []] = all.sort((a, b) => b.length - a.length);
      samples = appendSamples(longest, samples);
    },
    measurements: () => ({
      vitals: vitalsAmong(known),
      unmeasured: new Map(
        [...known].flatMap(([id, { failure }]) =>
          failure === null ? [] : [[id, failure]]
        ),
      ),
    }),
    samples: () => samples,
    troubles: createTroubleDates(),
  };
}

type Measured = Pick<Situation, "nowMs" | "cluster" | "vitals">;

/** A commit is flushed on the primary, and then waits for the fastest standbys of the sync rule. */
function commitMsOf({ cluster, vitals }: Measured): number | null {
  const { commits, load } = vitals.get(cluster.primary?.id ?? 0) ?? {};
  if (!commits || !load) return null;
  const { required = 0, standbys = [] } = cluster.sync ?? {};
  const waitsMs = load.standbys.filter(({ id }) => standbys.includes(id))
    .flatMap(({ flushMs }) => flushMs ?? []).toSorted((a, b) => a - b);
  const waitMs = required === 0 ? 0 : waitsMs[required - 1];
  return waitMs === undefined
    ? null
    : Math.round(100 * (commits.localCommitMs + waitMs)) / 100;
}

/** Condenses the members' measurements to one sample. */
export function chartSampleOf(measured: Measured): ChartSampleJson {
  const { nowMs, cluster, vitals } = measured;
  const commits = vitals.get(cluster.primary?.id ?? 0)?.commits;
  const lags = cluster.members.flatMap((one) => bytesBehind(one) ?? []);
  const counts = [...vitals.values()].flatMap(({ load }) =>
    load?.sessions ?? []
  );
  return {
    at_ms: nowMs,
    writes: commits ? Math.round(commits.writesPerSecond) : null,
    commit_ms: commitMsOf(measured),
    lag_bytes: lags.length === 0 ? null : Math.max(...lags),
    sessions: counts.length === 0 ? null : counts.reduce((a, b) => a + b),
  };
}

/** Appends later samples, and keeps the hour before the last one. Earlier samples that overlap them are dropped. */
function appendSamples(
  earlier: readonly ChartSampleJson[],
  later: readonly ChartSampleJson[],
): ChartSampleJson[] {
  const firstMs = later[0]?.at_ms ?? Infinity;
  const all = [...earlier.filter(({ at_ms }) => at_ms < firstMs), ...later];
  const oldestMs = (all.at(-1)?.at_ms ?? 0) - KEPT_MS;
  return all.filter(({ at_ms }) => at_ms > oldestMs).slice(-MAX_SAMPLES);
}
