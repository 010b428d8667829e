/**
 * A second cluster with the same archive (R50): a booted snapshot of all nodes. The original
 * keeps running, loses the repository for a while, or stops.
 *
 * A cluster that leaves the archive stops here. In production it starts another, and `restore` then requires `--archive`.
 *
 * @module
 */
import {
  CLAIM_INTERVAL_MS,
  claimKey,
  contentOnTimeline,
  nullIfDamaged,
  planRestore,
  readArchiveContent,
  timelineEndLsn,
} from "../../../pg/backup/archive/mod.ts";
import { chance, pickRandom, randomBetween, Violation } from "../raft/mod.ts";
import { checkBytes } from "./checks.ts";
import { MAX_ARCHIVE_FAULT_MS, scheduleArchiveFaults } from "./faults.ts";
import { keepWriting, startArchiveProcess } from "./member.ts";
import { type ArchiveSim, committedArchive, newestBranch, noteArchiveEvent, stopCluster } from "./model.ts";
import { faultlessStore } from "./ports.ts";

/** Runs the world, and calls a check every few seconds. */
type RunFor = (lengthMs: number, check: () => Promise<void>) => Promise<void>;

/** A snapshot of all disks. When it is booted, crash recovery ends in a new timeline. */
function takeSnapshot(original: ArchiveSim): ArchiveSim {
  const { epoch: parent, history, flushedLsn: beginLsn } = newestBranch(original);
  const epoch = parent + 1;
  return {
    ...original,
    openEpoch: epoch,
    ownFromLsn: beginLsn,
    branches: [{ epoch, history: [...history, { timeline: epoch, beginLsn }], flushedLsn: beginLsn + 1 }],
    commits: original.commits.filter((one) => one.lsn <= timelineEndLsn(history, one.epoch)),
    files: new Map(),
    processes: [],
    changedKeys: [],
    // Its jobs get other IDs.
    index: original.index + 1_000_000,
  };
}

function hasLeft(sim: ArchiveSim): boolean {
  return committedArchive(sim).closedBy !== null;
}

/** The archive restores the owner's own WAL, as far as the owner counts it as archived. */
async function checkOwner(owner: ArchiveSim): Promise<void> {
  const { position } = committedArchive(owner);
  const content = await readArchiveContent(faultlessStore(owner)).catch(nullIfDamaged);
  const own = content && contentOnTimeline(content, position.timeline);
  if (!own) return;
  if (content.wal.history.at(-1)?.timeline !== position.timeline && position.timeline === owner.openEpoch) {
    throw new Violation("A restore follows the history of a cluster that has left the archive");
  }
  if ((own.wal.stretches.at(-1)?.endLsn ?? 0) < position.lsn) throw new Violation("The owner's WAL is missing");
  const plan = await planRestore(own, { kind: "latest" });
  if (plan) await checkBytes(owner, plan.wal, plan.backup.startLsn, plan.stretch.endLsn);
}

/** Adds the second cluster to a healthy one, and checks that exactly one of them keeps the archive. */
export async function simulateSecondWriter(original: ArchiveSim, runFor: RunFor): Promise<void> {
  const { world } = original;
  const noCheck = (): Promise<void> => Promise.resolve();
  // A copy that wins does not know what the original has deleted since the snapshot.
  original.hasLostObjects = original.hasRival = true;
  const copy = takeSnapshot(original);
  const { number } = committedArchive(copy).claim;
  const maxAgeMs = (pickRandom(world, [0.1, 1, 1, 8]) ?? 0) * CLAIM_INTERVAL_MS;
  await runFor(randomBetween(world, 0, maxAgeMs), noCheck);
  if (!original.objects.has(claimKey(number))) noteArchiveEvent(original, "snapshot_of_expired_claim");

  const fate = pickRandom(world, ["runs", "has_faults", "restarts", "stops", "loses_repository"] as const);
  const isOutdated = original.written.has(claimKey(number + 1));
  noteArchiveEvent(original, `original_${fate}`);
  if (fate === "stops" || fate === "restarts") stopCluster(original);
  if (fate === "restarts") {
    original.hasEnded = false;
    startArchiveProcess(original, newestBranch(original));
  }
  if (fate === "has_faults") scheduleArchiveFaults(original, CLAIM_INTERVAL_MS);
  if (fate === "loses_repository") original.outageUntilMs = world.nowMs + 2 * CLAIM_INTERVAL_MS;
  copy.faultRate = chance(world, 0.3) ? 0.1 : 0;
  startArchiveProcess(copy, newestBranch(copy));
  keepWriting(copy);
  await runFor(2 * CLAIM_INTERVAL_MS, noCheck);
  for (const one of [original, copy]) one.faultRate = one.outageUntilMs = one.missingUntilMs = 0;
  await runFor(2 * MAX_ARCHIVE_FAULT_MS, noCheck);

  noteArchiveEvent(original, hasLeft(copy) ? "copy_left" : "copy_won");
  if (isOutdated && (!hasLeft(copy) || copy.changedKeys.length > 0)) {
    throw new Violation(`An outdated copy has kept the archive, or changed it: ${copy.changedKeys[0]}`);
  }
  if (hasLeft(original) && hasLeft(copy)) throw new Violation("Both clusters have left the archive");
  if (!original.hasEnded && !hasLeft(copy)) throw new Violation("Two running clusters own one archive");
  await checkOwner(hasLeft(copy) ? original : copy);
}
