import type {
  FlushedCommand,
  ProposeRuleCommand,
  RetireRulesCommand,
} from "./commands.ts";
import { grantOf, isSameCopy } from "./copies.ts";
import { comparePositions } from "./lineage.ts";
import { newestRule } from "./rules.ts";
import type { Transition } from "./transition.ts";
import { type ClusterState, MAX_RULES } from "./types.ts";

/**
 * The first step of a sync rule change: the old and the new rule are both in force (R18). If the change cannot finish
 * because its standbys are gone, a further rule replaces it, and all of them are in force.
 */
export function proposeRule(
  state: ClusterState,
  command: ProposeRuleCommand,
): Transition {
  const { phase } = state;
  const { epoch, replaces, standbys, required } = command;
  const isActive = phase.kind === "granted" || phase.kind === "open";
  if (!isActive || phase.epoch !== epoch) return "That epoch is over";
  const old = newestRule(state);
  if (old?.number !== replaces) return "The rule has changed meanwhile";
  const own = state.rules.filter((rule) => rule.epoch === epoch);
  if (own.length >= MAX_RULES) return "Too many rules are in force";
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
export function applyRetireRules(
  state: ClusterState,
  command: RetireRulesCommand,
): Transition {
  const { phase } = state;
  const { epoch, primary, rule } = command;
  if (phase.kind !== "open" || phase.epoch !== epoch) {
    return "That epoch is over, or not open yet";
  }
  const granted = grantOf(state, epoch);
  if (!granted || !isSameCopy(granted.winner, primary)) {
    return "Another member is the primary";
  }
  if (newestRule(state)?.number !== rule) return "The rule has changed again";
  return { ...state, rules: state.rules.slice(-1) };
}

/** Raises the position below which no member may win (R38). */
export function recordFlushed(
  state: ClusterState,
  { epoch, lsn, atMs }: FlushedCommand,
): Transition {
  const { phase, rules, flushed } = state;
  if (phase.kind !== "open" || phase.epoch !== epoch) {
    return "That epoch is over, or not open yet";
  }
  if (rules.some(({ required }) => required === 0)) {
    return "Commits may wait for no standby";
  }
  if (flushed !== null && comparePositions({ epoch, lsn }, flushed) <= 0) {
    return "A higher position is known";
  }
  return { ...state, flushed: { epoch, lsn, atMs } };
}
