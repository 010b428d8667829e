import {
  activeBackupJob,
  auditArchive,
  backlogStartLsn,
  type BackupJob,
  backupKeys,
  type BaseBackup,
  claimTimeline,
  createCatalogEntry,
  createJsonObject,
  defectsOf,
  dueBackupTask,
  dueExpiry,
  type FlushedWal,
  isContested,
  nextWalObjects,
  oldestNeededLsn,
  parentForIncremental,
  removeBackupObjects,
  removeNeedlessWal,
  uploadWalObjects,
  type WalArchive,
} from "../../../pg/archive/mod.ts";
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
const TAIL_CLEANUP_INTERVAL_MS = 5000;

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
      await propose({ type: "gap", epoch, toLsn, why: "backlog" });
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
  let isClaimed = false;

  async function uploadNext(flushed: FlushedWal): Promise<void> {
    const { view } = process;
    await ownership.requireForUpload(view);
    if (!isClaimed) await claimTimeline(store, view);
    const objects = nextWalObjects(view, flushed);
    const to = await uploadWalObjects(
      store,
      objects,
      ({ startLsn, endLsn }) =>
        Promise.resolve(
          world.nowMs < sim.missingUntilMs && chance(world, 0.5)
            ? null
            : trueWal(sim, history, startLsn, endLsn).slice(),
        ),
    );
    isClaimed = true;
    if (to !== null) {
      return await propose({ type: "advance", epoch, archive: view.id, fromLsn: view.position.lsn, to });
    }
    if (chance(world, 0.7)) throw new InjectedFault("No member gives the WAL");
    await propose({ type: "gap", epoch, toLsn: objects[0]?.endLsn ?? 0, why: "missing" });
  }

  return async () => {
    const flushed = { atMs: wallClockOf(sim, process), lsn: process.branch.flushedLsn };
    if (!trueTimes.has(flushed.atMs)) trueTimes.set(flushed.atMs, world.nowMs);
    try {
      while (process.view.epoch === epoch && process.view.position.lsn < flushed.lsn) await uploadNext(flushed);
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
  let [keptFor, tailsDueMs, auditDueMs] = ["", 0, 0];
  async function audit(view: WalArchive): Promise<void> {
    const found = await auditArchive(
      store,
      view,
      ({ startLsn, endLsn }) =>
        Promise.resolve(sim.isWalRecycled ? null : trueWal(sim, history, startLsn, endLsn).slice()),
    );
    await propose({ type: "audit", epoch, atMs: wallClockOf(sim, process), ...found });
    const [alarm] = defectsOf(committedArchive(sim));
    if (alarm && !sim.hasLostObjects) throw new Violation(`A false alarm: ${alarm.why}`);
    auditDueMs = world.nowMs + policy.auditIntervalMs;
  }
  return async () => {
    if (process.view.epoch !== epoch) return;
    const { view } = process;
    await ownership.requireForDeletion(view);
    for (const id of isContested(view) ? [] : view.garbage) {
      await removeBackupObjects(store, id);
      await propose({ type: "removed", id });
    }
    const needed = `${isContested(view)} ${oldestNeededLsn(view)} ${
      view.backups.filter(({ isStandalone }) => isStandalone).length
    }`;
    if (keptFor !== needed) await removeNeedlessWal(store, view, "wal");
    keptFor = needed;
    if (world.nowMs >= tailsDueMs) {
      tailsDueMs = world.nowMs + TAIL_CLEANUP_INTERVAL_MS;
      await removeNeedlessWal(store, view, "tail");
    }
    if (world.nowMs < auditDueMs || process.view.position.timeline !== epoch) return;
    await audit(process.view);
  };
}

/** A primary does this at the start and at the end of a backup. */
function switchSegment(branch: WalBranch): void {
  branch.flushedLsn = Math.ceil(branch.flushedLsn / SIM_SEGMENT_BYTES) * SIM_SEGMENT_BYTES;
}

async function makeBackup({ sim, process, store, sleep }: ArchivePorts, job: BackupJob): Promise<BaseBackup> {
  const { id, task } = job;
  const incarnation = job.epoch % 2;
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
    ...{ id, parent, incarnation, startLsn, endLsn, timeline: job.epoch },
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
    if (job?.epoch !== process.branch.epoch || process.status === "cut_off") {
      return;
    }
    const { id } = job;
    const fail = (): Promise<void> => propose({ type: "fail", id, atMs: wallClockOf(sim, process), text: "" });
    if (job.state === "running") return await fail();
    await propose({ type: "progress", id, text: "" });
    try {
      const backup = await makeBackup(ports, job);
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
