/**
 * Applies a grant (R17). A wrong grant would lose acknowledged commits, so the evidence on which the leader has made
 * its choice is checked again here.
 *
 * The evidence is a list of seals, which must cover the sync rules (R2).
 *
 * @module
 */
import type { GrantCommand } from "../commands.ts";
import type { Draft } from "../draft.ts";
import { type Grant, type GrantProof, MAX_GRANTS, type ProposedRule } from "../epoch.ts";
import { isSameDataDir } from "../identifiers.ts";
import { isBelowFlushed, mayContinueTimeline } from "../lineage.ts";
import { newestRule, uncoveredRules } from "../rules.ts";
import { amendRecord, type ClusterState, grantOf, patchMember, recordOf, type Transition } from "../state.ts";

/** Gives an epoch to its winner. That ends the phase `sealing`, so a second grant is refused (R10). */
export function grantEpoch(state: ClusterState, command: GrantCommand): Transition {
  const { phase } = state;
  const { epoch, winner, timeline, parent, startLsn } = command;
  if (phase.kind !== "sealing" || phase.epoch !== epoch) return "The selection of a new primary has already ended";
  if (phase.attempt.kind === "upgrade") return "No node can be promoted while sessions are paused for an upgrade";
  const registered = withWinner(state, command);
  if (typeof registered === "string") return registered;

  const refusal = refuseReusedTimeline(state, command) ?? refuseUncovered(state, command);
  if (refusal !== null) return refusal;

  const grant: Draft<Grant> = {
    epoch,
    winner,
    timeline,
    parent,
    startLsn,
    promoted: false,
    proof: proofOf(state, command),
  };

  // Only epochs that have opened to clients still have rules here (R1). If the winner has no WAL of the last one,
  // record that: nodes that do have some may hold acknowledged commits, and must not be rewound (R38).
  const lastOpened = newestRule(state)?.epoch;
  const skipsOpenedEpoch = lastOpened !== undefined && parent < lastOpened;
  if (command.coverage === "covered" && skipsOpenedEpoch) grant.lostEpoch = lastOpened;

  let next = startEpoch(registered, grant, command);
  // A forced grant abandons the older rules, which could never be covered (R31).
  if (command.coverage === "forced") next = { ...next, rules: next.rules.slice(-1) };
  return recordGrant(next, command);
}

/** Adds a grant and its first sync rule. The older rules stay in effect until the epoch opens (R1). */
export function startEpoch(
  state: ClusterState,
  grant: Grant,
  { standbys, required }: ProposedRule,
): ClusterState {
  const number = state.lastRule + 1;
  const { epoch, winner } = grant;
  // `flushed` is a lower bound for future winners. There is none while commits wait for no standby, and the winner of a
  // forced grant may itself be below it (R38).
  const clearsFlushed = required === 0 || grant.proof === "none";
  return {
    ...state,
    phase: { kind: "granted", epoch },
    grants: [...state.grants, grant].slice(-MAX_GRANTS),
    rules: [...state.rules, { number, epoch, primary: winner, standbys, required }],
    lastRule: number,
    flushed: clearsFlushed ? null : state.flushed,
  };
}

/** Adds the winner, and why it won, to the epoch's history record. */
function recordGrant(state: ClusterState, command: GrantCommand): ClusterState {
  const { epoch, winner, timeline, startLsn, atMs } = command;
  const record = recordOf(state, epoch);
  if (!record) return state;

  // Only now is it known whether the primary has moved: a failover may choose the same node, and a restart another.
  let { kind } = record;
  if (kind === "failover" || kind === "restart") kind = record.from === winner.id ? "restart" : "failover";
  return amendRecord(state, epoch, {
    to: winner.id,
    timeline,
    startLsn,
    sealed: command.sealed,
    why: command.why,
    gaveUp: command.gaveUp,
    possibleLoss: command.possibleLoss,
    damage: command.damage,
    grantedAtMs: atMs,
    kind,
  });
}

/** Which seals show that the winner has every acknowledged commit. */
function proofOf(state: ClusterState, { coverage, parent, sealed }: GrantCommand): GrantProof {
  if (coverage !== "covered") return "none";
  const primary = grantOf(state, parent)?.winner ?? null;
  const isSealed = sealed.some((seal) => isSameDataDir(seal, primary) && seal.position?.epoch === parent);
  return isSealed ? "primary" : "standbys";
}

/**
 * Checks that the winner's data directory is its registered one. A forced grant registers the data directory instead
 * (R3, R31).
 */
function withWinner(state: ClusterState, { winner, coverage }: GrantCommand): Transition {
  const { id, incarnation } = winner;
  const member = state.members.get(id);
  if (!member) return "The selected node is no longer a cluster member";
  if (member.incarnation === incarnation) return state;
  return coverage === "forced"
    ? patchMember(state, id, { ...member, incarnation })
    : "The data directory of the selected node has been replaced";
}

/**
 * Returns a refusal unless the timeline is safe to use. PostgreSQL would mistake two histories with one timeline ID for
 * the same history (T27).
 */
function refuseReusedTimeline(state: ClusterState, { timeline, winner, parent }: GrantCommand): string | null {
  const highest = Math.max(1, ...state.grants.map((grant) => grant.timeline));
  if (timeline > highest) return null;
  // A primary that restarts after a clean shutdown only extends its own history (R42).
  if (timeline === highest && mayContinueTimeline(state, winner, parent)) return null;
  return `Timeline ${timeline} has already been assigned`;
}

/** Checks coverage a second time, so that a bug in the policy cannot commit a grant that loses data. */
function refuseUncovered(state: ClusterState, { coverage, sealed, parent, startLsn }: GrantCommand): string | null {
  const { phase } = state;
  switch (coverage) {
    case "covered": {
      const [first] = uncoveredRules(state, sealed);
      if (first) return `Too few nodes are available from synchronous replication configuration ${first.number}`;
      return isBelowFlushed(state, { epoch: parent, lsn: startLsn })
        ? "The selected node is missing WAL that standbys had flushed"
        : null;
    }
    case "forced":
      return phase.kind === "sealing" && phase.attempt.kind === "forced" ? null : "No operator has allowed data loss";
  }
}
