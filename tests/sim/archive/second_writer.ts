/**
 * A second cluster in one archive (R50): from `pgraft recover` on a copy, or from a copied machine. The first goes on,
 * loses the target for a while, or ends.
 *
 * @module
 */
import {
  BranchConflict,
  branchIdOf,
  headOfHistory,
  nullIfDamaged,
  openArchivedWal,
  planRestore,
  QUIET_PERIOD_MS,
  readArchiveContent,
  type RestorePlan,
  sharedWalEnd,
  surveyBranch,
  timelineEndLsn,
  type WalHistory,
  whyShort,
} from "../../../pg/archive/mod.ts";
import { chance, pickRandom, randomBetween, Violation } from "../raft/mod.ts";
import { checkBytes } from "./checks.ts";
import { MAX_ARCHIVE_FAULT_MS, scheduleArchiveFaults } from "./faults.ts";
import { keepWriting, startArchiveProcess } from "./member.ts";
import { type ArchiveSim, committedArchive, newestBranch, noteArchiveEvent, SIM_SEGMENT_BYTES } from "./model.ts";
import { commitArchiveCommand, faultlessStore } from "./ports.ts";

/** Runs the world, and calls a check every few seconds. */
type RunFor = (lengthMs: number, check: () => Promise<void>) => Promise<void>;

/** A cluster with the state that another had, which goes on in a new timeline of a history. */
function copyOf(first: ArchiveSim, state: ArchiveSim["state"], history: WalHistory): ArchiveSim {
  const { timeline: epoch, beginLsn } = headOfHistory(history);
  return {
    ...first,
    state,
    openEpoch: epoch,
    ownFromLsn: beginLsn,
    branches: [{ epoch, history, flushedLsn: beginLsn + 1 }],
    commits: first.commits.filter((one) =>
      one.lsn <= timelineEndLsn(history.slice(0, -1), one.epoch) && one.lsn <= beginLsn
    ),
    files: new Map(),
    processes: [],
    outageUntilMs: 0,
    // Its jobs get other IDs.
    index: first.index + 1_000_000,
  };
}

/** The survivor has all the WAL of the archive, as R43 requires without `--skip-archive`. */
async function recover(first: ArchiveSim, state: ArchiveSim["state"]): Promise<ArchiveSim | null> {
  const store = faultlessStore(first);
  const archive = committedArchive({ ...first, state });
  const { history, branch, highestTimeline } = await surveyBranch(store, archive.id, archive.branch);
  const { stretches } = await openArchivedWal(store, history, SIM_SEGMENT_BYTES);
  const beginLsn = stretches.at(-1)?.endLsn ?? 0;
  if (beginLsn < Math.max(headOfHistory(history).beginLsn, archive.position.lsn)) return null;
  const timeline = Math.max(highestTimeline, newestBranch(first).epoch) + 1;
  const second = copyOf(first, state, [...history, { timeline, beginLsn }]);
  const found = { identity: archive, history, stretches, branch, listed: [], backups: [] };
  commitArchiveCommand(second, { type: "recover", found, branch: "b", atMs: archive.position.atMs });
  return second;
}

function planLatest(sim: ArchiveSim, branch: string | null): Promise<{ plan: RestorePlan; isWhole: boolean } | null> {
  return readArchiveContent(faultlessStore(sim), branch).catch(nullIfDamaged).then(async (content) => {
    const plan = content && await planRestore(content, { kind: "latest" });
    return plan && { plan, isWhole: whyShort(content, plan) === null };
  });
}

/** A restore of the latest state is refused, or has the right bytes, and all that any cluster counts as archived. */
async function checkNoneIsLeftOut(clusters: readonly ArchiveSim[]): Promise<void> {
  const [any] = clusters;
  const found = any && await planLatest(any, null).catch((error) => {
    if (!(error instanceof BranchConflict)) throw error;
    noteArchiveEvent(any, "refused_restore");
  });
  if (!found?.isWhole) return;
  const { wal, stretch, backup } = found.plan;
  const followed = clusters.find((one) => committedArchive(one).branch.id === branchIdOf("a", wal.history)) ?? any;
  for (const one of clusters) {
    const { position, history, branch } = committedArchive(one);
    const sharedLsn = one === followed ? Infinity : Math.min(sharedWalEnd(history, wal.history), stretch.endLsn);
    const lost = one.commits.find(({ lsn }) => lsn > sharedLsn && lsn <= position.lsn && position.timeline > 0);
    if (lost) throw new Violation(`A restore silently lacks the commit at ${lost.lsn} of the branch ${branch.id}`);
  }
  if (followed) await checkBytes(followed, wal, backup.startLsn, stretch.endLsn);
}

function end(sim: ArchiveSim): void {
  sim.hasEnded = true;
  for (const process of sim.processes) process.status = "dead";
}

/** Adds the second cluster to a healthy one, and checks what restores give and what the two notice. */
export async function simulateSecondWriter(first: ArchiveSim, runFor: RunFor): Promise<void> {
  const { world } = first;
  const { state } = first;
  const { epoch, history, flushedLsn } = newestBranch(first);
  // From now on each cluster may miss what the other has removed.
  first.hasLostObjects = first.hasRival = true;
  await runFor(randomBetween(world, 20_000, 40_000), () => Promise.resolve());
  const fate = pickRandom(world, ["goes_on", "ends_before", "ends_soon", "loses_target"] as const);
  if (fate === "ends_before") end(first);
  const isRecovered = chance(world, 0.7);
  const second = isRecovered
    ? await recover(first, state)
    : copyOf(first, state, [...history, { timeline: epoch + 1, beginLsn: flushedLsn }]);
  if (second === null) return;
  noteArchiveEvent(first, `${isRecovered ? "recovered" : "copied"}_${fate}`);
  second.hasEnded = false;
  startArchiveProcess(second, newestBranch(second));
  keepWriting(second);
  let counted = [first, second];
  const check = (): Promise<void> => checkNoneIsLeftOut(counted);
  if (fate === "loses_target") {
    first.outageUntilMs = world.nowMs + randomBetween(world, QUIET_PERIOD_MS, 2 * QUIET_PERIOD_MS);
  }
  if (fate === "goes_on" && chance(world, 0.5)) scheduleArchiveFaults(first, QUIET_PERIOD_MS);
  await runFor(randomBetween(world, 0, 20_000), check);
  if (fate === "ends_soon") end(first);
  await runFor(2 * QUIET_PERIOD_MS, check);
  first.faultRate = first.outageUntilMs = first.missingUntilMs = 0;
  await runFor(2 * MAX_ARCHIVE_FAULT_MS, check);

  const [firsts, seconds] = [committedArchive(first).branch, committedArchive(second).branch];
  if (!first.hasEnded && (firsts.rivals.length === 0 || seconds.rivals.length === 0)) {
    throw new Violation("Two clusters run, and one has not noticed the other");
  }
  if (isRecovered && fate === "ends_before" && seconds.waiting !== null) {
    throw new Violation("The archive is still, but the recovered cluster does not go on in it");
  }
  const [kept, stopped] = first.hasEnded ? [second, first] : [first, second];
  if (kept.hasEnded) return;
  end(stopped);
  await runFor(MAX_ARCHIVE_FAULT_MS, check);
  commitArchiveCommand(kept, { type: "choose", branch: committedArchive(kept).branch.id });
  counted = [kept];
  await runFor(MAX_ARCHIVE_FAULT_MS, check);
  if (kept.hasEnded) return;
  const found = await planLatest(kept, null);
  if (
    committedArchive(kept).branch.rivals.length > 0 ||
    found && branchIdOf("a", found.plan.wal.history) !== committedArchive(kept).branch.id
  ) {
    throw new Violation("The chosen branch does not count");
  }
}
