import { setImmediate } from "node:timers/promises";
import { NO_ARCHIVE } from "../../../pg/backup/archive/mod.ts";
import { chance, createWorld, pickRandom, runNext, Violation, type World } from "../raft/mod.ts";
import { checkArchive, checkCopy, checkHealedArchive, checkNotSilentlyShort, checkPromisedBackups } from "./checks.ts";
import { loseObject, MAX_ARCHIVE_FAULT_MS, requestSimBackup, scheduleArchiveFaults } from "./faults.ts";
import { IDLE_WRITE_BYTES, keepWriting, startArchiveProcess } from "./member.ts";
import { type ArchiveSim, committedArchive, newestBranch, SIM_SEGMENT_BYTES } from "./model.ts";
import { commitArchiveCommand } from "./ports.ts";
import { simulateSecondWriter } from "./second_writer.ts";

const FAULTS_MS = 150_000;
const IDLE_MS = 45_000;
const LOST_OBJECTS = 2;
/** The other runs lose objects instead. */
const SECOND_WRITER_SHARE = 0.5;
/** An audit waits while expired objects are removed, which may be most of the archive. */
const AUDIT_TIMEOUT_MS = 60_000;
const AUDIT_POLL_MS = 100;
const CHECK_INTERVAL_MS = 6000;
/** How many checks a copy of the repository spans. */
const COPY_CHECKS = 3;

function createSim(world: World): ArchiveSim {
  const history = [{ timeline: 1, beginLsn: 0 }, { timeline: 2, beginLsn: SIM_SEGMENT_BYTES + 100 }];
  const oneOf = (...values: number[]): number => pickRandom(world, values) ?? 0;
  return {
    world,
    policy: {
      uploadIntervalMs: oneOf(0, 2000),
      intervalMs: oneOf(8000, 20_000),
      startTimeMs: 0,
      fullIntervalMs: oneOf(15_000, 40_000),
      testIntervalMs: 0,
      keepForMs: oneOf(0, 20_000, 60_000),
      keepFull: oneOf(1, 2),
      keepMonthly: 0,
      auditIntervalMs: oneOf(3000, 10_000),
    },
    maxBacklogBytes: oneOf(2, 8, 1000) * SIM_SEGMENT_BYTES,
    objects: new Map(),
    written: new Map(),
    changedKeys: [],
    hasLostObjects: false,
    hasRival: false,
    hasEnded: false,
    ownFromLsn: Infinity,
    isWalRecycled: false,
    branches: [{ epoch: 2, history, flushedLsn: 2 * SIM_SEGMENT_BYTES + 1 }],
    files: new Map(),
    trueTimes: new Map(),
    counts: new Map(),
    errors: [],
    commits: [],
    processes: [],
    state: NO_ARCHIVE,
    expiredLsn: 0,
    index: 0,
    openEpoch: 2,
    faultRate: oneOf(0, 0.05),
    outageUntilMs: 0,
    missingUntilMs: 0,
    maxWriteBytes: oneOf(100, 1000),
  };
}

async function runFor(
  sim: ArchiveSim,
  lengthMs: number,
  checkEveryMs: number | null = Infinity,
  check = () => checkArchive(sim),
): Promise<void> {
  const { world, errors } = sim;
  const endMs = world.nowMs + lengthMs;
  for (let checkAtMs = 0; world.nowMs < endMs && runNext(world);) {
    // All that the event has woken runs before the next one, so the seed alone decides the order.
    await setImmediate();
    if (errors.length > 0) throw errors[0];
    if (checkEveryMs === null || world.nowMs < checkAtMs) continue;
    checkAtMs = world.nowMs + checkEveryMs;
    await check();
  }
}

/** Runs until two more audits are committed, because the first may have listed the repository before this call. */
async function runUntilAudited(sim: ArchiveSim): Promise<void> {
  const audits = (): number => sim.counts.get("audit") ?? 0;
  const wanted = audits() + 2;
  for (let waitedMs = 0; audits() < wanted && committedArchive(sim).closedBy === null; waitedMs += AUDIT_POLL_MS) {
    if (waitedMs >= AUDIT_TIMEOUT_MS) throw new Violation("The archive is no longer audited");
    await runFor(sim, AUDIT_POLL_MS, null);
  }
}

/** Runs one seed. Returns how often each event happened, or throws the first violation. */
export async function simulateArchive(seed: number, trace: World["trace"]): Promise<ReadonlyMap<string, number>> {
  const sim = createSim({ ...createWorld(seed), trace });
  const { epoch, history } = newestBranch(sim);
  const identity = {
    ...{
      id: "a",
      cluster: "c",
      target: "/t",
      marker: "m",
      systemId: "1",
      major: 15,
      follows: [],
      origin: null,
      bootstrappedAtMs: 0,
      beganAtMs: 0,
    },
    segmentBytes: SIM_SEGMENT_BYTES,
    firstLsn: 2 * SIM_SEGMENT_BYTES,
  };
  commitArchiveCommand(sim, { type: "begin", epoch, history, identity });
  startArchiveProcess(sim, newestBranch(sim));
  keepWriting(sim);
  scheduleArchiveFaults(sim, FAULTS_MS);
  let moments: ArchiveSim["objects"][] = [];
  await runFor(sim, FAULTS_MS, CHECK_INTERVAL_MS, async () => {
    await checkArchive(sim);
    moments = [...moments, new Map(sim.objects)].slice(-COPY_CHECKS);
    await checkCopy(sim, moments);
  });
  sim.faultRate = sim.outageUntilMs = sim.missingUntilMs = 0;
  sim.maxWriteBytes = IDLE_WRITE_BYTES;
  await runFor(sim, MAX_ARCHIVE_FAULT_MS);
  // After many failures the schedule waits for up to an hour.
  requestSimBackup(sim, "incremental");
  await runFor(sim, IDLE_MS);
  await checkArchive(sim);
  await checkHealedArchive(sim);

  if (chance(sim.world, SECOND_WRITER_SHARE)) {
    sim.maxWriteBytes = pickRandom(sim.world, [IDLE_WRITE_BYTES, 300]) ?? 0;
    await simulateSecondWriter(sim, (lengthMs, check) => runFor(sim, lengthMs, CHECK_INTERVAL_MS, check));
    return sim.counts;
  }
  for (let losses = 0; losses < LOST_OBJECTS; losses++) {
    loseObject(sim);
    if (losses === 0) await checkNotSilentlyShort(sim);
    await runUntilAudited(sim);
    await checkPromisedBackups(sim);
  }
  return sim.counts;
}
