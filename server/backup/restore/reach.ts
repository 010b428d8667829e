/**
 * Reads the archive's "reach": its newest timeline history, and how far the WAL of that history extends.
 *
 * If the most recent nodes are lost, only the archive may still have their commits. A forced failover or a recovery
 * therefore compares the reach with the surviving nodes, and refuses if the archive is ahead (R43 in
 * docs/internals/rules.md). A survivor's own record of the archive may be outdated, so this reads the repository.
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

/** The timeline of an empty archive. Real timelines start at 1. */
const NO_TIMELINE = 0;

/** Finds archives that this cluster, or a copy of it, began while this node was down. Restored clusters don't count. */
async function findSuccessors(repository: BackupRepository, machine: NodeMachine): Promise<string[]> {
  const { archive } = machine.get(ARCHIVE);
  const { bootstrappedAtMs = 0 } = machine.get(CLUSTER);
  // Archive IDs start with their creation time, so they can be compared with each other and with a formatted time.
  const lastKnownId = archive?.id ?? compactTime(bootstrappedAtMs);
  const successors: string[] = [];
  for (const id of await listArchives(repository)) {
    if (id === archive?.id) continue;
    const identity = await readIdentity(repository, id);
    // A successor whose clock was behind has a lower ID, but still names our archive as its origin.
    const continuesOurs = archive !== null && identity?.origin?.id === archive.id;
    const isLater = id > lastKnownId || continuesOurs;
    // A restored cluster has its own bootstrap time. An unreadable identity may still be ours, signed with a key that
    // was added while this node was down.
    const mayBeSameCluster = identity === null || identity.bootstrappedAtMs === bootstrappedAtMs;
    if (isLater && mayBeSameCluster) successors.push(id);
  }
  return successors;
}

/** Reads the archive that this node knows of. A "stretch" is a range of its WAL without gaps. */
async function readOwnArchive(
  repository: BackupRepository,
  archive: WalArchive | null,
): Promise<Omit<ArchiveReach, "successor">> {
  if (archive === null) return { history: [], stretches: [], timeline: NO_TIMELINE };
  const store = repository.archive(archive.id);
  // The order matters. A timeline's history is uploaded before its WAL, so listing the WAL first ensures that a
  // concurrent upload cannot make a history appear to be missing.
  const ranges = await listArchivedWal(store, archive.position.folder);
  const histories = await readHistories(store);
  const history = newestHistory(histories);
  const { stretches, authenticateEndTime } = archivedWalOf(store, { ranges, histories }, history, archive.segmentBytes);
  const last = stretches.at(-1);
  if (last) await authenticateEndTime(last);
  const timeline = Math.max(NO_TIMELINE, ...histories.keys(), ...new Set(ranges.map((range) => range.timeline)));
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

  // The replicated state lacks keys that were added while this node was down, but its key files may have them.
  const { stored, configured } = await readLocalKeys(config);
  const withStored = withKeys(keys, stored, { replaces: false });
  const repository = openForRestore(access, withKeys(withStored, configured, { replaces: true }));
  const reach = await readOwnArchive(repository, archiveOfDatabase(machine));

  // An unmounted directory looks like an empty archive. Trust an empty result only if the marker, the object that
  // identifies the repository, is present and is the expected one.
  const isEmpty = reach.timeline === NO_TIMELINE;
  if (isEmpty) {
    const marker = await readMarker(access);
    const isOtherRepository = archive !== null && archive.marker !== marker?.id;
    if (!marker || isOtherRepository) {
      throw new Error(`${access.name} does not contain the archive; check that it is mounted`);
    }
  }
  const successors = await findSuccessors(repository, machine);
  return { ...reach, successor: successors.at(-1) ?? null };
}

/** Reads the reach with a timeout. Any failure is returned as the reason why it is unknown. Null without backups. */
export async function readArchiveReach(config: NodeConfig, machine: NodeMachine): Promise<Result<ArchiveReach> | null> {
  const repository = config.backup.repository;
  // Even if this node knows no archive, an initialised cluster may have started one while the node was down.
  const mayHaveArchived = repository !== null && machine.get(CLUSTER).systemId !== null;
  if (machine.get(ARCHIVE).archive === null && !mayHaveArchived) return null;
  if (repository === null) return { ok: false, reason: `node ${config.node.id} has no backup repository configured` };

  await using scope = new Scope();
  const read = async (): Promise<ArchiveReach> => {
    using access = await accessRepository(repository, config.backup, scope.signal);
    return await readReach(access, config, machine);
  };
  try {
    // A hung mount ignores the signal.
    const result = await withTimeout(read(), { clock: systemClock(), timeoutMs: REACH_TIMEOUT_MS });
    return result ? { ok: true, value: result.value } : { ok: false, reason: `${repository} did not respond` };
  } catch (error) {
    return { ok: false, reason: messageOf(error) };
  }
}

/** The archive operations that `pgraft recover` needs. */
export const RECOVERY_ARCHIVE: RecoveryArchive = {
  readReach: readArchiveReach,
  close: (proposer) => proposer.propose(ARCHIVE, { type: "recover" }),
};
