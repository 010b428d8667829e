import type { FrontLimits } from "./listener_limits.ts";

/** Why the server closed a connection. */
export type CutReason =
  /** The client sent no complete header in time. */
  | "no_request"
  /** The connection had no request for too long. */
  | "idle"
  /** The client stopped reading the response. */
  | "stalled"
  /** The table was full, and a new connection evicted this one. */
  | "displaced"
  /** The table was full, and every connection had an active request. */
  | "full";

/** The state needed to enforce the limits on one connection. */
export interface Guest {
  /** The caller's address. */
  readonly host: string;
  readonly sinceMs: number;
  hasAsked: boolean;
  /** The number of active requests. */
  active: number;
  /** When the connection last became idle. */
  quietSinceMs: number;
  /** When the client stopped reading; null while it reads. */
  stalledSinceMs: number | null;
  /** Ends the connection. */
  readonly cut: () => void;
}

/** A listener's current connections and its cumulative disconnects. */
export interface FrontStats {
  readonly connections: number;
  readonly cuts: Readonly<Record<CutReason, number>>;
}

/** The connections of an HTTP listener. */
export interface Book {
  readonly guests: Set<Guest>;
  readonly limits: FrontLimits;
  readonly cuts: Record<CutReason, number>;
}

/** Creates an empty connection table. */
export function createBook(limits: FrontLimits): Book {
  const cuts = { no_request: 0, idle: 0, stalled: 0, displaced: 0, full: 0 };
  return { guests: new Set(), limits, cuts };
}

/**
 * Adds a connection. A full table evicts the connection that has waited longest for its first request, or else the
 * one that has been idle longest. So silent connections cannot lock clients out.
 *
 * @param book The connection table.
 * @param nowMs The time.
 * @param cut Ends the connection.
 * @param host The caller's address.
 * @returns The connection; null if there was no room and it was closed.
 */
export function admit(
  book: Book,
  nowMs: number,
  cut: () => void,
  host: string,
): Guest | null {
  if (book.guests.size >= book.limits.maxConnections) {
    const guest = displacedBy(host, book);
    if (guest === null) {
      book.cuts.full += 1;
      cut();
      return null;
    }
    end(book, guest, "displaced");
  }
  const guest: Guest = {
    host,
    sinceMs: nowMs,
    hasAsked: false,
    active: 0,
    quietSinceMs: nowMs,
    stalledSinceMs: null,
    cut,
  };
  book.guests.add(guest);
  return guest;
}

/** Records the start of a request. */
export function begin(guest: Guest): void {
  guest.hasAsked = true;
  guest.active += 1;
}

/** Records that a request was answered or its client disconnected. */
export function finish(guest: Guest, nowMs: number): void {
  guest.active -= 1;
  if (guest.active === 0) guest.quietSinceMs = nowMs;
}

/** Closes the connections that have exceeded a time limit. */
export function sweep(book: Book, nowMs: number): void {
  for (const guest of book.guests) {
    const reason = overstays(guest, book.limits, nowMs);
    if (reason !== null) end(book, guest, reason);
  }
}

function overstays(
  { sinceMs, hasAsked, active, quietSinceMs, stalledSinceMs }: Guest,
  { firstRequestMs, idleMs, stallMs }: FrontLimits,
  nowMs: number,
): CutReason | null {
  if (stalledSinceMs !== null && nowMs - stalledSinceMs > stallMs) {
    return "stalled";
  }
  if (!hasAsked) return nowMs - sinceMs > firstRequestMs ? "no_request" : null;
  return active === 0 && nowMs - quietSinceMs > idleMs ? "idle" : null;
}

/**
 * An address with more than half of all places displaces only its own connections. It loses one to any other
 * address, if need be one with a request under way.
 */
function displacedBy(host: string, { guests }: Book): Guest | null {
  const crowd = majorityOf(guests);
  const last = crowd.at(-1) ?? null;
  if (last?.host === host) return leastWanted(crowd);
  return leastWanted(crowd) ?? leastWanted(guests) ?? last;
}

/** Returns the connections of the address that has more than half of all, by Boyer and Moore's vote. */
function majorityOf(guests: ReadonlySet<Guest>): Guest[] {
  let candidate = "";
  let lead = 0;
  for (const { host } of guests) {
    if (lead === 0) candidate = host;
    lead += host === candidate ? 1 : -1;
  }
  const own = [...guests].filter(({ host }) => host === candidate);
  return 2 * own.length > guests.size ? own : [];
}

/** The set is in order of arrival. */
function leastWanted(guests: Iterable<Guest>): Guest | null {
  let idlest: Guest | null = null;
  for (const guest of guests) {
    if (!guest.hasAsked) return guest;
    if (guest.active > 0) continue;
    if (idlest && idlest.quietSinceMs <= guest.quietSinceMs) continue;
    idlest = guest;
  }
  return idlest;
}

function end(book: Book, guest: Guest, reason: CutReason): void {
  book.cuts[reason] += 1;
  book.guests.delete(guest);
  guest.cut();
}
