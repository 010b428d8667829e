/**
 * Applies the commands about an epoch's synchronous standbys. PostgreSQL cannot switch to a new sync rule atomically,
 * so a change takes two commands, and a failover between them must cover both rules (R18).
 *
 * @module
 */
import type { FlushedCommand, ProposeRuleCommand, RetireRulesCommand } from "../commands.ts";
import { MAX_RULES } from "../epoch.ts";
import { isSameDataDir } from "../identifiers.ts";
import { comparePositions } from "../lineage.ts";
import { newestRule } from "../rules.ts";
import { activeEpoch, type ClusterState, currentPrimary, type Transition } from "../state.ts";

/**
 * The first step of a sync rule change: the old and the new rule are both in effect (R18). If the change cannot finish
 * because its standbys are gone, a further rule replaces it, and all of them are in effect.
 */
export function proposeRule(state: ClusterState, command: ProposeRuleCommand): Transition {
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
export function applyRetireRules(state: ClusterState, command: RetireRulesCommand): Transition {
  const { phase } = state;
  const { epoch, primary, rule } = command;
  if (phase.kind !== "open" || phase.epoch !== epoch) return "That epoch is over, or not open yet";
  if (!isSameDataDir(currentPrimary(state), primary)) return "Another member is the primary";
  if (newestRule(state)?.number !== rule) return "The rule has changed again";
  return { ...state, rules: state.rules.slice(-1) };
}

/** Raises the position below which no member may win (R38). */
export function recordFlushed(state: ClusterState, { epoch, lsn, atMs }: FlushedCommand): Transition {
  const { phase, rules, flushed } = state;
  if (phase.kind !== "open" || phase.epoch !== epoch) return "That epoch is over, or not open yet";
  if (rules.some(({ required }) => required === 0)) return "Commits may wait for no standby";
  if (flushed !== null && comparePositions({ epoch, lsn }, flushed) <= 0) return "A higher position is known";
  return { ...state, flushed: { epoch, lsn, atMs } };
}
