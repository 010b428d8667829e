/**
 * {@linkcode ClusterState}, with its basic queries and updates. The state is immutable: every update returns a new one,
 * and only `applyCommand()` decides which updates happen.
 *
 * `epoch.ts` describes the life cycle of an epoch.
 *
 * @module
 */
import type { ConfigVersion, SyncMode } from "./config.ts";
import type { ClusterPhase, FlushedPosition, Grant, SyncRule } from "./epoch.ts";
import { type HistoryRecord, MAX_HISTORY } from "./history.ts";
import type { DataDirId, Epoch, MemberId } from "./identifiers.ts";
import type { DatabaseNode } from "./members.ts";
import type { Programs, Upgrade } from "./upgrade_state.ts";

/** The replicated state of PostgreSQL. */
export interface ClusterState {
  /** The system identifier; null before there is a database. */
  readonly systemId: string | null;
  /** The system identifier before the last major upgrade or its rollback; absent if there was none. */
  readonly formerSystemId?: string;
  /** The binaries that all members run since the last major upgrade or its rollback. */
  readonly programs?: Programs;
  /** The latest major upgrade or rehearsal. */
  readonly upgrade?: Upgrade;
  /**
   * When the database was created or adopted. It tells a restored cluster from its original, which has the same name
   * and system identifier.
   */
  readonly bootstrappedAtMs?: number;
  readonly mode: SyncMode;
  /** Whether `mode` is set in the replicated state, rather than taken from the members' configuration files. */
  readonly seeded: boolean;
  /** Whether an operator has paused automatic failover (R33). */
  readonly paused: boolean;
  readonly members: ReadonlyMap<MemberId, DatabaseNode>;
  readonly phase: ClusterPhase;
  /** The sync rules in effect, oldest first. The next primary must have the commits of all of them (R1, R2). */
  readonly rules: readonly SyncRule[];
  /** The granted epochs, oldest first. Their fork points form the tree of WAL histories. */
  readonly grants: readonly Grant[];
  /**
   * WAL that a quorum of standbys has flushed, so that the next primary must have it (R38). Null if none is known, as
   * while commits wait for no standby.
   */
  readonly flushed: FlushedPosition | null;
  /** The number of the latest sync rule; 0 before the first. */
  readonly lastRule: number;
  /** The number of the latest switchover; 0 before the first. */
  readonly lastSwitchover: number;
  /** The number of the latest task of any member; 0 before the first. */
  readonly lastTask: number;
  /** Oldest first; the last one is in effect. */
  readonly configs: readonly ConfigVersion[];
  /** Oldest first. */
  readonly history: readonly HistoryRecord[];
}

/** The state before anything was applied. */
export const EMPTY_STATE: ClusterState = {
  systemId: null,
  mode: "quorum",
  seeded: false,
  paused: false,
  members: new Map(),
  phase: { kind: "unformed" },
  rules: [],
  grants: [],
  flushed: null,
  lastRule: 0,
  lastSwitchover: 0,
  lastTask: 0,
  configs: [],
  history: [],
};

/** The next state, or the reason why a command is refused. */
export type Transition = ClusterState | string;

/** Returns the state with a member's record added or replaced. */
export function patchMember(state: ClusterState, id: MemberId, member: DatabaseNode): ClusterState {
  const members = new Map(state.members);
  members.set(id, member);
  return { ...state, members };
}

/** The fields of a history record that are known when a change of primary begins. */
type RecordStart = Pick<
  HistoryRecord,
  "epoch" | "kind" | "reason" | "detail" | "cause" | "from" | "lostAtMs" | "detectedAtMs"
>;

/**
 * Appends the history record of an epoch, and drops the oldest one if the history is full. `patch` supplies any later
 * fields that are already known; {@linkcode amendRecord} fills in the rest.
 */
export function beginRecord(state: ClusterState, start: RecordStart, patch: Partial<HistoryRecord> = {}): ClusterState {
  const record: HistoryRecord = {
    to: 0,
    timeline: 0,
    startLsn: 0,
    sealed: [],
    why: null,
    gaveUp: [],
    possibleLoss: null,
    damage: [],
    grantedAtMs: null,
    promotedAtMs: null,
    barrierAtMs: null,
    openedAtMs: null,
    gapMs: null,
    givenUp: [],
    ...start,
    ...patch,
  };
  return { ...state, history: [...state.history, record].slice(-MAX_HISTORY) };
}

/** The history record of an epoch, if it is still kept. */
export function recordOf({ history }: ClusterState, epoch: Epoch): HistoryRecord | undefined {
  return history.find((record) => record.epoch === epoch);
}

/** Updates the history record of an epoch, if it is still kept. */
export function amendRecord(state: ClusterState, epoch: Epoch, patch: Partial<HistoryRecord>): ClusterState {
  const history = state.history.map((record) => record.epoch === epoch ? { ...record, ...patch } : record);
  return { ...state, history };
}

/** The newest epoch that was attempted, granted or not; 0 before the first. */
export function newestEpoch({ phase, grants }: ClusterState): Epoch {
  const granted = grants.at(-1)?.epoch ?? 0;
  return phase.kind === "sealing" ? Math.max(phase.epoch, granted) : granted;
}

/** The epoch that is granted or open; 0 for none. */
export function activeEpoch({ phase }: ClusterState): Epoch {
  return phase.kind === "granted" || phase.kind === "open" ? phase.epoch : 0;
}

/** The newest grant; null before the first. */
export function newestGrant({ grants }: ClusterState): Grant | null {
  return grants.at(-1) ?? null;
}

/** Returns an epoch's grant; null if there was none or it is no longer kept. */
export function grantOf({ grants }: ClusterState, epoch: Epoch): Grant | null {
  return grants.find((grant) => grant.epoch === epoch) ?? null;
}

/** The data directory that is or is becoming the primary; null if there is none. */
export function currentPrimary(state: ClusterState): DataDirId | null {
  return grantOf(state, activeEpoch(state))?.winner ?? null;
}

/** The member that is or is becoming the primary; 0 if there is none. */
export function primaryId(state: ClusterState): MemberId {
  return currentPrimary(state)?.id ?? 0;
}

/** A member's data directory; null while it has none. */
export function dataDirIdOf({ members }: ClusterState, id: MemberId): DataDirId | null {
  const incarnation = members.get(id)?.incarnation ?? null;
  return incarnation === null ? null : { id, incarnation };
}

/** The current configuration; null before bootstrap. */
export function newestConfig({ configs }: ClusterState): ConfigVersion | null {
  return configs.at(-1) ?? null;
}
