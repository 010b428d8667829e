/**
 * Sync rules, and the quorum arithmetic that keeps a failover from losing commits.
 *
 * A sync rule says that a primary acknowledges a commit only after k of its standbys have flushed it. k is `required`
 * in the code, and follows from n, the number of nodes that count for the quorum (R6).
 *
 * In a failover, the sealed nodes *cover* a rule if they must have every commit acknowledged under it (R2). With k = 2
 * of four standbys, any three standbys cover the rule, because every commit is on at least one of them.
 *
 * The next epoch is granted once all rules are covered.
 *
 * @module
 */
import type { Grant, ProposedRule, SealedAt, SyncRule } from "./epoch.ts";
import { type DataDirId, hasDataDir, isSameDataDir, type MemberId } from "./identifiers.ts";
import type { DatabaseNode } from "./members.ts";
import { mayConfirmCommits, mayVote } from "./permissions.ts";
import type { ClusterState } from "./state.ts";

/**
 * Whether the sealed data directories hold every commit acknowledged under the rule: its primary is sealed, or fewer
 * than k of its standbys are unsealed (R2). With k = 0 only the primary covers the rule.
 */
export function isCovered(rule: SyncRule, sealed: readonly SealedAt[]): boolean {
  const withData = sealed.filter(({ position }) => position !== null);
  if (hasDataDir(withData, rule.primary)) return true;
  const accountedFor = [...withData, ...sealed.filter((seal) => neverFollowedEpoch(seal, rule))];
  const unsealed = rule.standbys.filter((dataDir) => !hasDataDir(accountedFor, dataDir));
  return unsealed.length < rule.required;
}

/**
 * Whether a sealed data directory with an unknown position never followed the rule's epoch. Such a data directory has
 * confirmed nothing in that epoch (R3), so no commit depends on it.
 */
function neverFollowedEpoch({ position, followed }: SealedAt, { epoch }: SyncRule): boolean {
  return position === null && followed !== undefined && followed < epoch;
}

/**
 * Whether a sealed data directory descends from a later grant. That grant required the rule to be covered, so its
 * winner held every commit acknowledged under the rule, and the members that sealed no longer follow it. Without this
 * check, members cloned before the barrier (R21) would leave rules that name lost data directories and can never be
 * covered.
 */
function isSuperseded({ grants }: ClusterState, rule: SyncRule, sealed: readonly SealedAt[]): boolean {
  const laterGrants = grants.filter((grant) => grant.epoch > rule.epoch);
  return laterGrants.some((grant) => sealed.some((seal) => descendsFrom(seal, grant)));
}

/** Whether a sealed data directory has valid data, and has either won the grant or received WAL of its epoch. */
function descendsFrom(seal: SealedAt, grant: Grant): boolean {
  if (seal.position === null) return false;
  return seal.position.epoch === grant.epoch || isSameDataDir(seal, grant.winner);
}

/**
 * The sync rules that the next primary must cover. Rules of an epoch that was granted but never opened are left out: no
 * client could commit under them, and the entry that ends the epoch prevents its opening. Keeping them would mean
 * waiting in vain for data directories replaced before the barrier (R21), or for a lost winner with k = 0 (R6).
 */
export function bindingRules({ phase, rules }: ClusterState): readonly SyncRule[] {
  return phase.kind === "granted" ? rules.filter(({ epoch }) => epoch !== phase.epoch) : rules;
}

/** The sync rules in effect that the sealed data directories do not cover. */
export function uncoveredRules(state: ClusterState, sealed: readonly SealedAt[]): SyncRule[] {
  return [...state.rules, ...transitionalRules(state.rules)].filter((rule) =>
    !isCovered(rule, sealed) && !isSuperseded(state, rule, sealed)
  );
}

/**
 * The rules that PostgreSQL may effectively apply while an epoch's sync rule changes (R18). A walsender releases
 * commits by the k that it has loaded, and counts every standby whose own walsender has loaded a list naming it. So the
 * smallest k out of the standbys of all these rules may suffice, although no single rule says so.
 */
export function transitionalRules(rules: readonly SyncRule[]): SyncRule[] {
  const epochs = new Set(rules.map(({ epoch }) => epoch));
  const transitional: SyncRule[] = [];
  for (const epoch of epochs) {
    const changing = rules.filter((rule) => rule.epoch === epoch && rule.required > 0);
    const newest = changing.at(-1);
    if (newest && changing.length > 1) transitional.push(weakestCombination(newest, changing));
  }
  return transitional;
}

/** Combines all standbys with the smallest k. For example, 1 of (a, b) and 2 of (b, c, d) give 1 of (a, b, c, d). */
function weakestCombination(newest: SyncRule, changing: readonly SyncRule[]): SyncRule {
  const standbys: DataDirId[] = [];
  for (const dataDir of changing.flatMap((rule) => rule.standbys)) {
    if (!hasDataDir(standbys, dataDir)) standbys.push(dataDir);
  }
  const required = Math.min(...changing.map((rule) => rule.required));
  return { ...newest, standbys, required };
}

/**
 * Whether a standby must reconnect before a barrier can prove a sync rule (R18). Its walsender may not have reloaded
 * yet and may release commits by the previous list. That matters for removed standbys, and for all if k grows.
 */
export function mustReconnect({ rules }: ClusterState, rule: SyncRule, dataDir: DataDirId): boolean {
  if (rule.required === 0) return false;
  const before = rules.filter(({ epoch, number }) => epoch === rule.epoch && number < rule.number);
  const grows = before.some(({ required }) => required > 0 && required < rule.required);
  const hasLeft = !hasDataDir(rule.standbys, dataDir) && before.some(({ standbys }) => hasDataDir(standbys, dataDir));
  return grows || hasLeft;
}

/** Whether a member is included in n (R6). */
export function countsForQuorum(member: DatabaseNode): boolean {
  return member.counted && mayConfirmCommits(member);
}

/** Whether a member is a read replica that no sync rule names any more, so that no commit depends on it (R52). */
export function isReleasedReplica(state: ClusterState, id: MemberId): boolean {
  const isNamed = state.rules.some(({ primary, standbys }) => [primary, ...standbys].some((named) => named.id === id));
  return !mayVote(state.members.get(id)) && !isNamed;
}

/** The members from whose number k is computed. */
export function countedMembers({ members }: ClusterState): DatabaseNode[] {
  return [...members.values()].filter(countsForQuorum);
}

/** How many standbys must flush a commit. k depends on the membership, not on which members are alive (R6). */
export function requiredStandbyCount(state: ClusterState): number {
  if (state.mode === "off") return 0;
  return Math.floor(countedMembers(state).length / 2);
}

/** The latest sync rule, which the current primary must apply. */
export function newestRule({ rules }: ClusterState): SyncRule | null {
  return rules.at(-1) ?? null;
}

/** Whether a rule of the newest epoch is being replaced (R18). */
export function isRuleChanging({ rules }: ClusterState): boolean {
  const newest = rules.at(-1);
  return newest !== undefined && rules.filter(({ epoch }) => epoch === newest.epoch).length > 1;
}

/** Whether two sync rules have the same standbys and the same k. */
export function isSameRule(a: ProposedRule, b: ProposedRule): boolean {
  return a.required === b.required && a.standbys.length === b.standbys.length &&
    a.standbys.every((dataDir) => hasDataDir(b.standbys, dataDir));
}

/** Whether a rule in effect names a data directory. */
export function isNamedInRules({ rules }: ClusterState, dataDir: DataDirId): boolean {
  return rules.some(({ primary, standbys }) => isSameDataDir(primary, dataDir) || hasDataDir(standbys, dataDir));
}

/** Whether a member is leaving and no sync rule names its data directory. It must receive no more data (R18). */
export function hasLeftRules(state: ClusterState, { id, incarnation, leaving }: DatabaseNode): boolean {
  return leaving && (incarnation === null || !isNamedInRules(state, { id, incarnation }));
}
