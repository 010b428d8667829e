import {
  formatDuration,
  isBlockedPort,
  parseHostPort,
} from "../../base/mod.ts";
import type { MemberTable } from "../state/mod.ts";

/** What a node says about itself before it becomes a member. */
export interface NodeIntroduction {
  readonly name?: string | undefined;
  /** Its time of day. */
  readonly nowMs?: number;
}

/** Failover needs no time of day, but the expiry of tokens and `now()` after a failover do. */
const MAX_CLOCK_OFFSET_MS = 300_000;
const MINUTE_MS = 60_000;

/**
 * Describes a clock that is far off.
 *
 * @param offsetMs How far the clock of the node that shows the text is ahead.
 * @param peer The node that it was compared with.
 * @returns The text; null if the clocks are close enough.
 */
export function clockObjection(offsetMs: number, peer: number): string | null {
  const distanceMs = Math.abs(offsetMs);
  if (distanceMs <= MAX_CLOCK_OFFSET_MS) return null;
  const distance = formatDuration(
    Math.round(distanceMs / MINUTE_MS) * MINUTE_MS,
  );
  const side = offsetMs > 0 ? "ahead of" : "behind";
  return `This machine's clock is ${distance} ${side} that of node ${peer}: run "timedatectl set-ntp true" where it is wrong`;
}

/** Describes a name that one of the other nodes has; null if it is free. */
export function nameObjection(
  name: string | undefined,
  others: readonly {
    readonly id: number;
    readonly name?: string | undefined;
  }[],
): string | null {
  const owner = others.find((other) => other.name === name);
  if (name === undefined || !owner) return null;
  return `Node ${owner.id} has the name ${name} already: write "name = ANOTHER" in [node], or give --node-name`;
}

/** Describes an address at which no member could be called; null if it is valid. */
export function addressObjection(address: string): string | null {
  const parsed = parseHostPort(address);
  if (parsed !== null && !isBlockedPort(parsed.port)) return null;
  const why = parsed === null
    ? "is no host:port"
    : "has a port that clients of HTTP refuse; give the node another";
  return `raft_address: "${address}" ${why}`;
}

/** Returns why a member turns a new node away; null if it does not. */
export function newcomerObjection({ name, nowMs }: NodeIntroduction, member: {
  readonly id: number;
  readonly table: MemberTable;
  /** The members, without one that the new node replaces. */
  readonly others: readonly { readonly id: number }[];
}): string | null {
  const named = member.others.flatMap(({ id }) => member.table.get(id) ?? []);
  return nameObjection(name, named) ??
    (nowMs === undefined
      ? null
      : clockObjection(nowMs - Date.now(), member.id));
}
