/**
 * Switches the cluster between the old and the new database of a major upgrade (R44).
 *
 * pg_upgrade creates a database with a new system identifier and a new WAL history, so the commit replaces the grants
 * and sync rules. If a standby can be spared, it stays on the old version (`kept`), and the old grants are saved
 * (`former`). A rollback restores both. Releasing that standby upgrades it too, and makes the upgrade final.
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
  if (systemId === null || state.systemId === null) return "The primary does not have the new directory";
  if (standbys.length < standbysNeeded(state, upgrade)) return "Too few standbys have the new directory";

  // A standby that the barrier does not need stays on the old version, for a rollback.
  const kept = standbys.length > requiredStandbyCount(state) ? standbys.at(-1) ?? null : null;
  const members = new Map([...state.members].map(([id, member]) => {
    const dataDir = dataDirIdOf(state, id);
    const isUpgraded = dataDir !== null && hasDataDir(linked, dataDir) && !isSameDataDir(dataDir, kept);
    return [id, isUpgraded ? member : { ...member, incarnation: null }];
  }));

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

/** Registers the kept data directory, which then takes its new directory. A rollback is impossible afterwards. */
export function releaseRollbackStandby(state: ClusterState, upgrade: Upgrade, atMs: number): ClusterState {
  const { id, incarnation } = upgrade.kept ?? upgrade.primary;
  const member = state.members.get(id);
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
 * Restarts the kept data directory in the old database's history. It is not forced: a data directory that was left out
 * of the upgrade may lack commits, so none may win below the old version's end (R38).
 */
export function rollBackUpgrade(state: ClusterState, upgrade: Upgrade, atMs: number): Transition {
  const { kept, former, formerMajor, to, end } = upgrade;
  if (!kept || !former || !end || !state.members.has(kept.id) || state.systemId === null) {
    return "No member has the old version any more: restore a backup from before the upgrade";
  }

  // All other data directories are unregistered, so that only the rollback standby can win.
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
