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
import type { RecoveryArchive } from "../../members/recovery.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { NodeMachine } from "../../platform/state/machine.ts";
import { listArchives, readIdentity } from "../repository/find_plan.ts";
import { ARCHIVE, archiveOfDatabase, REACH_TIMEOUT_MS, readLocalKeys } from "../member.ts";
import {
  accessRepository,
  type BackupRepository,
  openForRestore,
  readMarker,
  type RepositoryAccess,
  requireKnownFormat,
} from "../repository/repository.ts";

/** The archives that the cluster, or a copy of it, has started while this node was down. A restored cluster's is none. */
async function findSuccessors(target: BackupRepository, machine: NodeMachine): Promise<string[]> {
  const { archive } = machine.get(ARCHIVE);
  const { bootstrappedAtMs = 0 } = machine.get(CLUSTER);
  const successors: string[] = [];
  for (const id of await listArchives(target)) {
    if (id === archive?.id) continue;
    const identity = await readIdentity(target, id);
    const isLater = id > (archive?.id ?? compactTime(bootstrappedAtMs)) ||
      archive && identity?.origin?.id === archive.id;
    // An unreadable identity may have a key that this node has missed.
    if (isLater && (identity === null || identity.bootstrappedAtMs === bootstrappedAtMs)) successors.push(id);
  }
  return successors;
}

async function readOwnArchive(
  target: BackupRepository,
  archive: WalArchive | null,
): Promise<Omit<ArchiveReach, "successor">> {
  if (archive === null) return { history: [], stretches: [], timeline: 0 };
  const store = target.archive(archive.id);
  // WAL is stored after its history, so in this order WAL without one means that the history is lost.
  const ranges = await listArchivedWal(store, archive.position.folder);
  const histories = await readHistories(store);
  const history = newestHistory(histories);
  const { stretches, authenticateEndTime } = archivedWalOf(store, { ranges, histories }, history, archive.segmentBytes);
  const last = stretches.at(-1);
  if (last) await authenticateEndTime(last);
  const timeline = Math.max(0, ...histories.keys(), ...new Set(ranges.map((one) => one.timeline)));
  return { history, stretches, timeline };
}

export async function readReach(
  access: RepositoryAccess,
  config: NodeConfig,
  machine: NodeMachine,
): Promise<ArchiveReach> {
  const { archive, keys } = machine.get(ARCHIVE);
  await requireKnownFormat(access);
  // A node that was down may get a newer key from its files.
  const { kept, given } = await readLocalKeys(config);
  const target = openForRestore(access, withKeys(withKeys(keys, kept, { replaces: false }), given, { replaces: true }));
  const reach = await readOwnArchive(target, archiveOfDatabase(machine));
  // A directory that is not mounted is empty too.
  if (reach.timeline === 0) {
    const marker = await readMarker(access);
    if (!marker || archive && archive.marker !== marker.id) {
      throw new Error(`${access.name} does not hold it; is it mounted?`);
    }
  }
  return { ...reach, successor: (await findSuccessors(target, machine)).at(-1) ?? null };
}

/** Reads how far the archive reaches, from the repository alone (R43). Returns null for a cluster without backups. */
export async function readArchiveReach(config: NodeConfig, machine: NodeMachine): Promise<Result<ArchiveReach> | null> {
  const { target } = config.backup;
  if (machine.get(ARCHIVE).archive === null && (target === null || machine.get(CLUSTER).systemId === null)) return null;
  if (target === null) return { ok: false, reason: `node ${config.node.id} has no backup target` };
  await using scope = new Scope();
  const read = async (): Promise<ArchiveReach> => {
    using access = await accessRepository(target, config.backup, scope.signal);
    return await readReach(access, config, machine);
  };
  try {
    // A hung mount ignores the signal.
    const result = await withTimeout(read(), { clock: systemClock(), timeoutMs: REACH_TIMEOUT_MS });
    return result ? { ok: true, value: result.value } : { ok: false, reason: `${target} does not answer` };
  } catch (error) {
    return { ok: false, reason: messageOf(error) };
  }
}

export const RECOVERY_ARCHIVE: RecoveryArchive = {
  readReach: readArchiveReach,
  close: (proposer) => proposer.propose(ARCHIVE, { type: "recover" }),
};
