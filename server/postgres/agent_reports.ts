import type { Clock } from "../../base/mod.ts";
import type { Observation, Observations, Report } from "../../pg/policy/mod.ts";
import type { NodeId } from "../../raft/mod.ts";

/** The last report and the liveness of one member's agent. */
interface Sighting {
  report: Report | null;
  heardAtMs: number;
  /** When a process was last found at the member's address. */
  presentAtMs: number;
  goneSinceMs: number | null;
}

/** The latest reports of all agents. Every node keeps them, so that a new leader can decide at once. */
export interface Watch {
  /** Records a member's report. */
  heard(report: Report): void;
  /** Records that a member's process is up or gone. */
  presence(id: NodeId, present: boolean): void;
  /** The current observations of all agents. */
  observations(): Observations;
  /** Whether a member's agent is gone or silent. */
  isLost(id: NodeId): boolean;
  /** The newest report of a member; null when there is none. */
  report(id: NodeId): Report | null;
}

/** Options of {@linkcode createWatch}. */
export interface WatchOptions {
  readonly clock: Clock;
  electionTimeoutMs(): number;
  /** Called after every new report or presence change. */
  readonly onNews: () => void;
}

/** Creates an empty store of agent reports. */
export function createWatch(
  { clock, electionTimeoutMs, onNews }: WatchOptions,
): Watch {
  const sightings = new Map<NodeId, Sighting>();
  const startedAtMs = clock.nowMs();
  const sightingOf = (id: NodeId): Sighting => {
    const known = sightings.get(id);
    if (known) return known;
    const made = {
      report: null,
      heardAtMs: startedAtMs,
      presentAtMs: startedAtMs,
      goneSinceMs: null,
    };
    sightings.set(id, made);
    return made;
  };
  const observe = (sighting: Sighting): Observation => {
    const { heardAtMs, report } = sighting;
    const reportMs = clock.nowMs() - heardAtMs;
    // An agent that reports running late gets that much extra time, up to twice the timeout in total.
    const leaveMs = Math.min(report?.lateMs ?? 0, electionTimeoutMs());
    const silentMs = Math.max(0, reportMs - leaveMs);
    return {
      agent: sighting.goneSinceMs !== null
        ? "gone"
        : silentMs >= electionTimeoutMs()
        ? "silent"
        : "alive",
      silentMs,
      absentMs: clock.nowMs() -
        Math.max(sighting.heardAtMs, sighting.presentAtMs),
      report,
      reportMs,
    };
  };
  return {
    heard(report): void {
      const sighting = sightingOf(report.id);
      if (isOlder(report, sighting.report)) return;
      sighting.report = report;
      sighting.heardAtMs = clock.nowMs();
      sighting.goneSinceMs = null;
      onNews();
    },
    presence(id, present): void {
      const sighting = sightingOf(id);
      // Only a report proves that the agent is back: its process may still be starting.
      if (present) sighting.presentAtMs = clock.nowMs();
      else sighting.goneSinceMs ??= clock.nowMs();
      onNews();
    },
    observations: () =>
      new Map([...sightings].map(([id, one]) => [id, observe(one)])),
    isLost: (id) => observe(sightingOf(id)).agent !== "alive",
    report: (id) => sightings.get(id)?.report ?? null,
  };
}

/** Sequence numbers are comparable only within one boot of the agent (R10). */
function isOlder(report: Report, known: Report | null): boolean {
  return known !== null && known.boot === report.boot &&
    known.sequence >= report.sequence;
}
