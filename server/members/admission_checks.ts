/**
 * The checks that a node must pass to become a member, whether it bootstraps, joins with the secret or redeems a token.
 * Each returns a message for the operator, or null if the node passes.
 *
 * @module
 */
import { formatDuration, isBlockedPort, parseHostPort } from "../../base/mod.ts";
import { type LevelRange, LEVELS, whyUnfit } from "../platform/state/level.ts";
import { LEVEL, type NodeMachine } from "../platform/state/machine.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";

/** The tolerated clock skew. Failover does not use wall-clock time, but token expiry and SQL's `now()` do. */
const MAX_CLOCK_OFFSET_MS = 300_000;
const MINUTE_MS = 60_000;

/** What a node says about itself before it becomes a member. */
export interface NodeIntroduction {
  readonly name?: string | undefined;
  /** Its wall-clock time. */
  readonly nowMs?: number;
  /** The range of cluster feature levels that its version of pgraft supports. */
  readonly levels?: LevelRange | undefined;
}

/** Builds this node's introduction. */
export function introduce(name: string | undefined): NodeIntroduction & { readonly nowMs: number } {
  return { name, nowMs: Date.now(), levels: LEVELS };
}

/** Describes a new node whose version can't run at the cluster's feature level; null if it can. */
export function checkNodeLevel(levels: LevelRange | undefined, machine: NodeMachine): string | null {
  if (!levels) return null;
  const why = whyUnfit(levels, machine.get(LEVEL));
  return why ? `The cluster ${why}` : null;
}

/**
 * Describes a clock that is far off.
 *
 * @param offsetMs How far the clock of the node that shows the text is ahead.
 * @param peer The node that it was compared with.
 * @returns The text; null if the clocks are close enough.
 */
export function checkClockSkew(offsetMs: number, peer: number): string | null {
  const distanceMs = Math.abs(offsetMs);
  if (distanceMs <= MAX_CLOCK_OFFSET_MS) return null;
  const distance = formatDuration(Math.round(distanceMs / MINUTE_MS) * MINUTE_MS);
  const direction = offsetMs > 0 ? "ahead of" : "behind";
  return `This host's clock is ${distance} ${direction} that of node ${peer}. ` +
    'Run "timedatectl set-ntp true" on the host with the wrong time';
}

/** Describes a name that one of the other nodes has; null if it is free. */
export function checkNameConflict(
  name: string | undefined,
  others: readonly { readonly id: number; readonly name?: string | undefined }[],
): string | null {
  const owner = others.find((other) => other.name === name);
  if (name === undefined || !owner) return null;
  return `Node name ${name} is already used by node ${owner.id}. ` +
    "Set a different name in [node] or with --node-name, or use --replace";
}

/** Describes an address at which no member could be called; null if it is valid. */
export function checkRaftAddress(address: string): string | null {
  const parsed = parseHostPort(address);
  if (parsed !== null && !isBlockedPort(parsed.port)) return null;
  const why = parsed === null
    ? "is not in host:port format"
    : "uses a port that HTTP clients block; choose a different port";
  return `raft_address: "${address}" ${why}`;
}

/** The existing member that checks a new node, with its view of the cluster. */
interface CheckingMember {
  readonly id: number;
  readonly machine: NodeMachine;
  /** The members, without one that the new node replaces. */
  readonly others: readonly { readonly id: number }[];
}

/** Checks a new node's version, name and clock, and returns the first failure. An omitted field is not checked. */
export function checkIntroduction({ name, nowMs, levels }: NodeIntroduction, member: CheckingMember): string | null {
  const table = member.machine.get(MEMBER_TABLE);
  const registered = member.others.map(({ id }) => table.get(id)).filter((info) => info !== undefined);
  const clockSkew = nowMs === undefined ? null : checkClockSkew(nowMs - Date.now(), member.id);
  return checkNodeLevel(levels, member.machine) ?? checkNameConflict(name, registered) ?? clockSkew;
}
