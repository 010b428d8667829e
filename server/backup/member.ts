/**
 * The backup code's view of a database node: the replicated archive state, the node's role, and its local PostgreSQL.
 * All loops of the backup service share one {@linkcode BackupMember}.
 *
 * @module
 */
import { join } from "node:path";
import { type Lsn, present } from "../../base/mod.ts";
import {
  applyArchiveCommand,
  type ArchiveCommand,
  type ArchiveResult,
  type ArchiveState,
  type BackupPolicy,
  commonBackupPolicy,
  NO_ARCHIVE,
  parseWalHistory,
  repositoryProblems,
  type WalArchive,
  type WalHistory,
} from "../../pg/backup/archive/mod.ts";
import { type ClusterState, grantOf, representsSite, siteOf } from "../../pg/cluster/mod.ts";
import { historyFileName, readControl, requireLsn, WAL_END_QUERY } from "../../pg/instance/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER, openEpochOf } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { type NodeMachine, valuePart } from "../platform/state/machine.ts";
import type { LocalPostgres } from "../postgres/local_postgres.ts";
import { configForBackups } from "./setup_state.ts";

/** How long a forced failover or a recovery waits to learn how far the archive reaches. */
export const REACH_TIMEOUT_MS = 20_000;

/** The local PostgreSQL while it is the open primary, or streams from it. Its WAL is then on that epoch's history. */
export interface ServingInstance {
  readonly role: "primary" | "standby";
  readonly epoch: number;
  readonly systemId: string;
  readonly segmentBytes: number;
  readonly history: WalHistory;
}

/**
 * One iteration of a background loop. It returns `not_serving` if it was skipped because PostgreSQL is not serving yet.
 * No event announces that change, so the loop must keep polling.
 */
export type BackupLoopStep = () => Promise<void | "done" | "not_serving">;

/** Returns the nodes that must be able to use the repository: all database nodes that are not leaving. */
export function archivingMembers({ members }: ClusterState): number[] {
  return [...members.values()].filter(({ leaving }) => !leaving).map(({ id }) => id);
}

/** Returns the current database's archive. Null just after a major upgrade, while the state has the other version's. */
export function archiveOfDatabase(machine: NodeMachine): WalArchive | null {
  const { archive } = machine.get(ARCHIVE);
  return archive?.systemId === machine.get(CLUSTER).systemId ? archive : null;
}

/** A database node as all steps of the backup service see it: its PostgreSQL, and the archive's state. */
export class BackupMember {
  readonly node: LocalNode;
  #serving: ServingInstance | null = null;

  constructor(readonly ha: Ha, readonly local: LocalPostgres) {
    this.node = ha.node;
  }

  /** The effective `[backup]` settings. */
  get settings(): NodeConfig["backup"] {
    return configForBackups(this.node).backup;
  }

  /** The archive's replicated state, as far as this node has applied it. */
  state(): ArchiveState {
    return this.node.state(ARCHIVE);
  }

  /** The schedule and retention of the cluster. Null if no node has a repository. */
  policy(): BackupPolicy | null {
    return commonBackupPolicy(this.state(), archivingMembers(this.ha.state()));
  }

  /** Commits a command, or throws why it was refused. */
  async propose(command: ArchiveCommand): Promise<void> {
    this.node.signal.throwIfAborted();
    const result = await this.node.internal.propose(ARCHIVE, command);
    if (result.kind === "refused") throw new Error(result.why);
  }

  /** Returns a node's role in an epoch. Null unless the epoch is open and the node is serving in it. */
  roleIn(epoch: number, id = this.node.id): ServingInstance["role"] | null {
    const { phase } = this.ha.state();
    const isEpochOpen = phase.kind === "open" && phase.epoch === epoch;
    if (!isEpochOpen) return null;
    // The last status report of a node that has stopped reporting may be out of date.
    if (this.ha.reports.isLost(id)) return null;
    const report = this.ha.reports.report(id);
    if (!report) return null;

    const { primary, following } = report;
    if (primary?.epoch === epoch && primary.open) return "primary";
    return following?.epoch === epoch && following.streaming ? "standby" : null;
  }

  /**
   * Whether all nodes of some other site are unreachable. An operator might then try to recover that site, where only a
   * growing archive shows that this primary still accepts writes (R48 in docs/internals/rules.md).
   */
  get isCutOff(): boolean {
    const { reports } = this.ha;
    const { members } = this.ha.state();
    const localSite = siteOf(members.get(this.node.id) ?? this.node.place);
    const isUnreachable = (id: number): boolean => !reports.report(id) || reports.isLost(id);
    const sites = [...Map.groupBy(members.values().filter(representsSite), siteOf)];
    return sites.some(([site, nodes]) => site !== localSite && nodes.every(({ id }) => isUnreachable(id)));
  }

  /** Describes the local PostgreSQL, or returns null while it is not serving. The result is cached for the epoch. */
  async servingInstance(): Promise<ServingInstance | null> {
    const epoch = openEpochOf(this.node.machine);
    const role = this.roleIn(epoch);
    if (role === null) return null;
    if (this.#serving?.epoch === epoch) return this.#serving;

    const { timeline } = present(grantOf(this.ha.state(), epoch), "the open epoch's grant");
    const control = await readControl(this.node.config.postgresql.dataDir);
    // The first timeline, on which pg_upgrade begins again, has no history file.
    const hasAncestors = timeline > 1;
    const historyText = hasAncestors ? await Deno.readTextFile(this.walPath(historyFileName(timeline))) : "";
    const history = parseWalHistory(timeline, historyText);
    const isHistoryIncomplete = hasAncestors && history.length < 2;
    // Nothing is cached in this case, so the next call reads both files again.
    if (!control.ok || isHistoryIncomplete) return null;

    const { systemId, segmentBytes } = control.value;
    this.#serving = { role, epoch, history, systemId, segmentBytes };
    return this.#serving;
  }

  /** Creates a step that calls `run` only while the local PostgreSQL is serving in the given role. */
  step(role: "primary" | "any", run: (serving: ServingInstance) => Promise<void>): BackupLoopStep {
    return async () => {
      const serving = await this.servingInstance();
      if (serving === null) return "not_serving";
      if (role === "any" || role === serving.role) await run(serving);
      return "done";
    };
  }

  /** Returns a path inside the local pg_wal. */
  walPath(...names: string[]): string {
    return join(this.node.config.postgresql.dataDir, "pg_wal", ...names);
  }

  /** Runs a short statement on the auxiliary connection, so that it cannot delay the failover agent's queries. */
  query<T>(text: string, ...params: string[]): Promise<T[]> {
    return this.local.instance.query(text, params, { connection: "auxiliary" });
  }

  /** Returns how far WAL is flushed or replayed. Throws if the role has changed, as the LSN may be another epoch's. */
  async walEnd({ epoch, role }: ServingInstance): Promise<Lsn> {
    const [row] = await this.query<{ lsn: string }>(WAL_END_QUERY);
    if (this.roleIn(epoch) === role) return requireLsn(row?.lsn);
    throw new Error("The role of this node changed while its WAL position was being read");
  }

  /** This node's repository, if all archiving nodes can use it; else null. */
  readyRepository(): Pick<WalArchive, "target" | "endpoint" | "marker"> | null {
    const report = this.state().targets[this.node.id];
    const problems = repositoryProblems(this.state(), archivingMembers(this.ha.state()), (id) => this.node.nameOf(id));
    return report?.kind === "usable" && problems.length === 0 ? report : null;
  }
}

/** The archive's part of the replicated state machine. */
export const ARCHIVE = valuePart<ArchiveState, ArchiveCommand, ArchiveResult>({
  id: 10,
  name: "archive",
  empty: NO_ARCHIVE,
  apply: (state, command, { index, machine }) =>
    applyArchiveCommand(state, command, { index, openEpoch: openEpochOf(machine) }),
});
