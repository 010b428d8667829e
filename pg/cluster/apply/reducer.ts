/**
 * The entry point of the state machine. Every node applies the same commands in the same order, so everything reachable
 * from here must be deterministic. That includes the order of keys, which snapshots preserve and `tests/compatibility`
 * checks.
 *
 * @module
 */
import { applyConfigure } from "./config.ts";
import {
  applyAttempt,
  applyBootstrap,
  applyCatchUp,
  appointBootstrapNode,
  cancelSwitchover,
  forceAttempt,
  grantEpoch,
  openEpoch,
  prepareSwitchover,
  recordPromotion,
} from "./epoch.ts";
import { changeMember, recordDiscardedWal, registerMember } from "./members.ts";
import type {
  ClusterCommand,
  CommandResult,
  FlushedCommand,
  ProposeRuleCommand,
  RetireRulesCommand,
} from "../commands.ts";
import { MAX_RULES } from "../epoch.ts";
import { isSameDataDir } from "../identifiers.ts";
import { comparePositions } from "../lineage.ts";
import { activeSite, withActiveSite } from "../failure_domains.ts";
import { newestRule } from "../rules.ts";
import { activeEpoch, type ClusterState, currentPrimary, type Transition } from "../state.ts";
import { applyUpgrade, followPhase } from "./upgrade.ts";

/** The state after a command, and the command's result. */
interface AppliedClusterCommand {
  readonly state: ClusterState;
  readonly result: CommandResult;
}

/**
 * Applies a committed command. Every command is a compare-and-set: if it is based on an outdated state, it changes
 * nothing (R10).
 */
export function applyCommand(state: ClusterState, command: ClusterCommand): AppliedClusterCommand {
  const change = changeOf(state, command);
  if (typeof change === "string") return { state, result: { kind: "refused", why: change } };

  // The remote nodes and the stage of an upgrade are derived from the rest, so that no command can forget them.
  const withSites = withActiveSite(change, activeSite(change));
  const next = followPhase(withSites, "atMs" in command ? command.atMs : 0);
  return { state: next, result: { kind: "done" } };
}

/**
 * Passes a command to the function that checks and applies it. The cluster begins with `register`, `appoint` and
 * `found`. Each change of primary then takes the same path: `attempt` begins a new epoch, in which the members seal;
 * `grant` names the winner; `promoted` and `opened` record its progress. `switchover` prepares a planned attempt, and
 * `catch_up` and `force` help one that can't choose a winner. Within an epoch, the sync rule changes by `propose_rule`
 * and then `retire_rules` (R18).
 */
function changeOf(state: ClusterState, command: ClusterCommand): Transition {
  switch (command.type) {
    case "register":
      return registerMember(state, command);
    case "appoint":
      return appointBootstrapNode(state, command);
    case "found":
      return applyBootstrap(state, command);
    case "upgrade":
      return applyUpgrade(state, command);
    case "attempt":
      return applyAttempt(state, command);
    case "catch_up":
      return applyCatchUp(state, command);
    case "force":
      return forceAttempt(state, command);
    case "grant":
      return grantEpoch(state, command);
    case "promoted":
      return recordPromotion(state, command);
    case "opened":
      return openEpoch(state, command);
    case "propose_rule":
      return proposeRule(state, command);
    case "retire_rules":
      return applyRetireRules(state, command);
    case "flushed":
      return recordFlushed(state, command);
    case "mode":
      return { ...state, mode: command.mode, seeded: true };
    case "pause":
      return { ...state, paused: command.paused };
    case "switchover":
      return prepareSwitchover(state, command);
    case "cancel_switchover":
      return cancelSwitchover(state, command);
    case "configure":
      return applyConfigure(state, command);
    case "gave_up":
      return recordDiscardedWal(state, command);
    default:
      return changeMember(state, command);
  }
}

/**
 * The first step of a sync rule change: the old and the new rule are both in effect (R18). If the change cannot finish
 * because its standbys are gone, a further rule replaces it, and all of them are in effect.
 */
function proposeRule(state: ClusterState, command: ProposeRuleCommand): Transition {
  const { epoch, replaces, standbys, required } = command;
  if (activeEpoch(state) !== epoch) return "That epoch is over";
  const old = newestRule(state);
  if (old?.number !== replaces) return "The rule has changed meanwhile";

  const rulesOfEpoch = state.rules.filter((rule) => rule.epoch === epoch);
  if (rulesOfEpoch.length >= MAX_RULES) return "Too many rules are in force";
  const number = state.lastRule + 1;
  const { primary } = old;
  return {
    ...state,
    rules: [...state.rules, { number, epoch, primary, standbys, required }],
    lastRule: number,
    flushed: required === 0 ? null : state.flushed,
  };
}

/** The second step: retires the old rules after PostgreSQL has passed a barrier under the new one (R18). */
function applyRetireRules(state: ClusterState, command: RetireRulesCommand): Transition {
  const { phase } = state;
  const { epoch, primary, rule } = command;
  if (phase.kind !== "open" || phase.epoch !== epoch) return "That epoch is over, or not open yet";
  if (!isSameDataDir(currentPrimary(state), primary)) return "Another member is the primary";
  if (newestRule(state)?.number !== rule) return "The rule has changed again";
  return { ...state, rules: state.rules.slice(-1) };
}

/** Raises the position below which no member may win (R38). */
function recordFlushed(state: ClusterState, { epoch, lsn, atMs }: FlushedCommand): Transition {
  const { phase, rules, flushed } = state;
  if (phase.kind !== "open" || phase.epoch !== epoch) return "That epoch is over, or not open yet";
  if (rules.some(({ required }) => required === 0)) return "Commits may wait for no standby";
  if (flushed !== null && comparePositions({ epoch, lsn }, flushed) <= 0) return "A higher position is known";
  return { ...state, flushed: { epoch, lsn, atMs } };
}
