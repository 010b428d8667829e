/**
 * Applies the commands about an epoch's synchronous standbys. PostgreSQL cannot switch to a new sync rule atomically,
 * so a change takes two commands, and a failover between them must preserve the commits made under both (R18).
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
  if (activeEpoch(state) !== epoch) return "The primary has changed since the request was made";
  const old = newestRule(state);
  if (old?.number !== replaces) return "The synchronous standbys were changed concurrently";

  const rulesOfEpoch = state.rules.filter((rule) => rule.epoch === epoch);
  if (rulesOfEpoch.length >= MAX_RULES) return "Too many changes of the synchronous standbys are pending";
  const number = state.lastRule + 1;
  const { primary } = old;
  return {
    ...state,
    rules: [...state.rules, { number, epoch, primary, standbys, required }],
    lastRule: number,
    // No flushed position is kept while commits may wait for no standby; see `recordFlushed()`.
    flushed: required === 0 ? null : state.flushed,
  };
}

/**
 * The second step: retires the old rules. The primary proposes it once the new rule's quorum has flushed a commit, and
 * therefore has all WAL that was acknowledged under the old rules (R18).
 */
export function applyRetireRules(state: ClusterState, command: RetireRulesCommand): Transition {
  const { phase } = state;
  const { epoch, primary, rule } = command;
  if (phase.kind !== "open" || phase.epoch !== epoch) {
    return "The primary has changed or is not accepting connections yet";
  }
  if (!isSameDataDir(currentPrimary(state), primary)) return "Another node is the primary";
  // A commit under an earlier rule says nothing about the standbys of the newest, which is the only one to stay.
  if (newestRule(state)?.number !== rule) return "The synchronous standbys have changed again";
  return { ...state, rules: state.rules.slice(-1) };
}

/**
 * Raises the position that a quorum of standbys is known to have flushed. A failover rejects any member below it, which
 * protects against disks that have lost WAL or were reverted to a snapshot (R38).
 */
export function recordFlushed(state: ClusterState, { epoch, lsn, atMs }: FlushedCommand): Transition {
  const { phase, rules, flushed } = state;
  if (phase.kind !== "open" || phase.epoch !== epoch) {
    return "The primary has changed or is not accepting connections yet";
  }
  if (rules.some(({ required }) => required === 0)) return "Commits may be acknowledged without a synchronous standby";
  if (flushed !== null && comparePositions({ epoch, lsn }, flushed) <= 0) {
    return "The same or a later WAL position is already recorded";
  }
  return { ...state, flushed: { epoch, lsn, atMs } };
}
