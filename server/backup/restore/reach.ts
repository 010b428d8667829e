/**
 * Determines how far the archive reaches, for a forced failover or a recovery. A surviving node's state may be
 * outdated, so the repository is the evidence of whether the cluster committed more than that node has (R43).
 *
 * @module
 */
import { messageOf, type Result, Scope, systemClock, withTimeout } from "../../../base/mod.ts";
import {
  archivedWalOf,
  compactTime,
  listArchivedWal,
  newestHistory,
  readHistories,
  type WalArchive,
  withKeys,
} from "../../../pg/backup/archive/mod.ts";
import type { ArchiveReach } from "../../../pg/cluster/mod.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { RecoveryArchive } from "../../members/local/recovery_checks.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { NodeMachine } from "../../platform/state/machine.ts";
import { readLocalKeys } from "../key_files.ts";
import { ARCHIVE, archiveOfDatabase, REACH_TIMEOUT_MS } from "../member.ts";
import { listArchives, readIdentity } from "../repository/archives.ts";
import { readMarker, requireKnownFormat } from "../repository/marker.ts";
import {
  accessRepository,
  type BackupRepository,
  openForRestore,
  type RepositoryAccess,
} from "../repository/repository.ts";

/** Finds archives that this cluster, or a copy of it, began while this node was down. Restored clusters don't count. */
async function findSuccessors(repository: BackupRepository, machine: NodeMachine): Promise<string[]> {
  const { archive } = machine.get(ARCHIVE);
  const { bootstrappedAtMs = 0 } = machine.get(CLUSTER);
  const successors: string[] = [];
  for (const id of await listArchives(repository)) {
    if (id === archive?.id) continue;
    const identity = await readIdentity(repository, id);
    // IDs start with a time. The origin also reveals a successor whose clock was behind.
    const hasLaterId = id > (archive?.id ?? compactTime(bootstrappedAtMs));
    const isLater = hasLaterId || (archive !== null && identity?.origin?.id === archive.id);
    // A restored cluster has its own bootstrap time. An unreadable identity may still be ours, signed with a key that
    // was added while this node was down.
    const mayBeSameCluster = identity === null || identity.bootstrappedAtMs === bootstrappedAtMs;
    if (isLater && mayBeSameCluster) successors.push(id);
  }
  return successors;
}

async function readOwnArchive(
  repository: BackupRepository,
  archive: WalArchive | null,
): Promise<Omit<ArchiveReach, "successor">> {
  if (archive === null) return { history: [], stretches: [], timeline: 0 };
  const store = repository.archive(archive.id);
  // WAL is stored after its history, so in this order WAL without one means that the history is lost.
  const ranges = await listArchivedWal(store, archive.position.folder);
  const histories = await readHistories(store);
  const history = newestHistory(histories);
  const { stretches, authenticateEndTime } = archivedWalOf(store, { ranges, histories }, history, archive.segmentBytes);
  const last = stretches.at(-1);
  if (last) await authenticateEndTime(last);
  const timeline = Math.max(0, ...histories.keys(), ...new Set(ranges.map((range) => range.timeline)));
  return { history, stretches, timeline };
}

/** Reads the reach from an open repository. Throws if the repository can't give reliable evidence. */
export async function readReach(
  access: RepositoryAccess,
  config: NodeConfig,
  machine: NodeMachine,
): Promise<ArchiveReach> {
  const { archive, keys } = machine.get(ARCHIVE);
  await requireKnownFormat(access);

  // A node that was down may get a newer key from its files.
  const { stored, configured } = await readLocalKeys(config);
  const withStored = withKeys(keys, stored, { replaces: false });
  const repository = openForRestore(access, withKeys(withStored, configured, { replaces: true }));
  const reach = await readOwnArchive(repository, archiveOfDatabase(machine));

  // An unmounted directory looks like an empty archive, so an empty result counts only with the right marker.
  const isEmpty = reach.timeline === 0;
  if (isEmpty) {
    const marker = await readMarker(access);
    if (!marker || (archive && archive.marker !== marker.id)) {
      throw new Error(`${access.name} does not hold it; is it mounted?`);
    }
  }
  const successors = await findSuccessors(repository, machine);
  return { ...reach, successor: successors.at(-1) ?? null };
}

/** Reads the reach with a timeout. Any failure is returned as the reason why it is unknown. Null without backups. */
export async function readArchiveReach(config: NodeConfig, machine: NodeMachine): Promise<Result<ArchiveReach> | null> {
  const repository = config.backup.target;
  const mayHaveArchived = repository !== null && machine.get(CLUSTER).systemId !== null;
  if (machine.get(ARCHIVE).archive === null && !mayHaveArchived) return null;
  if (repository === null) return { ok: false, reason: `node ${config.node.id} has no backup target` };

  await using scope = new Scope();
  const read = async (): Promise<ArchiveReach> => {
    using access = await accessRepository(repository, config.backup, scope.signal);
    return await readReach(access, config, machine);
  };
  try {
    // A hung mount ignores the signal.
    const result = await withTimeout(read(), { clock: systemClock(), timeoutMs: REACH_TIMEOUT_MS });
    return result ? { ok: true, value: result.value } : { ok: false, reason: `${repository} does not answer` };
  } catch (error) {
    return { ok: false, reason: messageOf(error) };
  }
}

/** The archive operations that `pgraft recover` needs. */
export const RECOVERY_ARCHIVE: RecoveryArchive = {
  readReach: readArchiveReach,
  close: (proposer) => proposer.propose(ARCHIVE, { type: "recover" }),
};
