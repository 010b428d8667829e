/**
 * Applies the commands that move the cluster from one epoch to the next: bootstrap, attempt, grant, promotion and
 * opening.
 *
 * A command may come from a deposed leader or a delayed agent. So each function first checks that the state is still
 * the one that the command expects (R10), and otherwise returns the reason for refusing it.
 *
 * @module
 */
import { addConfig } from "./config.ts";
import type {
  AppointCommand,
  AttemptCommand,
  BootstrapDatabaseCommand,
  CancelSwitchoverCommand,
  CatchUpCommand,
  ForceCommand,
  GrantCommand,
  OpenedCommand,
  PrepareSwitchoverCommand,
  PromotedCommand,
} from "../commands.ts";
import type { Draft } from "../draft.ts";
import { type AttemptKind, type Grant, type GrantProof, MAX_GRANTS, type ProposedRule } from "../epoch.ts";
import type { HistoryRecord } from "../history.ts";
import { type DataDirId, isSameDataDir } from "../identifiers.ts";
import { isBelowFlushed, mayContinueTimeline } from "../lineage.ts";
import { nameOf } from "../names.ts";
import { siteOf, withActiveSite } from "../failure_domains.ts";
import { bindingRules, newestRule, requiredStandbyCount, uncoveredRules } from "../rules.ts";
import {
  amendRecord,
  beginRecord,
  type ClusterState,
  currentPrimary,
  grantOf,
  newestEpoch,
  patchMember,
  primaryId,
  recordOf,
  type Transition,
} from "../state.ts";

/** Appoints the bootstrap node, the member that creates the database. */
export function appointBootstrapNode(state: ClusterState, command: AppointCommand): Transition {
  const { phase } = state;
  const attempts = phase.kind === "bootstrapping" ? phase.attempt : 0;
  if (phase.kind !== "unformed" && phase.kind !== "bootstrapping") return "There is a database already";
  if (attempts !== command.after) return "Another bootstrap node was appointed";
  if (!state.members.has(command.bootstrapNode)) return "The bootstrap node is no member";
  const { bootstrapNode } = command;
  return { ...state, phase: { kind: "bootstrapping", bootstrapNode, attempt: attempts + 1 } };
}

/** Accepts the bootstrap node's database. Only one initdb counts, even if other members have run one too (R34). */
export function applyBootstrap(state: ClusterState, command: BootstrapDatabaseCommand): Transition {
  const { phase } = state;
  const { bootstrapNode, incarnation, atMs } = command;
  if (phase.kind !== "bootstrapping" || phase.bootstrapNode !== bootstrapNode || phase.attempt !== command.attempt) {
    return "Another bootstrap node was appointed";
  }

  const member = state.members.get(bootstrapNode);
  if (!member) return "The bootstrap node is no member";
  const winner: DataDirId = { id: bootstrapNode, incarnation };
  // All members registered before the first opening count, so no commit is ever on one disk only.
  const members = new Map([...state.members].map(([id, other]) => [id, { ...other, counted: true }]));
  members.set(bootstrapNode, { ...member, incarnation, counted: true });
  const { parameters, cluster, hba, timeline } = command;
  const next: ClusterState = {
    ...addConfig(state, {
      parameters,
      hba,
      cluster: { synchronousMode: state.mode, ...cluster },
      author: nameOf(state, bootstrapNode),
      comment: command.comment ?? "What its configuration file said at the bootstrap",
      atMs,
    }),
    members,
    systemId: command.systemId,
    bootstrappedAtMs: atMs,
  };
  const granted = startEpoch(next, {
    epoch: 1,
    winner,
    timeline,
    parent: 0,
    startLsn: 0,
    promoted: false,
    proof: "none",
  }, { standbys: [], required: requiredStandbyCount(withActiveSite(next, siteOf(member))) });
  return beginRecord(granted, {
    epoch: 1,
    kind: "bootstrap",
    reason: "bootstrap",
    detail: { kind: "no_database" },
    from: 0,
    lostAtMs: atMs,
    detectedAtMs: atMs,
  }, {
    to: bootstrapNode,
    timeline,
    grantedAtMs: atMs,
    why: { kind: command.isAdopted ? "adopted" : "created" },
  });
}

/** Adds a grant and its first sync rule. The older rules stay in effect until the epoch opens (R1). */
function startEpoch(
  state: ClusterState,
  grant: Grant,
  { standbys, required }: ProposedRule,
): ClusterState {
  const number = state.lastRule + 1;
  const { epoch, winner } = grant;
  return {
    ...state,
    phase: { kind: "granted", epoch },
    grants: [...state.grants, grant].slice(-MAX_GRANTS),
    rules: [...state.rules, { number, epoch, primary: winner, standbys, required }],
    lastRule: number,
    flushed: required === 0 || grant.proof === "none" ? null : state.flushed,
  };
}

/** Ends the current epoch: all database nodes must seal for the next one (R11). */
export function applyAttempt(state: ClusterState, command: AttemptCommand): Transition {
  const { phase } = state;
  const { epoch, expected } = command;
  if (phase.kind === "unformed" || phase.kind === "bootstrapping") return "There is no database yet";
  if (phase.kind !== expected.kind || phase.epoch !== expected.epoch) {
    return `The cluster is ${phase.kind} in epoch ${phase.epoch} by now`;
  }
  if (epoch !== newestEpoch(state) + 1) return "Another epoch is next";
  if (command.attempt.kind === "upgrade" && state.upgrade?.stage !== "holding") return "The upgrade is over";
  if (state.paused && command.attempt.kind === "automatic") return "Failover is paused";

  const from = primaryId(state);
  const next: ClusterState = {
    ...state,
    rules: bindingRules(state),
    phase: { kind: "sealing", epoch, attempt: command.attempt, catchUp: null },
  };

  const { reason, detail, cause } = command;
  const why = cause === undefined ? { reason, detail } : { reason, detail, cause };
  return beginRecord(next, {
    epoch,
    kind: recordKindOf(command),
    ...why,
    from,
    lostAtMs: command.lostAtMs,
    detectedAtMs: command.atMs,
  });
}

function recordKindOf({ attempt: { kind }, reason }: AttemptCommand): HistoryRecord["kind"] {
  if (kind === "automatic" || reason === "requested") return "failover";
  if (kind === "planned") return "switchover";
  return kind === "upgrade" ? "restart" : kind;
}

/** Makes a preferred member copy the WAL that it lacks (R16). */
export function applyCatchUp(state: ClusterState, command: CatchUpCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "sealing" || phase.epoch !== command.epoch) return "That attempt is over";
  return { ...state, phase: { ...phase, catchUp: command.catchUp } };
}

/** Allows an attempt to abandon uncovered sync rules (R31). */
export function forceAttempt(state: ClusterState, command: ForceCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "sealing" || phase.epoch !== command.epoch) return "That attempt is over";
  const { target, archive } = command;
  const attempt: AttemptKind = archive ? { kind: "forced", target, archive } : { kind: "forced", target };
  return amendRecord({ ...state, phase: { ...phase, attempt } }, command.epoch, { kind: "forced" });
}

/** Grants an epoch, once (R2, R10, R17). */
export function grantEpoch(state: ClusterState, command: GrantCommand): Transition {
  const { phase } = state;
  const { epoch, winner, timeline, parent, startLsn } = command;
  if (phase.kind !== "sealing" || phase.epoch !== epoch) return "That attempt is over";
  if (phase.attempt.kind === "upgrade") return "No epoch is granted during the pause of an upgrade";
  const registered = withWinner(state, command);
  if (typeof registered === "string") return registered;

  // PostgreSQL would mistake two histories with one timeline ID for the same history (T27).
  const highest = Math.max(1, ...state.grants.map((grant) => grant.timeline));
  const isContinued = timeline === highest && mayContinueTimeline(state, winner, parent);
  if (timeline <= highest && !isContinued) return `Timeline ${timeline} was granted before`;
  const refusal = refuseUncovered(state, command);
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

  // The winner has no WAL of an epoch that had opened. Nodes that do have some must not be rewound (R38).
  const lastOpened = newestRule(state)?.epoch ?? 0;
  if (command.coverage === "covered" && parent < lastOpened) grant.lostEpoch = lastOpened;

  let next = startEpoch(registered, grant, command);
  // A forced grant abandons the older rules, which could never be covered (R31).
  if (command.coverage === "forced") next = { ...next, rules: next.rules.slice(-1) };
  return recordGrant(next, command);
}

/** Adds the winner, and why it won, to the epoch's history record. */
function recordGrant(state: ClusterState, command: GrantCommand): ClusterState {
  const { epoch, winner, timeline, startLsn, atMs } = command;
  const record = recordOf(state, epoch);
  if (!record) return state;

  // Only the winner tells a failover from a restart.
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
function withWinner(state: ClusterState, { winner: { id, incarnation }, coverage }: GrantCommand): Transition {
  const member = state.members.get(id);
  if (!member) return "The winner is no member any more";
  if (member.incarnation === incarnation) return state;
  return coverage === "forced"
    ? patchMember(state, id, { ...member, incarnation })
    : "The winner has another data directory by now";
}

/** Checks coverage a second time, so that a bug in the policy cannot commit a grant that loses data. */
function refuseUncovered(state: ClusterState, { coverage, sealed, parent, startLsn }: GrantCommand): string | null {
  const { phase } = state;
  switch (coverage) {
    case "covered": {
      const [first] = uncoveredRules(state, sealed);
      if (first) return `Rule ${first.number} is not covered`;
      return isBelowFlushed(state, { epoch: parent, lsn: startLsn })
        ? "The winner lacks WAL that standbys had flushed"
        : null;
    }
    case "forced":
      return phase.kind === "sealing" && phase.attempt.kind === "forced" ? null : "No operator has allowed data loss";
  }
}

/** Records that the winner has promoted, and the LSN at which its timeline forks. */
export function recordPromotion(state: ClusterState, command: PromotedCommand): Transition {
  const { epoch, winner, switchLsn, atMs } = command;
  if (state.phase.kind !== "granted" || state.phase.epoch !== epoch) return "That epoch is over, or open already";
  if (!isSameDataDir(currentPrimary(state), winner)) return "That epoch was granted to another";

  const grants = state.grants.map((grant) =>
    grant.epoch === epoch ? { ...grant, startLsn: switchLsn, promoted: true } : grant
  );
  return amendRecord({ ...state, grants }, epoch, { promotedAtMs: atMs, startLsn: switchLsn });
}

/** Opens an epoch and retires all sync rules older than the one that the barrier passed under (R20). */
export function openEpoch(state: ClusterState, command: OpenedCommand): Transition {
  const { epoch, winner } = command;
  const granted = grantOf(state, epoch);
  if (state.phase.kind !== "granted" || state.phase.epoch !== epoch) return "That epoch is over, or open already";
  if (!granted?.promoted || !isSameDataDir(granted.winner, winner)) {
    return "That epoch was granted to another, or has not promoted";
  }

  const rules = state.rules.filter(({ number }) => number >= command.rule);
  const [rule] = rules;
  if (!rule || rule.number !== command.rule || rule.epoch !== epoch) return `Rule ${command.rule} is not in force`;
  // The barrier's commit lies beyond the fork, so a disk that drops the whole epoch is noticed from now on (R38).
  const flushed = rules.every(({ required }) => required > 0) ? { epoch, lsn: granted.startLsn + 1, atMs: 0 } : null;
  return amendRecord({ ...state, rules, flushed, phase: { kind: "open", epoch, switchover: null } }, epoch, {
    barrierAtMs: command.barrierAtMs,
    openedAtMs: command.atMs,
    gapMs: command.gapMs,
  });
}

/** Prepares a switchover (R32). */
export function prepareSwitchover(state: ClusterState, command: PrepareSwitchoverCommand): Transition {
  const { phase } = state;
  const { epoch, target } = command;
  if (phase.kind !== "open" || phase.epoch !== epoch) return "The primary has changed meanwhile";
  if (phase.switchover) return "A switchover is under way already";
  const number = state.lastSwitchover + 1;
  return { ...state, lastSwitchover: number, phase: { ...phase, switchover: { number, target } } };
}

/** Cancels a switchover whose attempt has not begun. */
export function cancelSwitchover(state: ClusterState, command: CancelSwitchoverCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "open" || phase.switchover?.number !== command.number) return "That switchover is over";
  return { ...state, phase: { ...phase, switchover: null } };
}
