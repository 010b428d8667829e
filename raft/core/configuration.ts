/**
 * Cluster configurations as values: how a change transforms one, and the history that the log implies. `membership.ts`
 * decides when a change is safe.
 *
 * @module
 */
import { decodeJson, encodeJson, invariant, present } from "../../base/mod.ts";
import type { Configuration, Incarnation, Index, Member, NodeId } from "./types.ts";

/** A membership change. Changes happen one at a time, and each adds or removes at most one voter. */
export type ConfigurationChange =
  | {
    readonly kind: "add";
    readonly id: NodeId;
    readonly incarnation: Incarnation;
    readonly address: string;
    readonly key?: string;
    /** The role to which the new learner is promoted once it has caught up. */
    readonly promoteTo: "voter" | "witness" | null;
  }
  | { readonly kind: "remove"; readonly id: NodeId }
  | { readonly kind: "promote"; readonly id: NodeId; readonly role: "voter" | "witness" }
  | { readonly kind: "demote"; readonly id: NodeId }
  | { readonly kind: "move"; readonly id: NodeId; readonly address: string }
  | { readonly kind: "rekey"; readonly id: NodeId; readonly key: string };

/** Why a change of membership was refused. */
export type ChangeRefusal =
  | "not_leader"
  /** The leader has not yet committed an entry of its own term. */
  | "not_ready"
  /** The previous change is not committed yet. */
  | "change_pending"
  /** A leadership transfer is in progress. */
  | "transferring"
  /** The configuration is no longer the one that the caller expected. */
  | "stale"
  | "duplicate_member"
  | "too_many_members"
  | "unknown_member"
  | "not_a_learner"
  /** The learner to promote is inactive, or lags too far behind. */
  | "not_caught_up"
  /** The leader cannot demote itself. */
  | "is_leader"
  | "last_voter"
  /** Too few voters of the new configuration were recently active. */
  | "would_lose_quorum";

/** The configuration of a node that has not joined a cluster yet. */
export const EMPTY_CONFIGURATION: Configuration = { members: [] };

/** The largest number of members, so that loops over them stay short. */
export const MAX_MEMBERS = 31;

/** The ids of the voting members: voters and witnesses. */
export function votersOf(configuration: Configuration): NodeId[] {
  const voters: NodeId[] = [];
  for (const member of configuration.members) {
    if (member.role !== "learner") voters.push(member.id);
  }
  return voters;
}

/** The member with an id, or undefined. */
export function memberOf(configuration: Configuration, id: NodeId): Member | undefined {
  for (const member of configuration.members) {
    if (member.id === id) return member;
  }
  return undefined;
}

/**
 * Applies a change to a configuration.
 *
 * @param configuration The current configuration; not modified.
 * @param change The change to apply.
 * @returns The new configuration, or the reason for refusing the change.
 */
export function changeConfiguration(
  configuration: Configuration,
  change: ConfigurationChange,
): Configuration | ChangeRefusal {
  const existing = memberOf(configuration, change.id);
  if (change.kind === "add") {
    if (existing) return "duplicate_member";
    if (configuration.members.length >= MAX_MEMBERS) return "too_many_members";
    // A new member has an empty log. As a voter it would enlarge the quorum before it could contribute to one.
    const { kind: _, ...fields } = change;
    return withMember(configuration, { ...fields, role: "learner" });
  }
  if (!existing) return "unknown_member";
  switch (change.kind) {
    case "remove":
      return withoutMember(configuration, existing);
    case "promote":
      if (existing.role !== "learner") return "not_a_learner";
      return withMember(configuration, { ...existing, role: change.role, promoteTo: null });
    case "demote":
      return withMember(configuration, { ...existing, role: "learner", promoteTo: null });
    case "move":
      return withMember(configuration, { ...existing, address: change.address });
    case "rekey":
      return withMember(configuration, { ...existing, key: change.key });
  }
}

/** Adds a member or replaces the one with its ID, and keeps the list sorted by ID. */
function withMember(configuration: Configuration, member: Member): Configuration {
  const others = configuration.members.filter((other) => other.id !== member.id);
  const members = [...others, member].sort((a, b) => a.id - b.id);
  return { ...configuration, members };
}

function withoutMember(configuration: Configuration, member: Member): Configuration | ChangeRefusal {
  const voters = votersOf(configuration);
  if (voters.length === 1 && voters[0] === member.id) return "last_voter";
  const members = configuration.members.filter((other) => other.id !== member.id);
  return { ...configuration, members };
}

/** Encodes a configuration for its entry. */
export function encodeConfiguration(configuration: Configuration): Uint8Array {
  return encodeJson(configuration);
}

/** Decodes the output of {@linkcode encodeConfiguration}. */
export function decodeConfiguration(data: Uint8Array): Configuration {
  return decodeJson(data);
}

/** A configuration and the index of its entry. */
export interface ConfigurationAt {
  readonly index: Index;
  readonly configuration: Configuration;
}

/**
 * The configurations since the newest snapshot; never empty. The last is the current one. Older ones are needed when
 * its entry is truncated, and by the next snapshot, which records the configuration at its index.
 */
export type ConfigurationHistory = ConfigurationAt[];

/** The current configuration: the newest in the log, committed or not (paper §6). */
export function latestConfiguration(history: ConfigurationHistory): ConfigurationAt {
  return present(history[history.length - 1], "the latest configuration");
}

/** The newest configuration made at or before `index`, or the oldest retained one if there is none. */
export function configurationAt(history: ConfigurationHistory, index: Index): ConfigurationAt {
  for (let i = history.length - 1; i > 0; i--) {
    const candidate = present(history[i], "a configuration");
    if (candidate.index <= index) return candidate;
  }
  return present(history[0], "the oldest configuration");
}

/** Drops the configurations of the truncated entries, from `index` on. */
export function truncateConfigurations(history: ConfigurationHistory, index: Index): void {
  while (latestConfiguration(history).index >= index) {
    history.pop();
    invariant(history.length > 0, "a committed configuration was truncated");
  }
}

/** Drops the configurations older than the one in effect at the snapshot's `index`. */
export function compactConfigurations(history: ConfigurationHistory, index: Index): void {
  while (history.length > 1 && present(history[1], "the next configuration").index <= index) history.shift();
}

/** Describes a configuration briefly: `[1 2 3w 4l]` has two voters, a witness and a learner. */
export function describeConfiguration(configuration: Configuration): string {
  const suffix = { voter: "", witness: "w", learner: "l" };
  const members = configuration.members.map(({ id, role }) => `${id}${suffix[role]}`);
  return `[${members.join(" ")}]`;
}
