import type { MemberVitals } from "../inspect/mod.ts";
import { AGENT_IS_SILENT } from "../postgres/mod.ts";
import type {
  BackupJobJson,
  ClusterJson,
  HistoryRecordJson,
  JobJson,
  MemberJson,
  TroubleJson,
} from "../schemas/mod.ts";

/** The last measurements of the members that answered. */
export type VitalsByMember = ReadonlyMap<number, MemberVitals>;

/** All that the overview's rules read. */
export interface Situation {
  readonly nowMs: number;
  readonly cluster: ClusterJson;
  readonly vitals: VitalsByMember;
  /** Why a member that can be reached has not been measured for a while. */
  readonly unmeasured: ReadonlyMap<number, string>;
  /** The changes of primary, oldest first. */
  readonly changes: readonly HistoryRecordJson[];
  /** How many standbys may be promoted; null with fewer than two data members. */
  readonly candidates: number | null;
  readonly jobs: readonly JobJson[];
  readonly backupJob: BackupJobJson | null;
}

/** A trouble as a rule finds it. Most rules do not know when it began. */
export type FoundTrouble = Omit<TroubleJson, "since_ms"> & {
  readonly since_ms?: number;
};

/** A member's name, also after its removal. */
export function nameInCluster({ members }: ClusterJson, id: number): string {
  return members.find((one) => one.id === id)?.name ?? `node ${id}`;
}

/** How far a streaming standby's replay is behind the primary; null for other members. */
export function bytesBehind(member: MemberJson): number | null {
  const { state, lag_bytes: unsent = null, replay_lag_bytes: unplayed } =
    member;
  return state === "streaming" && unsent !== null
    ? unsent + (unplayed ?? 0)
    : null;
}

/** Whether a member's pgraft does not answer. A PostgreSQL that is stopped is something else. */
export function isMemberSilent({ state, trouble }: MemberJson): boolean {
  return trouble === undefined
    ? state === "stopped"
    : trouble === AGENT_IS_SILENT;
}
