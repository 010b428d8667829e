import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { Leadership } from "../../raft/mod.ts";
import type {
  Journal,
  Picture,
  PictureMember,
  PicturePostgres,
} from "../observe/mod.ts";
import type { ClusterSettings } from "../state/mod.ts";
import { eventsBetween, isSamePostgres } from "./state_events.ts";

/** The state that the recorder observes. All getters except `members` are cheap. */
export interface Sights {
  stage(): string;
  waitingFor(): string | null;
  isDiskFull(): boolean;
  /** Null while Raft is not running. */
  leadership(): Leadership | null;
  members(): readonly PictureMember[];
  cluster(): ClusterState;
  settings(): ClusterSettings;
  /** The reported state of a member's PostgreSQL; null without a report. */
  postgres(id: number): PicturePostgres | null;
}

/** Records state changes in a journal. */
export interface Teller {
  /** Checks the node and the cluster for changes. Cheap if there are none. */
  look(): void;
  /** Checks the agents' reports for changes. */
  lookAtPostgres(): void;
  /** Marks the log replay at startup as complete. Every later change is an event. */
  caughtUp(): void;
  /** The last observed state. */
  picture(): Picture;
}

/**
 * Creates an event recorder. Replicated state that the node finds at startup, or replays until it has caught up,
 * produces no events.
 *
 * @param journal Receives the events.
 * @param sights The state to observe.
 */
export function createTeller(journal: Journal, sights: Sights): Teller {
  let seen: Picture = {
    stage: "starting",
    waitingFor: null,
    isDiskFull: false,
    raft: null,
    members: [],
    cluster: sights.cluster(),
    settings: sights.settings(),
    postgres: new Map(),
  };
  let isCaughtUp = false;

  /** Until the node has caught up, adopt the replicated state without events. */
  const takeAsIs = (): void => {
    if (isCaughtUp) return;
    seen = {
      ...seen,
      cluster: sights.cluster(),
      settings: sights.settings(),
    };
  };
  const take = (after: Picture): void => {
    const before = seen;
    seen = after;
    for (const event of eventsBetween(before, after)) journal.tell(event);
  };
  return {
    picture: () => seen,
    caughtUp(): void {
      takeAsIs();
      isCaughtUp = true;
    },
    look(): void {
      takeAsIs();
      if (isSame(seen, sights)) return;
      const raft = sights.leadership();
      const isNewGroup = raft !== null &&
        raft.configurationIndex !== seen.raft?.configurationIndex;
      const members = isNewGroup ? sights.members() : seen.members;
      // Do not report existing members as added.
      if (!isCaughtUp) seen = { ...seen, members };
      take({
        ...seen,
        stage: sights.stage(),
        waitingFor: sights.waitingFor(),
        isDiskFull: sights.isDiskFull(),
        raft,
        members,
        cluster: sights.cluster(),
        settings: sights.settings(),
      });
    },
    lookAtPostgres(): void {
      const heard = heardNews(seen, sights);
      if (heard) take({ ...seen, postgres: heard });
    },
  };
}

function isSame(seen: Picture, sights: Sights): boolean {
  const raft = sights.leadership();
  return seen.stage === sights.stage() &&
    seen.isDiskFull === sights.isDiskFull() &&
    seen.cluster === sights.cluster() &&
    seen.settings === sights.settings() && isSameRaft(seen.raft, raft);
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
function heardNews(
  seen: Picture,
  sights: Sights,
): Map<number, PicturePostgres> | null {
  let isNews = false;
  const heard = new Map<number, PicturePostgres>();
  for (const id of seen.cluster.members.keys()) {
    const former = seen.postgres.get(id);
    const now = sights.postgres(id) ?? former;
    if (!now) continue;
    isNews ||= !former || !isSamePostgres(former, now);
    heard.set(id, now);
  }
  return isNews ? heard : null;
}
