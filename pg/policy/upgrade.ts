/**
 * The decisions of a major upgrade in place (R44): the leader's, and each agent's.
 *
 * @module
 */
import {
  activeUpgrade,
  awaitsAnalysis,
  type ClusterState,
  countedMembers,
  countsForQuorum,
  currentPrimary,
  hasCopy,
  isSameCopy,
  isUncommitted,
  linkedStandbys,
  type MemberId,
  primaryId,
  type Programs,
  requiredStandbyCount,
  standbysNeeded,
  type Upgrade,
  type UpgradeCommand,
  type UpgradeFailure,
  type UpgradeStage,
} from "../cluster/mod.ts";
import { idle, isRegisteredCopy, localCopy, underWay } from "./local/local_data.ts";
import { isUnheard, type Observations, type PolicyInput } from "./report.ts";
import { type AgentStep, isServerUp, type LocalView, type UpgradeView, type UpgradeWork } from "./local/view.ts";

/** How long the commit waits for the other standbys once it has enough. They are cloned if they miss it. */
const LINK_WAIT_MS = 15_000;
/** How long the new primary may take to open before the kept member is needed more than the way back. */
const OPENING_TIMEOUT_MS = 15_000;
/** After so many failed removals, the files stay until the next upgrade, or a restart of the agent. */
export const MAX_REMOVALS = 3;

/** The leader's next command for an upgrade, if any. */
export function decideUpgrade(state: ClusterState, input: PolicyInput): UpgradeCommand | null {
  const upgrade = activeUpgrade(state);
  if (!upgrade) return null;
  const { number, stage, kept, keepsOld } = upgrade;
  const head = { type: "upgrade", number, atMs: input.wallMs } as const;
  const isLost = (id: MemberId): boolean => isUnheard(id, input, input.settings.agentGraceMs);
  if (stage === "preparing" || stage === "holding") {
    const lost = state.members.keys().find(isLost);
    return lost === undefined ? null : { ...head, step: "fail", why: { kind: "member_lost", member: lost } };
  }
  if (stage === "paused") {
    const outcome = judgePause(state, upgrade, isLost, input);
    return outcome === null ? null : { ...head, ...outcome };
  }
  const upgraded = countedMembers(state).filter((one) => one.incarnation !== null);
  const canOpen = upgraded.filter(({ id }) => !isLost(id)).length > requiredStandbyCount(state);
  const isNeeded = stage === "open" || !canOpen || input.phaseMs >= OPENING_TIMEOUT_MS;
  return kept && !keepsOld && isNeeded ? { ...head, step: "release" } : null;
}

function judgePause(
  state: ClusterState,
  upgrade: Upgrade,
  isLost: (id: MemberId) => boolean,
  { wallMs, phaseMs }: PolicyInput,
): { step: "commit" } | { step: "fail"; why: UpgradeFailure } | null {
  const { primary, linked, leftOut, systemId, maxPauseMs, steps } = upgrade;
  if (isLost(primary.id)) {
    return { step: "fail", why: { kind: "primary_lost", member: primary.id } };
  }
  const done = linkedStandbys(state, upgrade).filter(({ id }) => !isLost(id));
  const awaited = [...state.members.values()].filter(({ id }) =>
    id !== primary.id && !linked.some((one) => one.id === id) && !leftOut.includes(id) && !isLost(id)
  );
  const needed = standbysNeeded(state, upgrade);
  if (done.length + awaited.filter(countsForQuorum).length < needed) {
    return { step: "fail", why: { kind: "too_few_standbys" } };
  }
  const sinceMs = (at: number | undefined): number => wallMs - (at ?? wallMs);
  const isOverdue = Math.max(phaseMs, sinceMs(steps.find(({ stage }) => stage === "paused")?.atMs)) >= maxPauseMs;
  const waitsForOthers = awaited.length > 0 && !isOverdue && sinceMs(steps.at(-1)?.atMs) < LINK_WAIT_MS;
  if (systemId !== null && done.length >= needed && !waitsForOthers) return { step: "commit" };
  return isOverdue ? { step: "fail", why: { kind: "pause_over", limitMs: maxPauseMs } } : null;
}

/** Whether every standby streams, so that it gets the primary's last WAL. */
export function areStandbysReady(state: ClusterState, observations: Observations): boolean {
  const primary = currentPrimary(state)?.id;
  return state.members.keys().every((id) => id === primary || observations.get(id)?.report?.following?.streaming);
}

/** An agent's step that goes before all others: in the pause, and while its data or programs are of the other version. */
export function planUpgrade(state: ClusterState, view: LocalView): AgentStep | null {
  const own = view.upgrade;
  const upgrade = activeUpgrade(state);
  if (!own) return null;
  if (upgrade?.stage === "paused") return planPause(upgrade, own, view);
  const { programs = programsToClone(state, view), systemId, formerSystemId } = state;
  const { data, server } = view;
  const isKept = isSameCopy(upgrade?.kept, localCopy(view));
  const isLinked = own.linked === systemId && isRegisteredCopy(state, view);
  const isFormer = data.kind === "present" && data.systemId === formerSystemId;
  const hasOtherPrograms = programs !== undefined && programs.major !== own.major;
  if (!programs || !isKept && !isLinked && !isFormer && !hasOtherPrograms) return null;
  if (server.kind !== "stopped") {
    return {
      kind: "stop",
      mode: server.kind === "standby" ? "fast" : "immediate",
      why: `The cluster runs PostgreSQL ${programs.major}`,
    };
  }
  if (isKept) return idle({ kind: "keeps_old_version", major: own.major });
  // A copy that is older than every grant is cloned (R29).
  if (isLinked) return { kind: "swap", epoch: state.grants.find(({ parent }) => parent === 0)?.epoch ?? 0 };
  if (isFormer && own.major > (programs.major ?? 0)) return { kind: "move_aside", why: "The upgrade was rolled back" };
  return { kind: "use_programs", programs };
}

/** An empty member may have several versions, and have begun with another than a bootstrap node or a restore has chosen. */
function programsToClone(state: ClusterState, { data, job }: LocalView): Programs | undefined {
  const major = parseInt(state.members.get(primaryId(state))?.version ?? "", 10);
  return data.kind === "empty" && !job && major > 0 ? { major, binDir: null } : undefined;
}

function planPause(upgrade: Upgrade, own: UpgradeView, view: LocalView): AgentStep {
  const { number, primary, end, systemId, linked, leftOut } = upgrade;
  const { id, server } = view;
  const copy = localCopy(view);
  const isPrimary = isSameCopy(primary, copy);
  if (copy && own.linked !== null && !hasCopy(linked, copy) && (isPrimary || own.linked === systemId)) {
    return {
      kind: "propose",
      command: { type: "upgrade", number, atMs: 0, step: "linked", copy, systemId: own.linked },
    };
  }
  if (copy && hasCopy(linked, copy) || leftOut.includes(id) || own.running) return underWay("upgrade");
  if (server.kind === "stopped") {
    return isPrimary ? work("upgrade") : systemId === null ? underWay("upgrade") : work("link");
  }
  // The stream ends after the primary's last record. What the standby has then replayed is proven from its files.
  const awaitsWal = server.kind === "standby" &&
    (end === null || server.replayLsn <= end.checkpointLsn && (server.streaming || !server.replayDone));
  if (awaitsWal) return server.isReplayBlocked ? { kind: "unblock_replay" } : underWay("upgrade");
  const isSound = isServerUp(server);
  return { kind: "stop", mode: isSound ? "fast" : "immediate", why: "The major upgrade begins" };
}

/** Work beside the serving PostgreSQL: the preparation, the statistics, and the removal of what is no longer needed. */
export function planUpgradeChore(state: ClusterState, view: LocalView): AgentStep | null {
  const own = view.upgrade;
  const upgrade = activeUpgrade(state);
  if (own?.running) return isOfUse(state, own.running) ? null : { kind: "abort_upgrade_work" };
  if (!own || view.job) return null;
  if (upgrade?.stage === "preparing") return upgrade.prepared.includes(view.id) ? null : work("prepare");
  if (upgrade && isUncommitted(upgrade) || planUpgrade(state, view)) return null;
  const mayRemove = (own.failedRemovals ?? 0) < MAX_REMOVALS;
  if (own.isStaged) return mayRemove ? work("discard") : null;
  if (!upgrade) return own.hasFormer && mayRemove ? work("drop_former") : null;
  const isOpen = view.server.kind === "primary" && view.rendered.hba === "open";
  return isOpen && awaitsAnalysis(upgrade) ? work("analyze") : null;
}

function isOfUse({ upgrade }: ClusterState, { work, number }: NonNullable<UpgradeView["running"]>): boolean {
  const stage = stageOfWork(work);
  // Statistics are of use also after the operator has finished the upgrade.
  if (stage === null || stage === "open" && upgrade?.stage === "finished") return true;
  return upgrade?.number === number && upgrade.stage === stage;
}

/** The stage in which work is of use; null if it always is. */
export function stageOfWork(name: UpgradeWork): UpgradeStage | null {
  return ({
    prepare: "preparing",
    upgrade: "paused",
    link: "paused",
    analyze: "open",
    discard: null,
    drop_former: null,
  } as const)[name];
}

function work(name: UpgradeWork): AgentStep {
  return { kind: "upgrade_work", work: name };
}
