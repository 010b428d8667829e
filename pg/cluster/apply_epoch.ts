import { addConfig } from "./apply_config.ts";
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
} from "./commands.ts";
import { isBelowFlushed, mayContinueTimeline } from "./lineage.ts";
import { nameOf } from "./names.ts";
import { siteOf, withActiveSite } from "./places.ts";
import {
  bindingRules,
  currentPrimary,
  grantOf,
  isSameCopy,
  newestEpoch,
  newestRule,
  primaryId,
  requiredStandbyCount,
  uncoveredRules,
} from "./rules.ts";
import {
  amendRecord,
  beginRecord,
  type ClusterPhase,
  type ClusterState,
  type Copy,
  type Grant,
  type GrantProof,
  type HistoryRecord,
  MAX_GRANTS,
  patchMember,
  type ProposedRule,
  recordOf,
  type Transition,
} from "./state.ts";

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
  const winner: Copy = { id: bootstrapNode, incarnation };
  // All members registered before the first opening count, so no commit is ever on one disk only.
  const members = new Map([...state.members].map(([id, one]) => [id, { ...one, counted: true }]));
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

/** Ends the current epoch: all data members must seal for the next one (R11). */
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
  return beginRecord(next, {
    epoch,
    kind: recordKindOf(command),
    reason: command.reason,
    detail: command.detail,
    ...command.cause !== undefined && { cause: command.cause },
    from,
    lostAtMs: command.lostAtMs,
    detectedAtMs: command.atMs,
  });
}

function recordKindOf({ attempt: { kind }, reason }: AttemptCommand): HistoryRecord["kind"] {
  if (kind === "automatic" || reason === "requested") return "failover";
  return kind === "planned" ? "switchover" : kind === "upgrade" ? "restart" : kind;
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
  const forced: ClusterPhase = { ...phase, attempt: { kind: "forced", target, ...archive && { archive } } };
  return amendRecord({ ...state, phase: forced }, command.epoch, { kind: "forced" });
}

/** Grants an epoch, once (R2, R10, R17). */
export function grantEpoch(state: ClusterState, command: GrantCommand): Transition {
  const { phase } = state;
  const { epoch, winner, timeline, parent, startLsn, atMs } = command;
  if (phase.kind !== "sealing" || phase.epoch !== epoch) return "That attempt is over";
  if (phase.attempt.kind === "upgrade") return "No epoch is granted during the pause of an upgrade";
  const entered = withWinner(state, command);
  if (typeof entered === "string") return entered;
  const highest = Math.max(1, ...state.grants.map((one) => one.timeline));
  const isContinued = timeline === highest && mayContinueTimeline(state, winner, parent);
  if (timeline <= highest && !isContinued) return `Timeline ${timeline} was granted before`;
  const refusal = refuseUncovered(state, command);
  if (refusal !== null) return refusal;
  const lastOpened = newestRule(state)?.epoch ?? 0;
  const next = startEpoch(entered, {
    epoch,
    winner,
    timeline,
    parent,
    startLsn,
    promoted: false,
    proof: proofOf(state, command),
    ...command.coverage === "covered" && parent < lastOpened && { lostEpoch: lastOpened },
  }, command);
  const record = recordOf(state, epoch);
  const isNamedByWinner = record?.kind === "failover" || record?.kind === "restart";
  const kind = record?.from === winner.id ? "restart" : "failover";
  const forced: ClusterState = command.coverage === "forced" ? { ...next, rules: next.rules.slice(-1) } : next;
  return amendRecord(forced, epoch, {
    to: winner.id,
    timeline,
    startLsn,
    sealed: command.sealed,
    why: command.why,
    gaveUp: command.gaveUp,
    possibleLoss: command.possibleLoss,
    damage: command.damage,
    grantedAtMs: atMs,
    ...isNamedByWinner && { kind },
  });
}

function proofOf(state: ClusterState, { coverage, parent, sealed }: GrantCommand): GrantProof {
  if (coverage !== "covered") return "none";
  const primary = grantOf(state, parent)?.winner ?? null;
  const isSealed = sealed.some((one) => isSameCopy(one, primary) && one.position?.epoch === parent);
  return isSealed ? "primary" : "standbys";
}

/** Checks that the winner's copy is its registered one. A forced grant registers the copy instead (R3, R31). */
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
  if (!isSameCopy(currentPrimary(state), winner)) return "That epoch was granted to another";
  const grants = state.grants.map((one) => one.epoch === epoch ? { ...one, startLsn: switchLsn, promoted: true } : one);
  return amendRecord({ ...state, grants }, epoch, { promotedAtMs: atMs, startLsn: switchLsn });
}

/** Opens an epoch and retires all sync rules older than the one that the barrier passed under (R20). */
export function openEpoch(state: ClusterState, command: OpenedCommand): Transition {
  const { epoch, winner } = command;
  const granted = grantOf(state, epoch);
  if (state.phase.kind !== "granted" || state.phase.epoch !== epoch) return "That epoch is over, or open already";
  if (!granted?.promoted || !isSameCopy(granted.winner, winner)) {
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
