import type { HttpListenerLimits } from "./listener_limits.ts";

/** Why the server closed a connection. */
export type DisconnectReason =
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
export interface HttpConnection {
  /** The caller's address. */
  readonly host: string;
  readonly sinceMs: number;
  hasSentRequest: boolean;
  /** The number of active requests. */
  active: number;
  /** When the connection last became idle. */
  idleSinceMs: number;
  /** When the client stopped reading; null while it reads. */
  stalledSinceMs: number | null;
  /** Ends the connection. */
  readonly cut: () => void;
}

/** A listener's current connections and its cumulative disconnects. */
export interface HttpListenerStats {
  readonly connections: number;
  readonly cuts: Readonly<Record<DisconnectReason, number>>;
}

/** The connections of an HTTP listener. */
export interface ConnectionTable {
  readonly connections: Set<HttpConnection>;
  readonly limits: HttpListenerLimits;
  readonly cuts: Record<DisconnectReason, number>;
}

/** Creates an empty connection table. */
export function createConnectionTable(
  limits: HttpListenerLimits,
): ConnectionTable {
  const cuts = { no_request: 0, idle: 0, stalled: 0, displaced: 0, full: 0 };
  return { connections: new Set(), limits, cuts };
}

/**
 * Adds a connection. A full table evicts the connection that has waited longest for its first request, or else the
 * one that has been idle longest. So silent connections cannot lock clients out.
 *
 * @param table The connection table.
 * @param nowMs The time.
 * @param cut Ends the connection.
 * @param host The caller's address.
 * @returns The connection; null if there was no room and it was closed.
 */
export function addConnection(
  table: ConnectionTable,
  nowMs: number,
  cut: () => void,
  host: string,
): HttpConnection | null {
  if (table.connections.size >= table.limits.maxConnections) {
    const connection = displacedBy(host, table);
    if (connection === null) {
      table.cuts.full += 1;
      cut();
      return null;
    }
    disconnect(table, connection, "displaced");
  }
  const connection: HttpConnection = {
    host,
    sinceMs: nowMs,
    hasSentRequest: false,
    active: 0,
    idleSinceMs: nowMs,
    stalledSinceMs: null,
    cut,
  };
  table.connections.add(connection);
  return connection;
}

/** Records the start of a request. */
export function noteRequestStarted(connection: HttpConnection): void {
  connection.hasSentRequest = true;
  connection.active += 1;
}

/** Records that a request was answered or its client disconnected. */
export function noteRequestFinished(
  connection: HttpConnection,
  nowMs: number,
): void {
  connection.active -= 1;
  if (connection.active === 0) connection.idleSinceMs = nowMs;
}

/** Closes the connections that have exceeded a time limit. */
export function closeExpiredConnections(
  table: ConnectionTable,
  nowMs: number,
): void {
  for (const connection of table.connections) {
    const reason = exceededLimit(connection, table.limits, nowMs);
    if (reason !== null) disconnect(table, connection, reason);
  }
}

function exceededLimit(
  { sinceMs, hasSentRequest, active, idleSinceMs, stalledSinceMs }:
    HttpConnection,
  { firstRequestMs, idleMs, stallMs }: HttpListenerLimits,
  nowMs: number,
): DisconnectReason | null {
  if (stalledSinceMs !== null && nowMs - stalledSinceMs > stallMs) {
    return "stalled";
  }
  if (!hasSentRequest) {
    return nowMs - sinceMs > firstRequestMs ? "no_request" : null;
  }
  return active === 0 && nowMs - idleSinceMs > idleMs ? "idle" : null;
}

/**
 * An address with more than half of all places displaces only its own connections. It loses one to any other
 * address, if need be one with a request under way.
 */
function displacedBy(
  host: string,
  { connections }: ConnectionTable,
): HttpConnection | null {
  const crowd = majorityOf(connections);
  const last = crowd.at(-1) ?? null;
  if (last?.host === host) return evictionCandidate(crowd);
  return evictionCandidate(crowd) ?? evictionCandidate(connections) ?? last;
}

/** Returns the connections of the address that has more than half of all, by Boyer and Moore's vote. */
function majorityOf(guests: ReadonlySet<HttpConnection>): HttpConnection[] {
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
function evictionCandidate(
  guests: Iterable<HttpConnection>,
): HttpConnection | null {
  let idlest: HttpConnection | null = null;
  for (const connection of guests) {
    if (!connection.hasSentRequest) return connection;
    if (connection.active > 0) continue;
    if (idlest && idlest.idleSinceMs <= connection.idleSinceMs) continue;
    idlest = connection;
  }
  return idlest;
}

function disconnect(
  table: ConnectionTable,
  connection: HttpConnection,
  reason: DisconnectReason,
): void {
  table.cuts[reason] += 1;
  table.connections.delete(connection);
  connection.cut();
}
