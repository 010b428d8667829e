/**
 * The names of nodes: in messages, and in PostgreSQL's replication settings, slots and roles.
 *
 * @module
 */
import { nodeArgument, present } from "../../base/mod.ts";
import type { SyncRule } from "./epoch.ts";
import type { DataDirId, Epoch, MemberId } from "./identifiers.ts";
import type { ClusterState } from "./state.ts";

/** A node's name for messages. */
export function nameOf({ members }: Pick<ClusterState, "members">, id: MemberId): string {
  return members.get(id)?.name ?? `node ${id}`;
}

/** A database node as the argument of a `ctl` command. */
export function argumentFor({ members }: ClusterState, id: MemberId): string {
  return nodeArgument(id, members.get(id)?.name);
}

/** A standby name that no walreceiver uses. If it is the only name in the list, every commit waits (R5). */
export const PLACEHOLDER_NAME = "pgraft_nobody";

/**
 * Every node's initial `synchronous_standby_names`. The setting is not replicated (T22), and a change from an empty
 * list takes effect late (T8, T9). A newly promoted primary could otherwise acknowledge commits that no standby has.
 */
export const PLACEHOLDER_LIST = `ANY 1 ("${PLACEHOLDER_NAME}")`;

/** An epoch without sync rules. A standby with it in its `application_name` confirms no commits. */
export const UNCOUNTED: Epoch = 0;

/** The group role of all members' replication roles. Nobody logs in as it. */
const REPLICATION_GROUP = "pgraft_replication";

/**
 * Renders the value of `synchronous_standby_names`, such as `ANY 1 ("pgraft_2_k3_7", "pgraft_3_x9_7")`. If there are
 * fewer than `required` standbys, placeholders fill the list so that commits wait. An empty list would release them
 * (R5).
 */
export function synchronousStandbyNames(rule: Pick<SyncRule, "standbys" | "required" | "epoch">): string {
  if (rule.required === 0) return "";
  const names = rule.standbys.map((dataDir) => `"${applicationName(dataDir, rule.epoch)}"`);
  while (names.length < rule.required) {
    const suffix = names.length === 0 ? "" : String(names.length);
    names.push(`"${PLACEHOLDER_NAME}${suffix}"`);
  }
  return `ANY ${rule.required} (${names.join(", ")})`;
}

/**
 * The `application_name` of a standby's replication connection (R3). Besides the member's ID, it contains:
 *
 * - The incarnation of the data directory, because a new clone may lack commits that its predecessor confirmed.
 * - The epoch, because an old conninfo still reaches a host that has become primary again. A standby that has not
 *   recorded the new epoch must not confirm its commits: it would report a position in the old one.
 */
export function applicationName({ id, incarnation }: DataDirId, epoch: Epoch): string {
  return `pgraft_${id}_${incarnation.toString(36)}_${epoch}`;
}

/** A data directory and the epoch for which it was configured to stream. */
interface ParsedApplicationName {
  readonly copy: DataDirId;
  readonly epoch: Epoch;
}

/** Parses a name made by {@linkcode applicationName}; null for other names. */
export function parseApplicationName(name: string): ParsedApplicationName | null {
  const match = /^pgraft_(\d+)_([0-9a-z]+)_(\d+)$/.exec(name);
  if (!match) return null;
  const [, id, base36Incarnation, epoch] = match;
  const incarnation = parseInt(present(base36Incarnation, "an incarnation"), 36);
  return { copy: { id: Number(id), incarnation }, epoch: Number(epoch) };
}

/** The name of a member's replication slot on its upstream. */
export function slotName(id: MemberId): string {
  return `pgraft_${id}`;
}

/** Whether a slot name comes from {@linkcode slotName}. */
export function isSlotName(name: string): boolean {
  return /^pgraft_\d+$/.test(name);
}

/** The role that a member uses to stream, clone and rewind. */
export function roleName(id: MemberId): string {
  return `${REPLICATION_GROUP}_${id}`;
}
