import {
  activeBackupJob,
  auditArchive,
  backlogStartLsn,
  type BackupJob,
  backupKeys,
  type BaseBackup,
  createCatalogEntry,
  createJsonObject,
  defectsOf,
  dueBackupTask,
  dueExpiry,
  type FlushedWal,
  oldestNeededLsn,
  parentForIncremental,
  type ReadWalRange,
  removeBackupObjects,
  removeExpiredClaims,
  removeExpiredWal,
  type WalArchive,
  WalWriter,
} from "../../../pg/backup/archive/mod.ts";
import { chance, randomBetween, schedule, Violation } from "../raft/mod.ts";
import {
  type ArchiveProcess,
  type ArchiveSim,
  committedArchive,
  SIM_SEGMENT_BYTES,
  stopCluster,
  trueWal,
  type WalBranch,
  wallClockOf,
} from "./model.ts";
import { type ArchivePorts, createArchivePorts, ignoreInjectedFault, InjectedFault } from "./ports.ts";

// These steps follow those of server/backup. Change them together.

export const IDLE_WRITE_BYTES = 5;
const WRITE_INTERVAL_MS = 500;
const INTERVAL_MS = 1000;
/** Small, so that a run fills many folders. */
const FOLDER_OBJECTS = 6;

type Step = () => Promise<void>;

function manager({ sim, process, propose }: ArchivePorts): Step {
  return async () => {
    const { view, branch: { epoch, history, flushedLsn } } = process;
    if (view.closedBy !== null) {
      if (!sim.hasRival && !sim.hasLostObjects) throw new Violation("The only cluster has lost its claim");
      return stopCluster(sim);
    }
    if (view.epoch !== epoch) {
      return await propose({ type: "resume", epoch, history });
    }
    const toLsn = backlogStartLsn(flushedLsn, sim.maxBacklogBytes, SIM_SEGMENT_BYTES);
    if (toLsn > view.position.lsn) {
      await propose({ type: "gap", epoch, archive: view.id, toLsn, why: "backlog" });
    }
  };
}

function claimer({ process, ownership }: ArchivePorts): Step {
  return async () => {
    if (process.view.epoch === process.branch.epoch) await ownership.renewIfDue(process.view);
  };
}

function uploader({ sim, process, store, propose, ownership }: ArchivePorts): Step {
  const { world, trueTimes } = sim;
  const { epoch, history } = process.branch;
  let writer: WalWriter | null = null;
  let dueMs = 0;
  const readWal: ReadWalRange = ({ startLsn, endLsn }) => {
    const isMissing = world.nowMs < sim.missingUntilMs && chance(world, 0.5);
    return Promise.resolve(isMissing ? null : trueWal(sim, history, startLsn, endLsn).slice());
  };

  async function upload(writer: WalWriter, flushed: FlushedWal): Promise<void> {
    while (writer.positionIn(process.view).lsn < flushed.lsn) {
      const view = await ownership.requireForUpload({ ...process.view, epoch });
      const isUploaded = await writer.upload(store, view, flushed, readWal);
      const to = writer.positionIn(view);
      if (isUploaded) {
        propose({ type: "advance", epoch, archive: view.id, to }).catch(ignoreInjectedFault);
        continue;
      }
      const toLsn = to.lsn - to.lsn % SIM_SEGMENT_BYTES + SIM_SEGMENT_BYTES;
      if (toLsn > flushed.lsn || chance(world, 0.7)) throw new InjectedFault("No node has the WAL");
      await propose({ type: "gap", epoch, archive: view.id, toLsn, why: "missing" });
    }
  }

  return async () => {
    if (process.view.epoch !== epoch) return;
    writer ??= new WalWriter(process.view, FOLDER_OBJECTS);
    const { nowMs } = world;
    const flushed = { atMs: wallClockOf(sim, process), lsn: process.branch.flushedLsn };
    if (!trueTimes.has(flushed.atMs)) trueTimes.set(flushed.atMs, nowMs);
    try {
      if (nowMs < dueMs) {
        const lsn = flushed.lsn - flushed.lsn % SIM_SEGMENT_BYTES;
        return await upload(writer, { lsn, atMs: writer.positionIn(process.view).atMs });
      }
      await upload(writer, flushed);
      dueMs = nowMs + sim.policy.uploadIntervalMs;
    } catch (error) {
      ignoreInjectedFault(error);
      if (process.view.trouble === null) {
        await propose({ type: "trouble", epoch, why: "fault" });
      }
    }
  };
}

function scheduler({ sim, process, propose }: ArchivePorts): Step {
  return async () => {
    const { view, branch: { epoch } } = process;
    if (view.epoch !== epoch) return;
    const job = activeBackupJob(view);
    const atMs = wallClockOf(sim, process);
    if (job?.state === "waiting") {
      // A job waits for an audit, which needs that.
      if (view.position.timeline !== epoch) return;
      return await propose({ type: "assign", epoch, id: job.id, member: 1 });
    }
    if (job) {
      if (job.epoch !== epoch) {
        await propose({ type: "fail", id: job.id, atMs, text: "gone" });
      }
      return;
    }
    const expiry = dueExpiry(view, sim.policy, atMs);
    if (expiry) return await propose(expiry);
    const task = dueBackupTask(view, sim.policy, atMs);
    if (task) await propose({ type: "request", task, atMs });
  };
}

function cleaner({ sim, process, store, propose, ownership }: ArchivePorts): Step {
  const { world, policy } = sim;
  const { epoch, history } = process.branch;
  let [keptFor, auditDueMs] = ["", 0];
  async function audit(view: WalArchive): Promise<void> {
    const found = await auditArchive(
      store,
      view,
      ({ startLsn, endLsn }) =>
        Promise.resolve(sim.isWalRecycled ? null : trueWal(sim, history, startLsn, endLsn).slice()),
      sim.hasLostObjects || chance(world, 0.5) ? "full" : "quick",
    );
    await propose({ type: "audit", epoch, archive: view.id, atMs: wallClockOf(sim, process), ...found });
    const [alarm] = defectsOf(committedArchive(sim));
    if (alarm && !sim.hasLostObjects) throw new Violation(`A false alarm: ${alarm.why}`);
    auditDueMs = world.nowMs + policy.auditIntervalMs;
  }
  return async () => {
    if (process.view.epoch !== epoch) return;
    const { view } = process;

    for (const id of view.garbage) {
      await ownership.requireForDeletion(view);
      await removeBackupObjects(store, id);
      await propose({ type: "removed", id });
    }
    const needed = `${oldestNeededLsn(view)} ${view.backups.filter(({ isStandalone }) => isStandalone).length}`;
    if (keptFor !== needed) {
      await ownership.requireForDeletion(view);
      sim.expiredLsn = Math.max(sim.expiredLsn, oldestNeededLsn(view));
      await removeExpiredWal(store, view);
      const number = await removeExpiredClaims(store, view);
      if (number === view.expiredClaims) keptFor = needed;
      else await propose({ type: "claims_expired", epoch, archive: view.id, number });
    }
    if (world.nowMs < auditDueMs || process.view.position.timeline !== epoch) return;
    await audit(await ownership.requireForUpload(view));
  };
}

/** A primary does this at the start and at the end of a backup. */
function switchSegment(branch: WalBranch): void {
  branch.flushedLsn = Math.ceil(branch.flushedLsn / SIM_SEGMENT_BYTES) * SIM_SEGMENT_BYTES;
}

async function takeBackup({ sim, process, store, sleep }: ArchivePorts, job: BackupJob): Promise<BaseBackup> {
  const { id, task } = job;
  const incarnation = job.epoch % 2;
  const walFolder = process.view.position.folder;
  switchSegment(process.branch);
  const startLsn = ++process.branch.flushedLsn;
  const keys = backupKeys(id);
  const parent = task.kind === "full" ? null : parentForIncremental(process.view, incarnation)?.id ?? null;
  await createJsonObject(store, keys.part(0), { copiedAtMs: sim.world.nowMs });
  await sleep(randomBetween(sim.world, 0, 3 * INTERVAL_MS));
  const endLsn = ++process.branch.flushedLsn;
  switchSegment(process.branch);
  for (const key of [keys.manifest, keys.manifestCopy]) await createJsonObject(store, key, { endLsn });
  const copiedAtMs = wallClockOf(sim, process);
  while (process.view.position.lsn < endLsn) {
    if (activeBackupJob(process.view)?.id !== id) {
      throw new InjectedFault("It was ended");
    }
    await sleep(INTERVAL_MS);
  }
  const backup = {
    ...{ id, parent, incarnation, walFolder, startLsn, endLsn, timeline: job.epoch },
    ...{ name: null, badPage: null, member: 1, databaseBytes: 0, storedBytes: 0 },
    parts: 1,
    manifestDigest: "",
    startedAtMs: job.createdAtMs,
    endedAtMs: Math.max(copiedAtMs, process.view.position.atMs),
  };
  await createCatalogEntry(store, process.view, backup);
  return backup;
}

function worker(ports: ArchivePorts): Step {
  const { sim, process, store, propose } = ports;
  return async () => {
    const job = activeBackupJob(process.view);
    if (job?.epoch !== process.branch.epoch || job.state === "waiting" || process.status === "cut_off") {
      return;
    }
    const { id } = job;
    const fail = (): Promise<void> => propose({ type: "fail", id, atMs: wallClockOf(sim, process), text: "" });
    if (job.state === "running") return await fail();
    await propose({ type: "progress", id, text: "" });
    try {
      const backup = await takeBackup(ports, job);
      await propose({
        type: "finish",
        id,
        atMs: wallClockOf(sim, process),
        text: "",
        result: { kind: "backup", backup },
      });
    } catch (error) {
      ignoreInjectedFault(error);
      await fail().catch(ignoreInjectedFault);
      if (process.view.jobs.some((one) => one.id === id && one.state === "failed")) {
        await removeBackupObjects(store, id);
      }
    }
  };
}

async function repeat({ sim, sleep }: ArchivePorts, step: Step): Promise<void> {
  await sleep(randomBetween(sim.world, 0, INTERVAL_MS));
  while (true) {
    await step().catch(ignoreInjectedFault);
    await sleep(INTERVAL_MS);
  }
}

/** Starts the loops of an epoch's primary, and of the member that makes its backups. */
export function startArchiveProcess(sim: ArchiveSim, branch: WalBranch): void {
  if (sim.hasEnded) return;
  const process: ArchiveProcess = {
    branch,
    view: committedArchive(sim),
    status: "connected",
    clockOffsetMs: randomBetween(sim.world, -2000, 2000),
  };
  sim.processes = [...sim.processes.filter(({ status }) => status !== "dead"), process];
  const ports = createArchivePorts(sim, process);
  for (const create of [manager, claimer, uploader, scheduler, cleaner, worker]) {
    repeat(ports, create(ports)).catch((error) => sim.errors.push(error));
  }
}

/** A former primary writes on, but acknowledges nothing. */
export function keepWriting(sim: ArchiveSim): void {
  const { world, maxWriteBytes } = sim;
  for (const { branch, status } of sim.processes) {
    if (status === "dead") continue;
    const isSwitch = maxWriteBytes > IDLE_WRITE_BYTES && chance(world, 0.02);
    branch.flushedLsn += isSwitch
      ? SIM_SEGMENT_BYTES - branch.flushedLsn % SIM_SEGMENT_BYTES
      : Math.ceil(randomBetween(world, 2, maxWriteBytes));
    const { epoch, flushedLsn: lsn } = branch;
    if (epoch === sim.openEpoch) {
      sim.commits.push({ epoch, lsn, atMs: world.nowMs });
    }
  }
  schedule(world, WRITE_INTERVAL_MS, () => keepWriting(sim));
}
