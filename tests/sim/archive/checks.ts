import { Buffer } from "node:buffer";
import { crc32 } from "node:zlib";
import { hex, type Lsn } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  type ArchivedWal,
  backupKeys,
  type BaseBackup,
  currentBackups,
  intactBackups,
  nullIfDamaged,
  planRestore,
  readArchiveContent,
  type RestorePlan,
  sharedWalEnd,
  timelineEndLsn,
  type WalArchive,
  type WalStretch,
  whyShort,
} from "../../../pg/backup/archive/mod.ts";
import { Violation } from "../raft/mod.ts";
import {
  type ArchiveSim,
  committedArchive,
  newestBranch,
  noteArchiveEvent,
  SIM_SEGMENT_BYTES,
  trueWal,
} from "./model.ts";
import { faultlessStore } from "./ports.ts";

const MAX_HEALED_LAG_MS = 3000;

export async function checkBytes(sim: ArchiveSim, wal: ArchivedWal, startLsn: Lsn, endLsn: Lsn): Promise<void> {
  for (let lsn = startLsn - startLsn % SIM_SEGMENT_BYTES; lsn < endLsn; lsn += SIM_SEGMENT_BYTES) {
    const wanted = trueWal(sim, wal.history, lsn, endLsn);
    const { bytes: found, damage } = await wal.readUpToDamage(lsn / SIM_SEGMENT_BYTES, endLsn);
    if (damage) throw new Violation(`Promised WAL is unreadable: ${damage.message}`);
    if (Buffer.compare(found.subarray(0, wanted.length), wanted) !== 0) {
      throw new Violation(`A restore gets wrong WAL in the segment at ${lsn}`);
    }
  }
}

function hasObjects({ objects }: ArchiveSim, { chain }: RestorePlan): boolean {
  return chain.map(({ id }) => backupKeys(id)).every(({ manifest, manifestCopy, part }) =>
    (objects.has(manifest) || objects.has(manifestCopy)) && objects.has(part(0))
  );
}

async function checkBackup(
  sim: ArchiveSim,
  content: ArchiveContent | null,
  { id: name, endLsn: lsn }: BaseBackup,
): Promise<void> {
  let plan = content && await planRestore(content, { kind: "lsn", lsn });
  if (plan?.backup.id !== name) {
    plan = content && await planRestore(content, { kind: "name", name });
  }
  if (!plan || !hasObjects(sim, plan)) {
    throw new Violation(`Backup ${name} can't be restored`);
  }
  await checkBytes(sim, plan.wal, plan.backup.startLsn, plan.backup.endLsn);
}

function checkWhole(archive: WalArchive, { history, stretches }: ArchivedWal): void {
  // The target learns of a new history a moment after the state.
  const endLsn = Math.min(archive.position.lsn, sharedWalEnd(history, archive.history));
  const covered = [...stretches, ...archive.gaps.map(({ fromLsn, toLsn }) => ({ startLsn: fromLsn, endLsn: toLsn }))];
  let lsn = archive.backups.find(({ isAbandoned, isStandalone }) => !isAbandoned && !isStandalone)?.startLsn ??
    Infinity;
  for (const one of covered.sort((a, b) => a.startLsn - b.startLsn)) {
    if (one.startLsn <= lsn) lsn = Math.max(lsn, one.endLsn);
  }
  if (lsn < endLsn) {
    throw new Violation(`The archive counts WAL up to ${endLsn}, but has a hole at ${lsn}`);
  }
}

function checkPromise(sim: ArchiveSim, commits: ArchiveSim["commits"], atMs: number, endLsn: Lsn): void {
  const trueMs = atMs === 0 ? 0 : sim.trueTimes.get(atMs) ?? Infinity;
  const lost = commits.find((one) => one.atMs < trueMs && one.lsn > endLsn);
  if (lost) {
    throw new Violation(`The time ${atMs} is promised at ${endLsn}, without the commit at ${lost.lsn}`);
  }
}

function checkPromiseOfHistory(
  sim: ArchiveSim,
  { history }: ArchivedWal,
  { endLsn, atMs }: Omit<WalStretch, "startLsn">,
): void {
  // A former primary can't know of the commits of a successor that has archived nothing.
  const epoch = history.findLast(({ beginLsn }) => beginLsn < endLsn)?.timeline ?? 0;
  const known = sim.commits.filter((one) => one.epoch <= epoch && one.lsn <= timelineEndLsn(history, one.epoch));
  checkPromise(sim, known, atMs, endLsn);
}

/** If all nodes were lost now, a restore would accept the archive's end, and find it without listing older folders. */
async function checkLatest(sim: ArchiveSim, content: ArchiveContent): Promise<void> {
  const plan = await planRestore(content, { kind: "latest" });
  if (!plan || sim.counts.has("gap")) return;
  const why = whyShort(content, plan);
  if (why !== null && currentBackups(committedArchive(sim)).some(({ id }) => id === plan.backup.id)) {
    throw new Violation(`A restore is refused although no WAL was lost: ${why}`);
  }
  const partial = await readArchiveContent(faultlessStore(sim), () => plan.backup);
  const endLsn = partial && (await planRestore(partial, { kind: "latest" }))?.stretch.endLsn;
  if (endLsn !== plan.stretch.endLsn) throw new Violation(`A partial listing ends at ${endLsn}`);
}

/** Restores from the target alone, and compares that with the truth and with what the state promises. */
export async function checkArchive(sim: ArchiveSim): Promise<void> {
  const archive = committedArchive(sim);
  // The only entry may be the late one of a cancelled backup, which a restore refuses and the state does not list.
  const content = await readArchiveContent(faultlessStore(sim)).catch(nullIfDamaged);
  checkPromise(sim, sim.commits, archive.position.atMs, archive.position.lsn);
  for (const one of archive.backups) await checkBackup(sim, content, one);
  if (content === null) return;
  const { wal } = content;
  checkWhole(archive, wal);
  await checkLatest(sim, content);
  for (const { startLsn, endLsn, atMs } of wal.stretches) {
    const firstLsn = Math.ceil(startLsn / SIM_SEGMENT_BYTES) * SIM_SEGMENT_BYTES;
    // A summary that is stored while retention runs may cover expired WAL.
    await checkBytes(sim, wal, Math.max(firstLsn, sim.expiredLsn), endLsn);
    checkPromiseOfHistory(sim, wal, { endLsn, atMs });
  }
}

/**
 * Restores from a copy that has read each object at any of these moments, in no particular order. If it yields a plan,
 * its WAL is true and reaches the time that it promises, or reading it reports the damage.
 */
export async function checkCopy(sim: ArchiveSim, moments: readonly ArchiveSim["objects"][]): Promise<void> {
  const objects: ArchiveSim["objects"] = new Map();
  for (const key of new Set(moments.flatMap((moment) => [...moment.keys()]))) {
    // A hash draws no random number, so the check does not change the run.
    const bytes = moments[crc32(`${key} ${sim.world.nowMs}`) % moments.length]?.get(key);
    if (bytes) objects.set(key, bytes);
  }
  const content = await readArchiveContent(faultlessStore({ ...sim, objects })).catch(nullIfDamaged);
  const plan = content && await planRestore(content, { kind: "latest" });
  if (!plan) return noteArchiveEvent(sim, "copy_refused");
  if (!hasObjects({ ...sim, objects }, plan)) throw new Violation("A restore from a copy uses an incomplete backup");

  const { wal, backup, stretch } = plan;
  let reached = { endLsn: stretch.endLsn, atMs: stretch.atMs };
  for (
    let segment = Math.floor(backup.startLsn / SIM_SEGMENT_BYTES);
    segment * SIM_SEGMENT_BYTES < reached.endLsn;
    segment++
  ) {
    const read = await wal.readUpToDamage(segment, reached.endLsn);
    if (read.damage) reached = read;
  }
  await checkBytes(sim, wal, backup.startLsn, reached.endLsn);
  checkPromiseOfHistory(sim, wal, reached);
  noteArchiveEvent(sim, reached.endLsn < stretch.endLsn || whyShort(content, plan) ? "copy_short" : "copy_restored");
}

/** Checks that the archive has caught up, and offers no failed backup. */
export async function checkHealedArchive(sim: ArchiveSim): Promise<void> {
  const archive = committedArchive(sim);
  const content = await readArchiveContent(faultlessStore(sim));
  const plan = content && await planRestore(content, { kind: "latest" });
  const dueLsn =
    sim.commits.findLast(({ atMs }) => atMs < sim.world.nowMs - sim.policy.uploadIntervalMs - MAX_HEALED_LAG_MS)?.lsn ??
      0;
  if (
    !content || !plan || currentBackups(archive).length === 0 ||
    sharedWalEnd(plan.wal.history, newestBranch(sim).history) < Infinity ||
    Math.min(plan.stretch.endLsn, archive.position.lsn) < dueLsn
  ) throw new Violation("Healed, but the present can't be restored");
  const known = [...archive.garbage, archive.jobs.at(-1)?.id, ...archive.backups.map(({ id }) => id)];
  const stray = [...content.backups, ...content.refused].find(({ id }) => !known.includes(id));
  if (stray) {
    throw new Violation(`Healed, but the target offers the failed backup ${stray.id}`);
  }
}

/** Right after a loss, a restore of the latest state reaches the durable WAL of the newest timeline, or says why not. */
export async function checkNotSilentlyShort(sim: ArchiveSim): Promise<void> {
  const store = faultlessStore(sim);
  const content = await readArchiveContent(store).catch(nullIfDamaged);
  const plan = content && await planRestore(content, { kind: "latest" });
  if (!plan || whyShort(content, plan) !== null) return;
  // The object names are the truth here, since the index may be what was lost.
  const prefix = new RegExp(`^wal/\\w+-${hex(newestBranch(sim).epoch, 8)}-\\w+/\\w+-\\w+-(\\w+)`);
  const durable = [...sim.objects.keys()].map((key) => parseInt(prefix.exec(key)?.[1] ?? "0", 16));
  if (Math.max(...durable) > plan.stretch.endLsn || !hasObjects(sim, plan)) {
    throw new Violation(`A restore silently ends at ${plan.stretch.endLsn}`);
  }
}

/** After an audit, all that the state still promises can be restored. */
export async function checkPromisedBackups(sim: ArchiveSim): Promise<void> {
  const archive = committedArchive(sim);
  if (archive.closedBy !== null) return;
  const content = await readArchiveContent(faultlessStore(sim)).catch(nullIfDamaged);
  for (const one of intactBackups(archive)) if (!one.isAbandoned) await checkBackup(sim, content, one);
  if (currentBackups(archive).length === 0) return;
  const plan = content && await planRestore(content, { kind: "latest" });
  if (!plan || plan.stretch.endLsn < archive.position.lsn) {
    throw new Violation("The state says that the present can be restored, but the target has lost it");
  }
  await checkBytes(sim, plan.wal, plan.backup.startLsn, archive.position.lsn);
}
