import { present } from "../../base/mod.ts";
import type {
  ClusterState,
  Copy,
  DataMember,
  Epoch,
  Grant,
  MemberId,
  ProposedRule,
  SealedAt,
  SyncRule,
} from "./state.ts";

/** A standby name that no walreceiver uses. If it is the only name in the list, every commit waits (R5). */
export const PLACEHOLDER_NAME = "pgraft_nobody";
/** The list that every node starts with, so that it is never empty at a promotion (T8, T9, T22). */
export const PLACEHOLDER_LIST = `ANY 1 ("${PLACEHOLDER_NAME}")`;
/** An epoch without sync rules. A standby with it in its `application_name` confirms no commits. */
export const UNCOUNTED: Epoch = 0;
/** The group role of all members' replication roles. Nobody logs in as it. */
const REPLICATION_GROUP = "pgraft_replication";

/**
 * Whether the sealed copies hold every commit acknowledged under the rule: its primary is sealed, or fewer than k of
 * its standbys are unsealed (R2). With k = 0 only the primary covers the rule.
 */
export function isCovered(rule: SyncRule, sealed: readonly SealedAt[]): boolean {
  const withData = sealed.filter(({ position }) => position !== null);
  if (hasCopy(withData, rule.primary)) return true;
  const safe = [...withData, ...sealed.filter((one) => neverFollowedEpoch(one, rule))];
  const unsealed = rule.standbys.filter((copy) => !hasCopy(safe, copy));
  return unsealed.length < rule.required;
}

/**
 * Whether a sealed copy with an unknown position never followed the rule's epoch. Such a copy has confirmed nothing in
 * that epoch (R3), so no commit depends on it.
 */
function neverFollowedEpoch({ position, followed }: SealedAt, { epoch }: SyncRule): boolean {
  return position === null && followed !== undefined && followed < epoch;
}

/**
 * Whether a sealed copy descends from a later grant. That grant required the rule to be covered, so its winner held
 * every commit acknowledged under the rule, and the members that sealed no longer follow it. Without this check,
 * members cloned before the barrier (R21) would leave rules that name lost copies and can never be covered.
 */
function isSuperseded({ grants }: ClusterState, rule: SyncRule, sealed: readonly SealedAt[]): boolean {
  return grants.some(({ epoch, winner }) =>
    epoch > rule.epoch &&
    sealed.some((one) => one.position !== null && (one.position.epoch === epoch || isSameCopy(one, winner)))
  );
}

/**
 * The sync rules that the next primary must cover. Rules of an epoch that was granted but never opened are left out: no
 * client could commit under them, and the entry that ends the epoch prevents its opening. Keeping them would mean
 * waiting in vain for copies replaced before the barrier (R21), or for a lone winner (R6).
 */
export function bindingRules({ phase, rules }: ClusterState): readonly SyncRule[] {
  return phase.kind === "granted" ? rules.filter(({ epoch }) => epoch !== phase.epoch) : rules;
}

/** The sync rules in force that the sealed copies do not cover. */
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
  return [...epochs].flatMap((epoch) => {
    const changing = rules.filter((rule) => rule.epoch === epoch && rule.required > 0);
    const newest = changing.at(-1);
    return newest && changing.length > 1 ? [mixtureOf(newest, changing)] : [];
  });
}

function mixtureOf(newest: SyncRule, changing: readonly SyncRule[]): SyncRule {
  const standbys: Copy[] = [];
  for (const copy of changing.flatMap((rule) => rule.standbys)) {
    if (!hasCopy(standbys, copy)) standbys.push(copy);
  }
  const required = Math.min(...changing.map((rule) => rule.required));
  return { ...newest, standbys, required };
}

/**
 * Whether a standby must reconnect before a barrier can prove a sync rule (R18). Its walsender may not have reloaded
 * yet and may release commits by the previous list. That matters for removed standbys, and for all if k grows.
 */
export function mustReconnect({ rules }: ClusterState, rule: SyncRule, copy: Copy): boolean {
  if (rule.required === 0) return false;
  const before = rules.filter(({ epoch, number }) => epoch === rule.epoch && number < rule.number);
  const grows = before.some(({ required }) => required > 0 && required < rule.required);
  const hasLeft = !hasCopy(rule.standbys, copy) && before.some(({ standbys }) => hasCopy(standbys, copy));
  return grows || hasLeft;
}

/** Whether a member is included in n. A cascading standby is not: it confirms nothing to the primary (R6). */
export function countsForQuorum(
  { counted, tags, leaving, isRemote }: Pick<DataMember, "counted" | "tags" | "leaving" | "isRemote">,
): boolean {
  return counted && !tags.nosync && tags.cascadeFrom === null && !leaving && !isRemote;
}

/** The members from whose number k is computed. */
export function countedMembers({ members }: ClusterState): DataMember[] {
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
export function isSameRule(
  a: ProposedRule,
  b: ProposedRule,
): boolean {
  return a.required === b.required && a.standbys.length === b.standbys.length &&
    a.standbys.every((copy) => hasCopy(b.standbys, copy));
}

/** Whether a rule in force names a copy. */
export function isNamedInRules({ rules }: ClusterState, copy: Copy): boolean {
  return rules.some(({ primary, standbys }) => isSameCopy(primary, copy) || hasCopy(standbys, copy));
}

/** Whether a member is leaving and no sync rule names its copy. It must receive no more data (R18). */
export function hasLeftRules(state: ClusterState, { id, incarnation, leaving }: DataMember): boolean {
  return leaving && (incarnation === null || !isNamedInRules(state, { id, incarnation }));
}

/**
 * Renders a sync rule as `synchronous_standby_names`. Never empty for k >= 1 (R5). With fewer than k standbys,
 * placeholders fill the list so that commits wait.
 */
export function synchronousStandbyNames(rule: Pick<SyncRule, "standbys" | "required" | "epoch">): string {
  if (rule.required === 0) return "";
  const names = rule.standbys.map((copy) => `"${applicationName(copy, rule.epoch)}"`);
  while (names.length < rule.required) names.push(`"${PLACEHOLDER_NAME}${names.length || ""}"`);
  return `ANY ${rule.required} (${names.join(", ")})`;
}

/** Whether two copies are the same data directory. */
export function isSameCopy(a?: Copy | null, b?: Copy | null): boolean {
  return !!a && a.id === b?.id && a.incarnation === b.incarnation;
}

/** Whether `copy` is among `copies`. */
export function hasCopy(copies: readonly Copy[], copy: Copy): boolean {
  return copies.some((one) => isSameCopy(one, copy));
}

/**
 * The `application_name` of a copy's replication connection: unique, explicit, never `*` (R3, T10, T11). It includes
 * the epoch, because an old conninfo still reaches a host that has become primary again. A standby that has not
 * recorded the new epoch must not confirm its commits: it would report a position in another epoch (R15).
 */
export function applicationName({ id, incarnation }: Copy, epoch: Epoch): string {
  return `pgraft_${id}_${incarnation.toString(36)}_${epoch}`;
}

/** The name of a member's replication slot on its upstream. */
export function slotName(id: MemberId): string {
  return `pgraft_${id}`;
}

/** The role that a member uses to stream, clone and rewind. */
export function roleName(id: MemberId): string {
  return `${REPLICATION_GROUP}_${id}`;
}

/** Whether a slot name comes from {@linkcode slotName}. */
export function isSlotName(name: string): boolean {
  return /^pgraft_\d+$/.test(name);
}

/** A copy and the epoch for which it was configured to stream. */
interface NamedCopy {
  readonly copy: Copy;
  readonly epoch: Epoch;
}

/** Parses a name made by {@linkcode applicationName}; null for other names. */
export function copyOfName(name: string): NamedCopy | null {
  const match = /^pgraft_(\d+)_([0-9a-z]+)_(\d+)$/.exec(name);
  if (!match) return null;
  const incarnation = parseInt(present(match[2], "an incarnation"), 36);
  return { copy: { id: Number(match[1]), incarnation }, epoch: Number(match[3]) };
}

/** The newest epoch that was attempted, granted or not; 0 before the first. */
export function newestEpoch({ phase, grants }: ClusterState): Epoch {
  const granted = grants.at(-1)?.epoch ?? 0;
  return phase.kind === "sealing" ? Math.max(phase.epoch, granted) : granted;
}

/** The epoch that is granted or open; 0 for none. */
export function activeEpoch({ phase }: ClusterState): Epoch {
  return phase.kind === "granted" || phase.kind === "open" ? phase.epoch : 0;
}

/** The newest grant; null before the first. */
export function newestGrant({ grants }: ClusterState): Grant | null {
  return grants.at(-1) ?? null;
}

/** Returns an epoch's grant; null if there was none or it is no longer kept. */
export function grantOf({ grants }: ClusterState, epoch: Epoch): Grant | null {
  return grants.find((grant) => grant.epoch === epoch) ?? null;
}

/** The copy that is or is becoming the primary; null if there is none. */
export function currentPrimary(state: ClusterState): Copy | null {
  return grantOf(state, activeEpoch(state))?.winner ?? null;
}

/** The member that is or is becoming the primary; 0 if there is none. */
export function primaryId(state: ClusterState): MemberId {
  return currentPrimary(state)?.id ?? 0;
}

/** A member's copy; null while it has none. */
export function copyOf({ members }: ClusterState, id: MemberId): Copy | null {
  const incarnation = members.get(id)?.incarnation ?? null;
  return incarnation === null ? null : { id, incarnation };
}
