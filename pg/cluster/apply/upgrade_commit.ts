/**
 * Switches the cluster between the old and the new database of a major upgrade (R44).
 *
 * pg_upgrade creates a database with a new system identifier and a new WAL history, so the commit replaces the grants
 * and sync rules. If a standby can be spared, it stays on the old version (`kept`), and the old grants are saved
 * (`former`). A rollback restores both. Releasing that standby upgrades it too, and makes the upgrade final.
 *
 * A member whose `incarnation` is null has no registered data directory.
 *
 * @module
 */
import type { Grant } from "../epoch.ts";
import { hasDataDir, isSameDataDir } from "../identifiers.ts";
import { requiredStandbyCount } from "../rules.ts";
import {
  beginRecord,
  type ClusterState,
  dataDirIdOf,
  newestEpoch,
  patchMember,
  primaryId,
  type Transition,
} from "../state.ts";
import { linkedStandbys, standbysNeeded } from "../upgrade.ts";
import type { Upgrade } from "../upgrade_state.ts";
import { enterStage, recordEvent, withNextAttempt } from "./upgrade_progress.ts";

/** pg_upgrade begins a new history. */
const FIRST_TIMELINE = 1;

/**
 * Commits the upgrade. The new database gets a history of its own, whose first epoch ends where pg_upgrade has left it.
 * All linked data directories are equal, and no client has written to them, so no sync rule is in effect. The primary
 * then restarts as usual (R42).
 */
export function commitUpgrade(state: ClusterState, upgrade: Upgrade, atMs: number): Transition {
  const { systemId, primary, linked, to } = upgrade;
  const standbys = linkedStandbys(state, upgrade);
  if (systemId === null || state.systemId === null) return "The primary does not have the upgraded data directory";
  if (standbys.length < standbysNeeded(state, upgrade)) return "Too few standbys have the upgraded data directory";

  // A standby that the new primary's quorum does not need stays on the old version, for a rollback.
  const spareStandbys = standbys.slice(requiredStandbyCount(state));
  const kept = spareStandbys.at(-1) ?? null;

  // Data directories on the old version are unregistered. All but the kept one are then replaced by a clone.
  const members = new Map(state.members);
  for (const [id, member] of state.members) {
    const dataDir = dataDirIdOf(state, id);
    const isUpgraded = dataDir !== null && hasDataDir(linked, dataDir) && !isSameDataDir(dataDir, kept);
    if (!isUpgraded) members.set(id, { ...member, incarnation: null });
  }

  const firstGrant: Grant = {
    epoch: newestEpoch(state),
    winner: primary,
    timeline: FIRST_TIMELINE,
    parent: 0,
    startLsn: 0,
    promoted: true,
    proof: "none",
  };
  const next = {
    ...state,
    systemId,
    formerSystemId: state.systemId,
    programs: to,
    members,
    grants: [firstGrant],
    rules: [],
    flushed: null,
  };
  const restarting = withNextAttempt(next, { kind: "restart", target: primary.id }, {});
  const former = kept ? { systemId: state.systemId, grants: state.grants } : null;
  return recordEvent(restarting, upgrade, { kind: "committed", kept }, atMs, { stage: "committed", kept, former });
}

/**
 * Registers the kept standby again, which makes it switch to the new version. A rollback is impossible afterwards. The
 * caller must have checked that `upgrade.kept` is set.
 */
export function releaseRollbackStandby(state: ClusterState, upgrade: Upgrade, atMs: number): ClusterState {
  const { id, incarnation } = upgrade.kept ?? upgrade.primary;
  const member = state.members.get(id);
  // A member that was removed, or has registered another data directory meanwhile, is left as it is.
  const next = member?.incarnation === null ? patchMember(state, id, { ...member, incarnation }) : state;
  return recordEvent(next, upgrade, { kind: "released", member: id }, atMs, {
    kept: null,
    former: null,
  });
}

/** Ends an open upgrade. One that has not opened stays active, because the routers and the analysis still need it. */
export function finishUpgrade(state: ClusterState, atMs: number): ClusterState {
  const { upgrade } = state;
  return upgrade?.stage === "open" ? enterStage(state, upgrade, "finished", atMs) : state;
}

/**
 * Restarts the kept standby as the primary of the old database. The history calls this `forced`, because it discards
 * the new version's commits. The restart itself keeps the usual checks: a data directory that was left out of the
 * upgrade may lack commits, so `flushed` bars any that is below the end of the old version's WAL (R38).
 */
export function rollBackUpgrade(state: ClusterState, upgrade: Upgrade, atMs: number): Transition {
  const { kept, former, formerMajor, to, end } = upgrade;
  const hasRollbackPoint = kept && former && end;
  if (!hasRollbackPoint || !state.members.has(kept.id) || state.systemId === null) {
    return "No node has the old version anymore: restore a backup from before the upgrade";
  }

  // All other data directories are unregistered, so that only the rollback standby can become primary.
  const members = new Map(state.members);
  for (const [id, member] of state.members) {
    const incarnation = id === kept.id ? kept.incarnation : null;
    members.set(id, { ...member, incarnation });
  }

  const epoch = newestEpoch(state) + 1;
  const next: ClusterState = {
    ...state,
    ...former,
    formerSystemId: state.systemId,
    programs: { major: formerMajor, binDir: null },
    members,
    rules: [],
    flushed: { epoch: upgrade.epoch, lsn: end.checkpointLsn, atMs },
    phase: { kind: "sealing", epoch, attempt: { kind: "restart", target: kept.id }, catchUp: null },
  };
  const from = primaryId(state);
  const begun = beginRecord(next, {
    epoch,
    kind: "forced",
    reason: "forced",
    detail: { kind: "rollback", oldMajor: formerMajor, newMajor: to.major },
    from,
    lostAtMs: atMs,
    detectedAtMs: atMs,
  });
  return enterStage(begun, { ...upgrade, kept: null, former: null }, "rolled_back", atMs);
}
