import type { AskMember, MemberVitals } from "../inspect/mod.ts";
import type {
  ChartSampleJson,
  ClusterJson,
  TroubleJson,
} from "../schemas/mod.ts";
import { appendSamples, chartSampleOf } from "./samples.ts";
import type { FoundTrouble, Situation, VitalsByMember } from "./situation.ts";
import { findTroubles } from "./troubles.ts";

/** A trouble that comes back within this time is the same. Measurements are missing during a failover, for example. */
const SAME_TROUBLE_MS = 15_000;

/** A node's memory of its cluster. Every node keeps one for all members, so a dead primary takes nothing with it. */
export interface ClusterMonitor {
  /**
   * Asks the members for their measurements, and adds a sample. Never rejects.
   *
   * @param ask Asks a member.
   * @param reachable The members that are worth asking.
   * @param cluster Returns the cluster as it is when they have answered.
   */
  measure(
    ask: AskMember,
    reachable: readonly number[],
    cluster: () => ClusterJson,
  ): Promise<void>;
  vitals(): VitalsByMember;
  /** The last hour, oldest first. */
  samples(): readonly ChartSampleJson[];
  /** What is wrong now, and since when. */
  troubles(situation: Situation): TroubleJson[];
}

/** The members that fail to answer are left out. The rules find them by other signs. */
async function askAll<T>(
  ids: readonly number[],
  ask: (id: number) => Promise<T>,
): Promise<Map<number, T>> {
  const answers = await Promise.all(
    ids.map((id) => ask(id).then((one) => [[id, one] as const], () => [])),
  );
  return new Map(answers.flat());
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
  let vitals = new Map<number, MemberVitals>();
  let samples: readonly ChartSampleJson[] = [];
  let hasPast = false;
  return {
    async measure(ask, reachable, cluster): Promise<void> {
      vitals = await askAll(reachable, (id) => ask(id, "vitals", null));
      const measured = { nowMs: wallMs(), cluster: cluster(), vitals };
      samples = appendSamples(samples, [chartSampleOf(measured)]);
      if (hasPast || vitals.size < 2) return;
      hasPast = true;
      const all = await askAll(reachable, (id) => ask(id, "samples", null));
      const [longest = []] = [...all.values()].sort((a, b) =>
        b.length - a.length
      );
      samples = appendSamples(longest, samples);
    },
    vitals: () => vitals,
    samples: () => samples,
    troubles: createTroubleDates(),
  };
}
