import { activeBackupJob, headOfHistory, timelineEndLsn } from "../../../pg/backup/archive/mod.ts";
import { chance, pickRandom, randomBetween, schedule } from "../raft/mod.ts";
import { startArchiveProcess } from "./member.ts";
import {
  type ArchiveSim,
  committedArchive,
  newestBranch,
  noteArchiveEvent,
  SIM_SEGMENT_BYTES,
  type WalBranch,
} from "./model.ts";
import { commitArchiveCommand } from "./ports.ts";

/** No fault lasts longer. */
export const MAX_ARCHIVE_FAULT_MS = 30_000;

function lengthMs({ world }: ArchiveSim): number {
  return randomBetween(world, 0, chance(world, 0.4) ? MAX_ARCHIVE_FAULT_MS : 3000);
}

function forkOf({ world }: ArchiveSim, { history, flushedLsn }: WalBranch): number {
  const lagBytes = pickRandom(world, [0, 20, 500, 3 * SIM_SEGMENT_BYTES]) ?? 0;
  const lsn = flushedLsn - Math.floor(randomBetween(world, 0, lagBytes));
  return Math.max(headOfHistory(history).beginLsn, chance(world, 0.1) ? lsn - lsn % SIM_SEGMENT_BYTES : lsn);
}

function failOver(sim: ArchiveSim, from: WalBranch): void {
  const { world } = sim;
  for (const process of sim.processes.filter(({ status }) => status === "connected")) {
    if (chance(world, 0.7)) process.status = "cut_off";
    schedule(world, chance(world, 0.3) ? 0 : lengthMs(sim), () => process.status = "dead");
  }
  const epoch = newestBranch(sim).epoch + 1;
  const beginLsn = forkOf(sim, from);
  const history = [...from.history, { timeline: epoch, beginLsn }];
  const branch = { epoch, history, flushedLsn: beginLsn + 1 };
  noteArchiveEvent(sim, beginLsn < committedArchive(sim).position.lsn ? "fork_before" : "fork_after", history);
  sim.branches.push(branch);
  sim.openEpoch = 0;
  sim.commits = sim.commits.filter((one) => one.lsn <= timelineEndLsn(history, one.epoch));
  schedule(world, randomBetween(world, 0, 2000), () => {
    if (newestBranch(sim) !== branch) {
      return noteArchiveEvent(sim, "never_opened");
    }
    sim.openEpoch = epoch;
    startArchiveProcess(sim, branch);
  });
}

const FAULTS: Readonly<Record<string, (sim: ArchiveSim) => void>> = {
  failover: (sim) => failOver(sim, newestBranch(sim)),
  two_failovers(sim): void {
    failOver(sim, newestBranch(sim));
    schedule(sim.world, randomBetween(sim.world, 0, 4000), () => failOver(sim, newestBranch(sim)));
  },
  forced_failover: (sim) => failOver(sim, pickRandom(sim.world, sim.branches.slice(-4, -1)) ?? newestBranch(sim)),
  crash(sim): void {
    const process = sim.processes.at(-1);
    if (process?.branch.epoch !== sim.openEpoch) return;
    process.status = "dead";
    startArchiveProcess(sim, process.branch);
  },
  outage: (sim) => sim.outageUntilMs = sim.world.nowMs + lengthMs(sim),
  missing_wal: (sim) => sim.missingUntilMs = sim.world.nowMs + lengthMs(sim) / 3,
  flaky_calls: (sim) => sim.faultRate = pickRandom(sim.world, [0, 0.02, 0.05, 0.2]) ?? 0,
  load: (sim) => sim.maxWriteBytes = pickRandom(sim.world, [4, 100, 1000, SIM_SEGMENT_BYTES]) ?? 0,
  clock_jump({ world, processes }): void {
    const process = pickRandom(world, processes);
    if (process) {
      process.clockOffsetMs = randomBetween(world, -600_000, 600_000);
    }
  },
  operator_creates(sim): void {
    requestSimBackup(sim, chance(sim.world, 0.5) ? "full" : "incremental");
  },
  operator_cancels(sim): void {
    const job = activeBackupJob(committedArchive(sim));
    if (job) {
      commitArchiveCommand(sim, { type: "fail", id: job.id, text: "", atMs: job.createdAtMs });
    }
  },
  operator_keeps(sim): void {
    const backup = pickRandom(sim.world, committedArchive(sim).backups);
    if (backup) commitArchiveCommand(sim, { type: "keep", id: backup.id, isKept: !backup.isKept });
  },
  operator_deletes(sim): void {
    const backup = pickRandom(sim.world, committedArchive(sim).backups);
    if (backup) commitArchiveCommand(sim, { type: "delete", ids: [backup.id] });
  },
};

/** Asks for a backup as an operator does. */
export function requestSimBackup(sim: ArchiveSim, kind: "full" | "incremental"): void {
  commitArchiveCommand(sim, { type: "request", task: { kind, name: null }, atMs: committedArchive(sim).position.atMs });
}

/** Schedules the faults of a run. Each run leaves out some kinds, so that the others meet more often. */
export function scheduleArchiveFaults(sim: ArchiveSim, untilMs: number): void {
  const { world } = sim;
  const faults = Object.entries(FAULTS).filter(() => chance(world, 0.7));
  const maxPauseMs = randomBetween(world, 2000, 10_000);
  for (let atMs = 0; atMs < untilMs; atMs += randomBetween(world, 0, maxPauseMs)) {
    const fault = pickRandom(world, faults);
    if (!fault) return;
    const [name, inject] = fault;
    schedule(world, atMs, () => {
      if (sim.hasEnded) return;
      noteArchiveEvent(sim, name);
      inject(sim);
    });
  }
}

/** Removes an object behind the cluster's back. Each kind is as likely, and in half of the runs no member has its WAL. */
export function loseObject(sim: ArchiveSim): void {
  const { world, objects } = sim;
  const kinds = Map.groupBy(objects.keys(), (key) => key.split("/")[0]);
  const key = pickRandom(world, pickRandom(world, [...kinds.values()]) ?? []) ?? "";
  noteArchiveEvent(sim, "lost_object", key);
  objects.delete(key);
  sim.hasLostObjects = true;
  sim.isWalRecycled = chance(world, 0.5);
}
