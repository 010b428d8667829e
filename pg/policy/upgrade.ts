/**
 * The leader's decisions in an in-place major upgrade (R44): when to abort it, when to commit it, and when to give up
 * the standby that is kept for a rollback. The agents' part is in `local/plan_upgrade.ts`.
 *
 * An upgrade passes through these stages:
 *
 *     preparing -> holding -> paused -> committed -> open
 *
 * In `paused`, the servers are stopped and each node builds a data directory for the new version from hard links. Until
 * the commit, the upgrade can be aborted and the old version restarted.
 *
 * @module
 */
import {
  activeUpgrade,
  type ClusterState,
  countedMembers,
  countsForQuorum,
  currentPrimary,
  linkedStandbys,
  type MemberId,
  requiredStandbyCount,
  standbysNeeded,
  type Upgrade,
  type UpgradeCommand,
  type UpgradeFailure,
} from "../cluster/mod.ts";
import { isAgentUnreachable, type Observations, type PolicyInput } from "./decision.ts";

/** How long the commit waits for the other standbys once it has enough. They are cloned if they miss it. */
const LINK_WAIT_MS = 15_000;
/** How long the new primary may take to open before the kept standby is upgraded too. */
const OPENING_TIMEOUT_MS = 15_000;

/** The leader's next command for an upgrade, if any. */
export function decideUpgrade(state: ClusterState, input: PolicyInput): UpgradeCommand | null {
  const upgrade = activeUpgrade(state);
  if (!upgrade) return null;
  const { number, stage, keepsOld } = upgrade;
  const head = { type: "upgrade", number, atMs: input.wallMs } as const;
  const isLost = (id: MemberId): boolean => isAgentUnreachable(id, input, input.settings.agentGraceMs);
  if (stage === "preparing" || stage === "holding") {
    // The old version is still running, so aborting is cheap. The loss of any member is reason enough.
    const lost = state.members.keys().find(isLost);
    return lost === undefined ? null : { ...head, step: "fail", why: { kind: "member_lost", member: lost } };
  }
  if (stage === "paused") {
    const outcome = decidePause(state, upgrade, isLost, input);
    return outcome === null ? null : { ...head, ...outcome };
  }

  // After the commit, the only open question is when the rollback standby is upgraded too.
  // With `keepsOld`, the operator decides that.
  const rollbackStandby = upgrade.kept;
  if (!rollbackStandby || keepsOld) return null;
  // The commit unregistered all other data directories, so only upgraded nodes have an incarnation.
  const upgraded = countedMembers(state).filter((node) => node.incarnation !== null);
  const canOpen = upgraded.filter(({ id }) => !isLost(id)).length > requiredStandbyCount(state);
  // Release it once the upgrade has succeeded, or if the new primary may need it as a synchronous standby.
  const mustRelease = stage === "open" || !canOpen || input.phaseMs >= OPENING_TIMEOUT_MS;
  return mustRelease ? { ...head, step: "release" } : null;
}

/**
 * Commits once enough standbys have the new directory, and aborts once that is impossible or overdue. Null means wait.
 */
function decidePause(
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
  const mayStillLink = (id: MemberId): boolean => {
    const isLinked = linked.some((node) => node.id === id);
    return !isLinked && !leftOut.includes(id) && !isLost(id);
  };
  const awaited = [...state.members.values()].filter(({ id }) => id !== primary.id && mayStillLink(id));
  const needed = standbysNeeded(state, upgrade);
  const attainable = done.length + awaited.filter(countsForQuorum).length;
  if (attainable < needed) {
    return { step: "fail", why: { kind: "too_few_standbys" } };
  }

  const sinceMs = (atMs: number | undefined): number => atMs === undefined ? 0 : wallMs - atMs;
  const pausedAtMs = steps.find(({ stage }) => stage === "paused")?.atMs;
  // Use both clocks: `phaseMs` starts over when this process restarts, and the wall clock can be set back.
  const isOverdue = Math.max(phaseMs, sinceMs(pausedAtMs)) >= maxPauseMs;
  const waitsForOthers = awaited.length > 0 && !isOverdue && sinceMs(steps.at(-1)?.atMs) < LINK_WAIT_MS;
  const isPrimaryLinked = systemId !== null;
  // Check this before the deadline: an upgrade that is ready is committed even if it is late.
  if (isPrimaryLinked && done.length >= needed && !waitsForOthers) return { step: "commit" };
  return isOverdue ? { step: "fail", why: { kind: "pause_over", limitMs: maxPauseMs } } : null;
}

/** Whether every standby streams, so that it gets the primary's last WAL. */
export function areStandbysReady(state: ClusterState, observations: Observations): boolean {
  const primary = currentPrimary(state)?.id;
  return state.members.keys().every((id) => id === primary || observations.get(id)?.report?.following?.streaming);
}
