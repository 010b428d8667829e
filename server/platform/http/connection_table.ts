/** The limits of an HTTP listener. A connection is unauthenticated until it has shown a valid credential. */
export interface HttpListenerLimits {
  /** Connections of all kinds. */
  readonly maxConnections: number;
  /** The memory of all unauthenticated connections, with their unread responses. They get at most half of the connections. */
  readonly unauthenticatedBytes: number;
  /** How long a connection may stay unauthenticated. */
  readonly unauthenticatedMs: number;
  /** The time limit for the first complete header, including the TLS handshake. */
  readonly firstRequestMs: number;
  /** How long a connection may go without a request, even if bytes arrive. */
  readonly idleMs: number;
  /** How long a client may leave pending output unread. */
  readonly stallMs: number;
  /** The interval between two checks of these limits. */
  readonly sweepIntervalMs: number;
}

export const HTTP_LISTENER_LIMITS: HttpListenerLimits = {
  maxConnections: 4096,
  unauthenticatedBytes: 32 << 20,
  unauthenticatedMs: Infinity,
  firstRequestMs: 10_000,
  idleMs: 60_000,
  stallMs: 30_000,
  sweepIntervalMs: 1000,
};

/** The memory of a connection with TLS and an unfinished header. */
export const CONNECTION_BYTES = 80 << 10;
/** A few more than the requests that one caller may have open, so that it can be told of that limit. */
const MAX_CALLER_CONNECTIONS = 280;
/** One address may have this share of the memory for unauthenticated connections. */
const ADDRESS_SHARE = 0.75;

/**
 * The memory of a closed TLS connection or inner server returns only with a full garbage collection. So there is a rate
 * limit on those that never show a credential: a burst and a rate for one address, and for all.
 */
const UNAUTHENTICATED_TLS_RATE = { burst: 200, perSecond: 40, allFactor: 2 };
const ALL_HOSTS = "";

/** Why the server closed a connection. */
type DisconnectReason =
  /** The client sent no complete header, or no credential, in time. */
  | "no_request"
  /** The connection had no request for too long. */
  | "idle"
  /** The client stopped reading the response. */
  | "stalled"
  /** The table was full, and its address had the most connections. */
  | "displaced"
  /** Its address has made too many connections without a credential. */
  | "too_often";

/** A listener's current connections and its cumulative disconnects. */
export interface HttpListenerStats {
  readonly connections: number;
  readonly cuts: Readonly<Record<DisconnectReason, number>>;
}

/** The state needed to enforce the limits on one connection. */
export interface HttpConnection {
  /** The caller's address. */
  readonly host: string;
  /** Who has shown the first credential on it; its address where callers have no names. */
  caller: string;
  readonly sinceMs: number;
  readonly close: () => void;
  /** Whether it has TLS state or an inner server. */
  isCostly: boolean;
  /** The number of active requests. */
  active: number;
  /** When its last request ended; null before the first. */
  idleSinceMs: number | null;
  /** When the client stopped reading; null while it reads. */
  stalledSinceMs: number | null;
}

/** Connections with a weight each, by address or by caller. */
class Pool {
  readonly #hosts = new Map<string, { weight: number; readonly members: Set<HttpConnection> }>();
  readonly weights = new Map<HttpConnection, number>();
  total = 0;

  constructor(private readonly keyOf = ({ host }: HttpConnection): string => host) {}

  weightOf(host: string): number {
    return this.#hosts.get(host)?.weight ?? 0;
  }

  /** Adds a connection, or changes its weight by this much. One without weight leaves. */
  add(connection: HttpConnection, weight: number): void {
    const key = this.keyOf(connection);
    const host = this.#hosts.get(key) ?? { weight: 0, members: new Set() };
    const own = (this.weights.get(connection) ?? 0) + weight;
    this.total += weight;
    host.weight += weight;
    this.weights.set(connection, own);
    this.#hosts.set(key, host);
    host.members.add(connection);
    if (own > 0) return;
    this.weights.delete(connection);
    host.members.delete(connection);
    if (host.members.size === 0) this.#hosts.delete(key);
  }

  delete(connection: HttpConnection): boolean {
    const weight = this.weights.get(connection);
    if (weight !== undefined) this.add(connection, -weight);
    return weight !== undefined;
  }

  /** The oldest connection of the address with the highest rank, if possible one without an active request. */
  victim(rank: (host: string, weight: number) => number): HttpConnection | undefined {
    let [highest, members] = [-Infinity, new Set<HttpConnection>()];
    for (const [host, one] of this.#hosts) {
      const own = rank(host, one.weight);
      if (own > highest) [highest, members] = [own, one.members];
    }
    const isWaiting = ({ active, stalledSinceMs }: HttpConnection): boolean => active === 0 || stalledSinceMs !== null;
    return members.values().find(isWaiting) ?? members.values().next().value;
  }
}

/**
 * The connections of an HTTP listener, in two pools with a limit each. A pool evicts only its own connections, so a flood
 * never disconnects an authenticated client.
 *
 * 1. A new connection is unauthenticated, and weighs its memory: a fixed amount plus its buffered bytes.
 * 2. While its address or that pool is over its limit, the heaviest address loses its oldest connection, if possible
 *    an idle one.
 * 3. TLS is costly even after the close. So an address that has often left without a credential gets no handshake until
 *    its leaky bucket has drained.
 * 4. A valid credential moves the connection to the trusted pool, which counts connections. While that or one caller is
 *    over its limit, the caller with the most loses one.
 * 5. A periodic sweep closes those that send no request, are idle, or read nothing for too long.
 */
export class ConnectionTable {
  readonly #unauthenticated = new Pool();
  readonly #trusted = new Pool();
  /** The trusted connections again. */
  readonly #callers = new Pool(({ caller }) => caller);
  readonly #cuts = { no_request: 0, idle: 0, stalled: 0, displaced: 0, too_often: 0 };
  /** A leaky bucket for each address, which counts the costly connections that have ended unauthenticated. */
  readonly #departed = new Map<string, number>();
  #sweptAtMs = 0;
  readonly #maxUnauthenticatedBytes: number;
  readonly #maxTrusted: number;

  constructor(private readonly limits: HttpListenerLimits) {
    const places = Math.floor(Math.min(limits.maxConnections / 2, limits.unauthenticatedBytes / CONNECTION_BYTES));
    this.#maxUnauthenticatedBytes = places * CONNECTION_BYTES;
    this.#maxTrusted = limits.maxConnections - places;
  }

  all(): HttpConnection[] {
    return [...this.#unauthenticated.weights.keys(), ...this.#trusted.weights.keys()];
  }

  stats(): HttpListenerStats {
    return { connections: this.#unauthenticated.weights.size + this.#trusted.total, cuts: this.#cuts };
  }

  /** Adds an unauthenticated connection, and makes room for it. */
  add(host: string, nowMs: number, close: () => void): HttpConnection {
    const connection = {
      host,
      caller: host,
      sinceMs: nowMs,
      close,
      isCostly: false,
      active: 0,
      idleSinceMs: null,
      stalledSinceMs: null,
    };
    this.#unauthenticated.add(connection, CONNECTION_BYTES);
    this.#evictUnauthenticated(host);
    return connection;
  }

  /** Counts the bytes that are buffered for an unauthenticated connection. A negative number releases them. */
  hold(connection: HttpConnection, bytes: number): void {
    if (!this.#unauthenticated.weights.has(connection)) return;
    this.#unauthenticated.add(connection, bytes);
    this.#evictUnauthenticated(connection.host);
  }

  /** Records that a connection has shown a valid credential. Without room, the caller with the most loses one. */
  trust(connection: HttpConnection, caller = connection.host): void {
    if (!this.#unauthenticated.delete(connection)) return;
    connection.caller = caller;
    this.#trusted.add(connection, 1);
    this.#callers.add(connection, 1);
    if (this.#trusted.total <= this.#maxTrusted && this.#callers.weightOf(caller) <= MAX_CALLER_CONNECTIONS) return;
    this.#cut(this.#callers.victim((_, weight) => weight), "displaced");
  }

  delete(connection: HttpConnection): void {
    const heldBytes = this.#unauthenticated.weights.get(connection) ?? 0;
    this.#callers.delete(connection);
    if (!this.#unauthenticated.delete(connection)) this.#trusted.delete(connection);
    else if (connection.isCostly) {
      // A connection with unread responses leaves more garbage, and counts as several.
      const count = heldBytes / CONNECTION_BYTES;
      for (const host of [connection.host, ALL_HOSTS]) {
        this.#departed.set(host, (this.#departed.get(host) ?? 0) + count);
      }
    }
  }

  /**
   * Returns whether a new connection may get TLS state or an inner server, and closes it if not. An address without
   * recent connections always may.
   */
  admitCostly(connection: HttpConnection): boolean {
    if (connection.isCostly) return true;
    const { burst, allFactor } = UNAUTHENTICATED_TLS_RATE;
    const [own = 0, all = 0] = [connection.host, ALL_HOSTS].map((host) => this.#departed.get(host));
    const isAdmitted = own === 0 || own < burst && all < allFactor * burst;
    if (!isAdmitted) this.#cut(connection, "too_often");
    return connection.isCostly = isAdmitted;
  }

  /** Closes the connections that have exceeded a time limit. */
  closeExpired(nowMs: number): void {
    const { firstRequestMs, idleMs, stallMs, unauthenticatedMs } = this.limits;
    const { perSecond, allFactor } = UNAUTHENTICATED_TLS_RATE;
    for (const [host, count] of this.#departed) {
      const left = count - (host === ALL_HOSTS ? allFactor : 1) * perSecond * (nowMs - this.#sweptAtMs) / 1000;
      if (left > 0) this.#departed.set(host, left);
      else this.#departed.delete(host);
    }
    this.#sweptAtMs = nowMs;
    for (const connection of this.all()) {
      const { sinceMs, active, idleSinceMs, stalledSinceMs } = connection;
      const isNew = active === 0 && idleSinceMs === null;
      const limitMs = Math.min(
        isNew ? firstRequestMs : Infinity,
        this.#unauthenticated.weights.has(connection) ? unauthenticatedMs : Infinity,
      );
      if (nowMs - (stalledSinceMs ?? nowMs) > stallMs) this.#cut(connection, "stalled");
      else if (nowMs - sinceMs > limitMs) this.#cut(connection, "no_request");
      else if (active === 0 && nowMs - (idleSinceMs ?? nowMs) > idleMs) this.#cut(connection, "idle");
    }
  }

  /**
   * An address that also has trusted connections is evicted last, so that a flood from many addresses can't keep a
   * member out.
   */
  #evictUnauthenticated(grown: string): void {
    const [pool, max] = [this.#unauthenticated, this.#maxUnauthenticatedBytes];
    while (pool.weightOf(grown) > ADDRESS_SHARE * max) {
      this.#cut(pool.victim((host) => +(host === grown)), "displaced");
    }
    while (pool.total > max) {
      const rank = (host: string, bytes: number): number =>
        this.#trusted.weightOf(host) > 0 && bytes < max / 4 ? bytes - max : bytes;
      this.#cut(pool.victim(rank), "displaced");
    }
  }

  #cut(connection: HttpConnection | undefined, reason: DisconnectReason): void {
    if (!connection) return;
    this.#cuts[reason] += 1;
    this.delete(connection);
    connection.close();
  }
}
