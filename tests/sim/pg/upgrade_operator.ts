import { activeUpgrade, type Upgrade, type UpgradeRequest } from "../../../pg/cluster/mod.ts";
import { chance, pickRandom, randomBetween, schedule } from "../raft/mod.ts";
import { injectFault, isFullyReplicated, proposeAsOperator, setCrashPoint } from "./faults.ts";
import { committedState, FIRST_MAJOR, type PgSim } from "./node.ts";

/** An operator who upgrades (R44). */

const MAX_PAUSE_MS = 20_000;
/** The steps of an upgrade during which an agent can be crashed. */
const STEP_KINDS = ["upgrade_work", "swap", "use_programs", "move_aside", "stop", "propose", "start_primary"];

/** The major version that the cluster has to run. */
export function committedMajor(sim: PgSim): number {
  return committedState(sim).programs?.major ?? FIRST_MAJOR;
}

/** Asks for an upgrade to the next major version. */
export function beginSimUpgrade(sim: PgSim, patch: Partial<UpgradeRequest> = {}): void {
  const to = { major: committedMajor(sim) + 1, binDir: null };
  proposeAsOperator(sim, {
    type: "upgrade",
    step: "begin",
    number: (committedState(sim).upgrade?.number ?? 0) + 1,
    request: { to, isDryRun: false, keepsOld: false, maxPauseMs: MAX_PAUSE_MS, author: "", ...patch },
    atMs: Math.round(sim.world.nowMs),
  });
}

/** Finishes, rolls back or cancels the upgrade, if one is under way. */
export function endSimUpgrade(sim: PgSim, step: "finish" | "rollback" | "fail"): void {
  const upgrade = activeUpgrade(committedState(sim));
  if (!upgrade) return;
  const head = { type: "upgrade", number: upgrade.number, atMs: Math.round(sim.world.nowMs) } as const;
  proposeAsOperator(sim, step === "fail" ? { ...head, step, why: { kind: "cancelled" } } : { ...head, step });
}

/** Upgrades again and again until `running` is cleared. Most faults closely follow a step of an upgrade. */
export function startUpgrades(sim: PgSim, seen: Upgrade | null = null): void {
  const { world } = sim;
  schedule(world, randomBetween(world, 1, 60), () => {
    if (!sim.running) return;
    const { upgrade = null } = committedState(sim);
    const isNews = upgrade?.steps !== seen?.steps;
    if (chance(world, isNews ? 0.2 : 0.004)) injectFault(sim);
    if (isNews && chance(world, 0.04)) {
      setCrashPoint(sim, pickRandom(world, STEP_KINDS) ?? "swap", Math.floor(randomBetween(world, 0, 4)));
    }
    operate(sim, isNews);
    startUpgrades(sim, upgrade);
  });
}

function operate(sim: PgSim, isNews: boolean): void {
  const { world } = sim;
  if (activeUpgrade(committedState(sim))) {
    const step = pickRandom(world, ["finish", "rollback", "fail"] as const) ?? "finish";
    if (chance(world, isNews ? 0.12 : 0.02)) endSimUpgrade(sim, step);
  } else if (isFullyReplicated(sim) && chance(world, 0.1)) {
    beginSimUpgrade(sim, { keepsOld: chance(world, 0.4), isDryRun: chance(world, 0.05) });
  }
}

/** Whether no upgrade is under way, and every member has the cluster's version and nothing of another. */
export function isOnOneVersion(sim: PgSim): boolean {
  const major = committedMajor(sim);
  return !activeUpgrade(committedState(sim)) &&
    sim.nodes.values().every(({ isWitness, disk, programs, beside }) =>
      isWitness || disk.major === major && programs === major && !beside.isStaged && !beside.hasFormer
    );
}
