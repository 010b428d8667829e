import { join } from "node:path";
import { type Lsn, present } from "../../base/mod.ts";
import {
  type ArchiveCommand,
  type ArchiveState,
  parseWalHistory,
  targetProblems,
  type WalArchive,
  type WalHistory,
} from "../../pg/archive/mod.ts";
import { type ClusterState, grantOf } from "../../pg/cluster/mod.ts";
import {
  historyFileName,
  readControl,
  requireLsn,
  WAL_END_QUERY,
} from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import type { HighAvailability, LocalPostgres } from "../postgres/mod.ts";

/** What the backup service needs of its node. */
export interface BackupMember extends LocalPostgres {
  readonly config: NodeConfig;
  readonly ha: Pick<
    HighAvailability,
    "state" | "reports" | "confirm" | "clock"
  >;
  /** Aborted when the node stops. */
  readonly signal: AbortSignal;
  state(): ArchiveState;
  /** Calls `listener` after changes. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void;
  /** False once this node was removed. */
  isMember(): boolean;
  /** Commits a command, or throws why it was refused. */
  propose(command: ArchiveCommand): Promise<void>;
  download(from: number, name: string): AsyncIterable<Uint8Array>;
}

/** The local PostgreSQL while it is the open primary, or streams in the open epoch. Its WAL is then that epoch's. */
export interface ServingCopy {
  readonly role: "primary" | "standby";
  readonly epoch: number;
  readonly systemId: string;
  readonly segmentBytes: number;
  readonly history: WalHistory;
}

/** The members that must see the target. */
export function archivingMembers({ members }: ClusterState): number[] {
  return [...members.values()].filter(({ leaving }) => !leaving).map(({ id }) =>
    id
  );
}

/** A member's role in an epoch, while that is open and the member serves. */
export function servingRoleOf(
  { ha }: BackupMember,
  id: number,
  epoch: number,
): ServingCopy["role"] | null {
  const { phase } = ha.state();
  const report = ha.reports.report(id);
  if (phase.kind !== "open" || phase.epoch !== epoch || ha.reports.isLost(id)) {
    return null;
  }
  if (report?.primary?.epoch === epoch && report.primary.open) return "primary";
  return report?.following?.epoch === epoch && report.following.streaming
    ? "standby"
    : null;
}

/** Returns a function that describes the local copy; null while it does not serve. Files are read once per epoch. */
export function watchServingCopy(
  member: BackupMember,
): () => Promise<ServingCopy | null> {
  const { ha, config: { node, postgresql: { dataDir } } } = member;
  let known: ServingCopy | null = null;
  return async () => {
    const { phase } = ha.state();
    const epoch = phase.kind === "open" ? phase.epoch : 0;
    const role = servingRoleOf(member, node.id, epoch);
    if (role === null) return null;
    if (known?.epoch === epoch) return known;
    const { timeline } = present(
      grantOf(ha.state(), epoch),
      "the open epoch's grant",
    );
    const control = await readControl(dataDir);
    const history = parseWalHistory(
      timeline,
      await Deno.readTextFile(
        join(dataDir, "pg_wal", historyFileName(timeline)),
      ),
    );
    if (typeof control === "string" || history.length < 2) return null;
    return known = {
      role,
      epoch,
      history,
      systemId: control.systemId,
      segmentBytes: control.segmentBytes,
    };
  };
}

/** Runs a short statement, on a connection that the agent does not wait for. */
export function queryOwnServer<T>(
  { instance }: BackupMember,
  text: string,
  ...params: string[]
): Promise<T[]> {
  return instance.query<T>(text, params, { connection: "waits" });
}

/** How far a copy has flushed or replayed the WAL of its epoch. */
export async function queryWalEnd(
  member: BackupMember,
  { epoch, role }: ServingCopy,
): Promise<Lsn> {
  const [row] = await queryOwnServer<{ lsn: string }>(member, WAL_END_QUERY);
  if (servingRoleOf(member, member.config.node.id, epoch) !== role) {
    throw new Error(`This node no longer serves in epoch ${epoch}`);
  }
  return requireLsn(row?.lsn);
}

/** This member's target, if all archiving members can use it; else null. */
export function readyTargetOf(
  { state, ha, config }: BackupMember,
): Pick<WalArchive, "target" | "marker"> | null {
  const own = state().targets[config.node.id];
  const problems = targetProblems(state(), archivingMembers(ha.state()));
  return own?.kind === "usable" && problems.length === 0 ? own : null;
}
