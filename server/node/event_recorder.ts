import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { Leadership } from "../../raft/mod.ts";
import type {
  EventJournal,
  ObservedMember,
  ObservedPostgres,
  ObservedState,
} from "../observe/mod.ts";
import type { RaftTimingSettings } from "../state/mod.ts";
import { eventsBetween, isSamePostgres } from "./state_events.ts";

/** The state that the recorder observes. All getters except `members` are cheap. */
export interface EventSources {
  stage(): string;
  waitingFor(): string | null;
  isDiskFull(): boolean;
  /** Null while Raft is not running. */
  leadership(): Leadership | null;
  members(): readonly ObservedMember[];
  cluster(): ClusterState;
  settings(): RaftTimingSettings;
  /** The reported state of a member's PostgreSQL; null without a report. */
  postgres(id: number): ObservedPostgres | null;
}

/** Records state changes in a journal. */
export interface EventRecorder {
  /** Checks the node and the cluster for changes. Cheap if there are none. */
  observe(): void;
  /** Checks the agents' reports for changes. */
  observePostgres(): void;
  /** Marks the log replay at startup as complete. Every later change is an event. */
  caughtUp(): void;
  /** The last observed state. */
  observedState(): ObservedState;
}

/**
 * Creates an event recorder. Replicated state that the node finds at startup, or replays until it has caught up,
 * produces no events.
 *
 * @param journal Receives the events.
 * @param sources The state to observe.
 */
export function createEventRecorder(
  journal: EventJournal,
  sources: EventSources,
): EventRecorder {
  let seen: ObservedState = {
    stage: "starting",
    waitingFor: null,
    isDiskFull: false,
    raft: null,
    members: [],
    cluster: sources.cluster(),
    settings: sources.settings(),
    postgres: new Map(),
  };
  let isCaughtUp = false;

  /** Until the node has caught up, adopt the replicated state without events. */
  const takeAsIs = (): void => {
    if (isCaughtUp) return;
    seen = {
      ...seen,
      cluster: sources.cluster(),
      settings: sources.settings(),
    };
  };
  const take = (after: ObservedState): void => {
    const before = seen;
    seen = after;
    for (const event of eventsBetween(before, after)) journal.record(event);
  };
  return {
    observedState: () => seen,
    caughtUp(): void {
      takeAsIs();
      isCaughtUp = true;
    },
    observe(): void {
      takeAsIs();
      if (isSame(seen, sources)) return;
      const raft = sources.leadership();
      const isNewGroup = raft !== null &&
        raft.configurationIndex !== seen.raft?.configurationIndex;
      const members = isNewGroup ? sources.members() : seen.members;
      // Do not report existing members as added.
      if (!isCaughtUp) seen = { ...seen, members };
      take({
        ...seen,
        stage: sources.stage(),
        waitingFor: sources.waitingFor(),
        isDiskFull: sources.isDiskFull(),
        raft,
        members,
        cluster: sources.cluster(),
        settings: sources.settings(),
      });
    },
    observePostgres(): void {
      const heard = changedPostgres(seen, sources);
      if (heard) take({ ...seen, postgres: heard });
    },
  };
}

function isSame(seen: ObservedState, sources: EventSources): boolean {
  const raft = sources.leadership();
  return seen.stage === sources.stage() &&
    seen.isDiskFull === sources.isDiskFull() &&
    seen.cluster === sources.cluster() &&
    seen.settings === sources.settings() && isSameRaft(seen.raft, raft);
}

function isSameRaft(
  one: Leadership | null,
  other: Leadership | null,
): boolean {
  if (one === null || other === null) return one === other;
  return one.role === other.role && one.term === other.term &&
    one.leaderId === other.leaderId &&
    one.configurationIndex === other.configurationIndex;
}

/** Returns the state of every member's PostgreSQL if any changed, else null. */
function changedPostgres(
  seen: ObservedState,
  sources: EventSources,
): Map<number, ObservedPostgres> | null {
  let hasChanged = false;
  const heard = new Map<number, ObservedPostgres>();
  for (const id of seen.cluster.members.keys()) {
    const former = seen.postgres.get(id);
    const now = sources.postgres(id) ?? former;
    if (!now) continue;
    hasChanged ||= !former || !isSamePostgres(former, now);
    heard.set(id, now);
  }
  return hasChanged ? heard : null;
}
