import { forEachInParallel, messageOf, type Result, Scope, systemClock, withTimeout } from "../../base/mod.ts";
import {
  archivesAfter,
  type BaseBackup,
  type Branch,
  compactTime,
  findBackup,
  type FoundBranch,
  IDENTITY_KEY,
  listCatalog,
  nullIfDamaged,
  openArchivedWal,
  readCatalogEntry,
  readJsonObject,
  type StoredIdentity,
  storedIdentityOf,
  surveyBranch,
  withKeys,
  writeHeartbeat,
} from "../../pg/archive/mod.ts";
import type { ArchiveReach } from "../../pg/cluster/mod.ts";
import { CLUSTER } from "../ha/state.ts";
import type { SurveyArchive } from "../members/recovery.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { NodeMachine } from "../platform/state/machine.ts";
import { listArchives } from "./find_plan.ts";
import {
  ARCHIVE,
  archiveOfDatabase,
  changesForLocalKeys,
  randomId,
  REACH_TIMEOUT_MS,
  readLocalKeys,
} from "./member.ts";
import { readRemovalNotice, removalKeyOf, writeRemovalNotices } from "./removal_notice.ts";
import {
  accessTarget,
  type BackupTarget,
  openForRestore,
  readMarker,
  refuseNewerTarget,
  type TargetAccess,
} from "./target.ts";

const MAX_READS = 8;

async function readReach(
  target: BackupTarget,
  access: TargetAccess,
  { id, marker, segmentBytes }: StoredIdentity,
  own: Branch | null,
): Promise<{ readonly reach: ArchiveReach; readonly branch: FoundBranch | null }> {
  const store = target.archive(id);
  const { branch, ...timelines } = await surveyBranch(store, id, own);
  const { history } = timelines;
  // A directory that is not mounted is empty too.
  if (history.length === 0 && (await readMarker(access))?.id !== marker) {
    throw new Error(`${access.name} does not hold it; is it mounted?`);
  }
  if (history.length === 0) return { reach: { ...timelines, stretches: [] }, branch };
  const wal = await openArchivedWal(store, history, segmentBytes);
  const last = wal.stretches.at(-1);
  if (last) await wal.proveTime(last);
  // Recovery reads whole segments, so it can't begin in a segment whose start is missing.
  const stretches = wal.stretches.map((one) => ({
    ...one,
    startLsn: Math.ceil(one.startLsn / segmentBytes) * segmentBytes,
  }));
  return { reach: { ...timelines, stretches }, branch };
}

/** Returns what `read` finds in the target, or why it can't be read. */
async function lookIntoTarget<T>(
  config: NodeConfig,
  machine: NodeMachine,
  read: (target: BackupTarget, access: TargetAccess) => Promise<T>,
): Promise<Result<T>> {
  const { target } = config.backup;
  if (target === null) return { ok: false, reason: `node ${config.node.id} has no backup target` };
  await using scope = new Scope();
  const look = async (): Promise<T> => {
    // A node that was down may get a newer key from its files.
    const { kept, given } = await readLocalKeys(config);
    const keys = withKeys(withKeys(machine.get(ARCHIVE).keys, kept, false), given, true);
    using access = await accessTarget(target, config.backup, scope.signal);
    await refuseNewerTarget(access);
    return await read(openForRestore(access, keys), access);
  };
  try {
    // A hung mount heeds no signal.
    const result = await withTimeout(look(), { clock: systemClock(), timeoutMs: REACH_TIMEOUT_MS });
    return result ? { ok: true, value: result.value } : { ok: false, reason: `${target} does not answer` };
  } catch (error) {
    return { ok: false, reason: messageOf(error) };
  }
}

/** The cluster may have begun an archive while the survivor was down. That of a restored copy must never count. */
async function findNewestArchive(
  target: BackupTarget,
  access: TargetAccess,
  machine: NodeMachine,
): Promise<StoredIdentity | null> {
  const known = archiveOfDatabase(machine);
  const { systemId, bootstrappedAtMs = 0 } = machine.get(CLUSTER);

  const ids = await listArchives(target);
  if (!known && ids.length === 0 && !await readMarker(access)) {
    throw new Error(`${access.name} has no marker; is it mounted?`);
  }
  const later: StoredIdentity[] = [];
  for (const id of ids.filter((id) => id > (known?.id ?? ""))) {
    // Without a known archive, one with an unknown key is likely to be this cluster's.
    const identity = await readJsonObject<StoredIdentity>(target.archive(id), IDENTITY_KEY).catch((error) =>
      known || id < compactTime(bootstrappedAtMs) ? nullIfDamaged(error) : Promise.reject(error)
    );
    if (identity?.bootstrappedAtMs === bootstrappedAtMs) later.push(identity);
  }
  return archivesAfter(known, later).findLast((one) => one.systemId === systemId) ?? (known && storedIdentityOf(known));
}

/** Reads how far the archive reaches (R43), and what the survivor's state has missed of it. */
export async function surveyArchiveForRecovery(config: NodeConfig, machine: NodeMachine): ReturnType<SurveyArchive> {
  const { archive: known } = machine.get(ARCHIVE);
  const hasNone = !known && (config.backup.target === null || machine.get(CLUSTER).systemId === null);
  const read = hasNone ? null : await lookIntoTarget(config, machine, async (target, access) => {
    const identity = await findNewestArchive(target, access, machine);
    if (identity === null) return null;
    const { reach, branch } = await readReach(
      target,
      access,
      identity,
      known?.id === identity.id ? known.branch : null,
    );
    const store = target.archive(identity.id);
    const listed = await listCatalog(store);
    const backups: BaseBackup[] = [];
    await forEachInParallel(listed.filter((id) => !findBackup(known?.backups ?? [], id)), MAX_READS, async (id) => {
      const entry = await readCatalogEntry(store, id).catch(nullIfDamaged);
      if (entry === null) return;
      const { identity: _identity, history: _history, ...backup } = entry;
      backups.push({ ...backup, ...backup.isMadeToKeep && { isKept: true } });
    });
    const found = { identity, history: reach.history, stretches: reach.stretches, branch, listed, backups };
    return { reach, found, local: await readLocalKeys(config) };
  });
  const surveyed = read?.ok ? read.value : null;
  return {
    reach: read?.ok === false ? read : surveyed && { ok: true, value: surveyed.reach },
    async announceRemoval(members): Promise<string | null> {
      const written = await lookIntoTarget(config, machine, async (target) => {
        const { archive } = machine.get(ARCHIVE);
        // If those members in fact run, their health then fails, before a cut makes them obey.
        if (archive) await writeHeartbeat(target.archive(archive.id), archive.branch);
        await writeRemovalNotices(target.store, members, archive?.branch);
      });
      return written.ok ? null : written.reason;
    },
    async findRemoval(member): Promise<string | null> {
      if (surveyed === null) return null;
      const notice = await lookIntoTarget(
        config,
        machine,
        ({ store }) => readRemovalNotice(store, member, known?.branch),
      );
      return notice.ok && notice.value !== null ? `${removalKeyOf(member)} in the backup target` : null;
    },
    async catchUp(proposer): Promise<void> {
      const { found = null, local = { kept: [], given: [] } } = surveyed ?? {};
      // A key that came after them would mark the missed backups as having an old one.
      for (const change of changesForLocalKeys(machine.get(ARCHIVE).keys, local)) {
        await proposer.propose(ARCHIVE, change);
      }
      await proposer.propose(ARCHIVE, { type: "recover", found, branch: randomId(), atMs: Date.now() });
    },
  };
}

/** Reads how far the archive reaches, from the target alone (R43). Returns why it can't, or null without an archive. */
export async function readArchiveReach(
  config: NodeConfig,
  machine: NodeMachine,
): Promise<Result<ArchiveReach> | null> {
  const archive = archiveOfDatabase(machine);
  if (!archive) return null;
  const read = await lookIntoTarget(
    config,
    machine,
    (target, access) => readReach(target, access, archive, archive.branch),
  );
  return read.ok ? { ok: true, value: read.value.reach } : read;
}
