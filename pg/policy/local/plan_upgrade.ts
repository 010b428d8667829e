/**
 * An agent's steps in an in-place major upgrade (R44). The old and the new data directory share their table files, so
 * only one version may ever run on them. These steps therefore take precedence over the node's role.
 *
 * During the *pause*, all servers stop, and each node builds a new directory from hard links. `local.linked` then holds
 * its system identifier. Once the leader *commits* the upgrade, each node swaps that directory into place. One standby
 * may stay on the old version for a rollback. *Programs* are the binaries of one major version.
 *
 * @module
 */
import {
  activeUpgrade,
  awaitsAnalysis,
  type ClusterState,
  hasDataDir,
  isSameDataDir,
  isUncommitted,
  primaryId,
  type Programs,
  type Upgrade,
  type UpgradeStage,
} from "../../cluster/mod.ts";
import { isRegisteredDataDir, localDataDirId } from "./local_data.ts";
import { isServerUp } from "./server_view.ts";
import { type AgentStep, awaitJob, idle, type UpgradeWork } from "./steps.ts";
import type { LocalView, UpgradeView } from "./view.ts";

/** After this many failed removals, the files stay until the next upgrade, or a restart of the agent. */
export const MAX_REMOVALS = 3;

/** The step during the upgrade's pause, or while the local data or binaries are of another version; otherwise null. */
export function planUpgrade(state: ClusterState, view: LocalView): AgentStep | null {
  const local = view.upgrade;
  const upgrade = activeUpgrade(state);
  if (!local) return null;
  if (upgrade?.stage === "paused") return planPause(upgrade, local, view);

  const { systemId, formerSystemId } = state;
  const programs = state.programs ?? programsToClone(state, view);
  const { data, server } = view;
  const isRollbackStandby = isSameDataDir(upgrade?.kept, localDataDirId(view));
  const hasUpgradedDirectory = local.linked === systemId && isRegisteredDataDir(state, view);
  const hasFormerDatabase = data.kind === "present" && data.systemId === formerSystemId;
  const hasOtherPrograms = programs !== undefined && programs.major !== local.major;
  const isAffected = isRollbackStandby || hasUpgradedDirectory || hasFormerDatabase || hasOtherPrograms;
  if (!programs || !isAffected) return null;
  // Every case below needs a stopped server.
  if (server.kind !== "stopped") {
    return {
      kind: "stop",
      mode: server.kind === "standby" ? "fast" : "immediate",
      why: `The cluster runs PostgreSQL ${programs.major}`,
    };
  }
  // This comes before the swap, because the rollback standby has built a new directory too.
  if (isRollbackStandby) return idle({ kind: "keeps_old_version", major: local.major });

  if (hasUpgradedDirectory) {
    // It belongs to the new database's first epoch. If that grant is no longer kept, epoch 0 leads to a clone (R29).
    const firstGrant = state.grants.find(({ parent }) => parent === 0);
    return { kind: "swap", epoch: firstGrant?.epoch ?? 0 };
  }
  const runsNewerVersion = local.major > (programs.major ?? 0);
  if (hasFormerDatabase && runsNewerVersion) {
    return { kind: "move_aside", why: "The upgrade was rolled back" };
  }
  return { kind: "use_programs", programs };
}

/**
 * The binaries that an empty node needs in order to clone the primary. It may have started with another installed
 * version.
 */
function programsToClone(state: ClusterState, { data, job }: LocalView): Programs | undefined {
  if (data.kind !== "empty" || job) return undefined;
  const version = state.members.get(primaryId(state))?.version;
  if (!version) return undefined;
  const major = parseInt(version, 10);
  return major > 0 ? { major, binDir: null } : undefined;
}

/** Stops the server at the primary's last WAL record, builds the new data directory, and reports it. */
function planPause(upgrade: Upgrade, local: UpgradeView, view: LocalView): AgentStep {
  const { number, primary, end, systemId, linked, leftOut } = upgrade;
  const { id, server } = view;
  const dataDir = localDataDirId(view);
  const isPrimary = isSameDataDir(primary, dataDir);
  const isReported = dataDir !== null && hasDataDir(linked, dataDir);
  // The checks run from the last step back to the first. A finished directory is reported once. The primary's report
  // defines the new system identifier, and a standby's must match it.
  const matchesPrimary = isPrimary || local.linked === systemId;
  if (dataDir && local.linked !== null && matchesPrimary && !isReported) {
    return {
      kind: "propose",
      command: { type: "upgrade", number, atMs: 0, step: "linked", copy: dataDir, systemId: local.linked },
    };
  }
  // This node has finished, is excluded from the upgrade, or is still building.
  if (isReported || leftOut.includes(id) || local.running) return awaitJob("upgrade");
  if (server.kind === "stopped") {
    if (isPrimary) return work("upgrade");
    // A standby builds its directory from the result of the primary's pg_upgrade.
    return systemId === null ? awaitJob("upgrade") : work("link");
  }

  if (server.kind === "standby") {
    // The stream ends after the primary's last record. What the standby has then replayed is verified from its files.
    const mayAdvance = server.streaming || !server.replayDone;
    const awaitsWal = end === null || (server.replayLsn <= end.checkpointLsn && mayAdvance);
    if (awaitsWal) return server.isReplayBlocked ? { kind: "unblock_replay" } : awaitJob("upgrade");
  }
  return { kind: "stop", mode: isServerUp(server) ? "fast" : "immediate", why: "The major upgrade is starting" };
}

/** Plans the background work that runs while PostgreSQL serves clients: preparation, statistics and cleanup. */
export function planUpgradeWork(state: ClusterState, view: LocalView): AgentStep | null {
  const local = view.upgrade;
  const upgrade = activeUpgrade(state);
  if (local?.running) return isStillNeeded(state, local.running) ? null : { kind: "abort_upgrade_work" };
  if (!local || view.job) return null;
  if (upgrade?.stage === "preparing") return upgrade.prepared.includes(view.id) ? null : work("prepare");
  // Remove nothing while the outcome is undecided, or while this node still has to change its version.
  if (upgrade && isUncommitted(upgrade)) return null;
  if (planUpgrade(state, view)) return null;

  // The upgrade is committed or over, so a staging directory that still exists is unused.
  const mayRemove = (local.failedRemovals ?? 0) < MAX_REMOVALS;
  if (local.isStaged) return mayRemove ? work("discard") : null;
  // The old version's files stay until the upgrade has ended.
  if (!upgrade) return local.hasFormer && mayRemove ? work("drop_former") : null;
  const isOpen = view.server.kind === "primary" && view.rendered.hba === "open";
  return isOpen && awaitsAnalysis(upgrade) ? work("analyze") : null;
}

function isStillNeeded({ upgrade }: ClusterState, { work, number }: NonNullable<UpgradeView["running"]>): boolean {
  const stage = stageOfWork(work);
  if (stage === null) return true;
  // Statistics are still needed after the operator has finished the upgrade.
  if (stage === "open" && upgrade?.stage === "finished") return true;
  return upgrade?.number === number && upgrade.stage === stage;
}

/** The stage in which work is needed; null if it always is. */
export function stageOfWork(name: UpgradeWork): UpgradeStage | null {
  switch (name) {
    case "prepare":
      return "preparing";
    case "upgrade":
    case "link":
      return "paused";
    case "analyze":
      return "open";
    case "discard":
    case "drop_former":
      return null;
  }
}

function work(name: UpgradeWork): AgentStep {
  return { kind: "upgrade_work", work: name };
}
