import type { DataDirId, SyncRule } from "../../../pg/cluster/mod.ts";
import { randomBetween, traceLine, Violation } from "../raft/mod.ts";
import { isCopyOf } from "./checks.ts";
import { grantedSimPrimary, killNode } from "./faults.ts";
import { committedState, countSimEvent, hasWholeCopy, type PgSim, type SimPgNode } from "./node.ts";

/** The maximum delay between the end of the faults and the loss of the primary. */
const LATEST_LOSS_MS = 4000;
/** The time within which writes must resume. */
const WRITES_RESUME_MS = 30_000;

/**
 * Kills the primary permanently while the healed cluster is still recovering, and checks that writes resume. This
 * catches states from which only the primary's return would recover the cluster.
 *
 * @param sim The cluster, after its faults.
 * @param runUntil Advances time until a condition holds.
 * @throws {Violation} When writes do not resume although the other copies are intact.
 */
export async function losePrimary(
  sim: PgSim,
  runUntil: (ms: number, holds: () => boolean) => Promise<boolean>,
): Promise<void> {
  const { world } = sim;
  await runUntil(randomBetween(world, 0, LATEST_LOSS_MS), () => false);
  const victim = grantedSimPrimary(sim);
  if (!victim || !mustSurviveLoss(sim, victim)) return;
  traceLine(world, () => `== ${victim.id} is lost for good`);
  sim.gone = victim.id;
  killNode(sim, victim);
  const before = sim.counts.get("acknowledged") ?? 0;
  const isOutlived = await runUntil(WRITES_RESUME_MS, () => (sim.counts.get("acknowledged") ?? 0) > before);
  if (!isOutlived) {
    throw new Violation(`Node ${victim.id} is lost, and nobody writes for ${WRITES_RESUME_MS} ms`);
  }
  countSimEvent(sim, "primaries outlived");
  sim.gone = 0;
}

/**
 * Checks whether the survivors can prove that they hold every commit. Each copy in a sync rule of an opened epoch
 * must be intact, or be under repair without ever having followed that epoch. At least one must be intact.
 */
function mustSurviveLoss(sim: PgSim, victim: SimPgNode): boolean {
  const { mode, phase, rules, systemId } = committedState(sim);
  if (mode !== "quorum" || sim.counts.has("promotions without a grant")) {
    return false;
  }
  const others = [...sim.nodes.values()].filter((node) => node !== victim && !node.isWitness);
  // A copy on a later epoch holds all earlier commits, and can prove it once its agent has recorded that epoch.
  const newest = Math.max(
    ...others.filter(isIntact).map(({ disk, saved }) => Math.min(disk.wal.records.at(-1)?.epoch ?? 0, saved.epoch)),
  );
  const isKept = (copy: DataDirId, { primary, epoch }: SyncRule): boolean =>
    copy.id === victim.id ||
    others.some((node) =>
      isCopyOf(node, copy) && (isIntact(node) || (copy !== primary && node.saved.followed < epoch))
    );
  const counts = (rule: SyncRule): boolean =>
    rule.epoch < newest || (rule.required > 0 && [rule.primary, ...rule.standbys].every((copy) => isKept(copy, rule)));
  // An epoch that has not opened has acknowledged no commit.
  const opened = rules.filter(({ epoch }) => phase.kind !== "granted" || epoch !== phase.epoch);
  // After an upgrade or its rollback, a copy of the other version's database cannot be promoted.
  const hasCandidate = others.some((node) => isIntact(node) && holdsDatabase(node, systemId));
  return hasCandidate && opened.every(counts);
}

function holdsDatabase({ disk, beside }: SimPgNode, systemId: string | null): boolean {
  return disk.systemId === systemId || beside.linked?.systemId === systemId;
}

function isIntact(node: SimPgNode): boolean {
  return hasWholeCopy(node) && node.saved.rewound === 0;
}
