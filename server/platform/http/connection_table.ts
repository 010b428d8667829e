/**
 * Decides which connections an HTTP listener keeps under load or attack. It does no I/O: the listener reports what each
 * connection does, and the table calls `close` on those that exceed a limit.
 *
 * @module
 */

/** The limits of an HTTP listener. A connection is unauthenticated until it has shown a valid credential. */
export interface HttpListenerLimits {
  /** Connections of all kinds. */
  readonly maxConnections: number;
  /**
   * The memory of all unauthenticated connections, with their unread responses. They get at most half of the
   * connections.
   */
  readonly unauthenticatedBytes: number;
  /** How much one connection may send until it has authenticated, with the overhead of TLS and of parsing. */
  readonly unauthenticatedInputBytes: number;
  /** How much of a request's body may have arrived without being read. */
  readonly unreadBodyBytes: number;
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
  unauthenticatedInputBytes: 2 << 20,
  unreadBodyBytes: 2 << 20,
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
/** Below this share of that memory, an address that also has trusted connections is evicted last. */
const PROTECTED_SHARE = 0.25;

/**
 * The memory of a closed TLS connection (or another costly one; see `isCostly`) is freed only by a full garbage
 * collection. So those that never authenticate are rate-limited: a burst and a rate for one address, and `totalFactor`
 * times as much for all together.
 */
const UNAUTHENTICATED_TLS_RATE = { burst: 200, perSecond: 40, totalFactor: 2 };
/** The key of the leaky bucket that all addresses share. */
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
  | "too_often"
  /** The client sent too many bytes, too many requests at once, or a malformed request. */
  | "bad_input";

/** A listener's current connections and its cumulative disconnects. */
export interface HttpListenerStats {
  readonly connections: number;
  readonly disconnects: Readonly<Record<DisconnectReason, number>>;
}

/**
 * The state needed to enforce the limits on one connection. Only the table may write `inputBytes`, and `caller`, which
 * is the key of a pool. The code that serves the connection maintains `active`, `idleSinceMs` and `stalledSinceMs`.
 */
export interface HttpConnection {
  /** The caller's address. */
  readonly host: string;
  /** The caller that first authenticated on it; the address until then, and on the peer port. */
  caller: string;
  readonly openedAtMs: number;
  readonly close: () => void;
  /** Whether it has TLS state or an inner server (see peers/dialer.ts), whose memory outlives the connection. */
  isCostly: boolean;
  /** What it has sent while unauthenticated. */
  inputBytes: number;
  /** The number of active requests. */
  active: number;
  /** When its last request ended; null before the first. */
  idleSinceMs: number | null;
  /** When the client stopped reading; null while it reads. */
  stalledSinceMs: number | null;
}

/** A set of weighted connections, grouped by a key: the address, or the caller. */
class Pool {
  readonly #groups = new Map<string, { weight: number; readonly members: Set<HttpConnection> }>();
  readonly weights = new Map<HttpConnection, number>();
  total = 0;

  constructor(private readonly keyOf = ({ host }: HttpConnection): string => host) {}

  weightOf(key: string): number {
    return this.#groups.get(key)?.weight ?? 0;
  }

  /** Adds a connection, or changes its weight. It is removed when its weight reaches zero. */
  add(connection: HttpConnection, delta: number): void {
    const key = this.keyOf(connection);
    const group = this.#groups.get(key) ?? { weight: 0, members: new Set() };
    const newWeight = (this.weights.get(connection) ?? 0) + delta;
    this.total += delta;
    group.weight += delta;
    this.weights.set(connection, newWeight);
    this.#groups.set(key, group);
    group.members.add(connection);
    if (newWeight > 0) return;

    this.weights.delete(connection);
    group.members.delete(connection);
    if (group.members.size === 0) this.#groups.delete(key);
  }

  delete(connection: HttpConnection): boolean {
    const weight = this.weights.get(connection);
    if (weight !== undefined) this.add(connection, -weight);
    return weight !== undefined;
  }

  /** Picks the oldest connection of the group with the highest rank, preferring an idle or stalled one. */
  pickVictim(rank: (key: string, weight: number) => number): HttpConnection | undefined {
    let highestRank = -Infinity;
    let members = new Set<HttpConnection>();
    for (const [key, group] of this.#groups) {
      const groupRank = rank(key, group.weight);
      if (groupRank <= highestRank) continue;
      highestRank = groupRank;
      members = group.members;
    }

    const idle = members.values().find(({ active, stalledSinceMs }) => active === 0 || stalledSinceMs !== null);
    return idle ?? members.values().next().value;
  }
}

/** Enforces `UNAUTHENTICATED_TLS_RATE` with one leaky bucket for each address, and one for all addresses together. */
class LeakyBuckets {
  /** The fill levels, in connections. An empty bucket has no entry. */
  readonly #levels = new Map<string, number>();
  #drainedAtMs = 0;

  charge(host: string, connections: number): void {
    for (const key of [host, ALL_HOSTS]) this.#levels.set(key, this.#levelOf(key) + connections);
  }

  admits(host: string): boolean {
    const { burst, totalFactor } = UNAUTHENTICATED_TLS_RATE;
    const hostLevel = this.#levelOf(host);
    // An address with an empty bucket is exempt from the shared limit, so that a flood from others cannot lock it out.
    if (hostLevel === 0) return true;
    return hostLevel < burst && this.#levelOf(ALL_HOSTS) < totalFactor * burst;
  }

  drain(nowMs: number): void {
    const { perSecond, totalFactor } = UNAUTHENTICATED_TLS_RATE;
    const drained = perSecond * (nowMs - this.#drainedAtMs) / 1000;
    for (const [host, level] of this.#levels) {
      const remaining = level - (host === ALL_HOSTS ? totalFactor * drained : drained);
      if (remaining > 0) this.#levels.set(host, remaining);
      else this.#levels.delete(host);
    }
    this.#drainedAtMs = nowMs;
  }

  #levelOf(key: string): number {
    return this.#levels.get(key) ?? 0;
  }
}

/**
 * The connections of an HTTP listener, in two pools with a limit each. A pool evicts only its own connections, so a
 * flood never disconnects an authenticated client.
 *
 * 1. A new connection is unauthenticated, and weighs its memory: a fixed amount plus its buffered bytes.
 * 2. While its address or that pool is over its limit, the heaviest address loses its oldest connection, if possible
 *    an idle one.
 * 3. TLS is costly even after the close. So an address that has often left without a credential gets no handshake until
 *    its leaky bucket has drained.
 * 4. A valid credential moves the connection to the trusted pool, which counts connections. While that or one caller is
 *    over its limit, the caller with the most loses one.
 * 5. Until then its input is limited, and with that the memory and the CPU time that it can cost.
 * 6. A periodic sweep closes those that send no request, are idle, or read nothing for too long.
 */
export class ConnectionTable {
  readonly #unauthenticated = new Pool();
  readonly #trusted = new Pool();
  /** The trusted connections, grouped by caller instead of by address. */
  readonly #callers = new Pool(({ caller }) => caller);
  readonly #disconnects = { no_request: 0, idle: 0, stalled: 0, displaced: 0, too_often: 0, bad_input: 0 };
  /** Counts the costly connections that have ended unauthenticated. */
  readonly #buckets = new LeakyBuckets();
  readonly #maxUnauthenticatedBytes: number;
  readonly #maxTrusted: number;

  constructor(private readonly limits: HttpListenerLimits) {
    const unauthenticatedSlots = Math.floor(
      Math.min(limits.maxConnections / 2, limits.unauthenticatedBytes / CONNECTION_BYTES),
    );
    this.#maxUnauthenticatedBytes = unauthenticatedSlots * CONNECTION_BYTES;
    this.#maxTrusted = limits.maxConnections - unauthenticatedSlots;
  }

  all(): HttpConnection[] {
    return [...this.#unauthenticated.weights.keys(), ...this.#trusted.weights.keys()];
  }

  stats(): HttpListenerStats {
    return { connections: this.#unauthenticated.weights.size + this.#trusted.total, disconnects: this.#disconnects };
  }

  /** Adds an unauthenticated connection, and evicts others if the pool overflows. */
  add(host: string, nowMs: number, close: () => void): HttpConnection {
    const connection = {
      host,
      caller: host,
      openedAtMs: nowMs,
      close,
      isCostly: false,
      inputBytes: 0,
      active: 0,
      idleSinceMs: null,
      stalledSinceMs: null,
    };

    this.#unauthenticated.add(connection, CONNECTION_BYTES);
    this.#evictUnauthenticated(host);
    return connection;
  }

  /** Whether a connection is open, and has shown no valid credential. */
  isUnauthenticated(connection: HttpConnection): boolean {
    return this.#unauthenticated.weights.has(connection);
  }

  /** Counts the bytes that are buffered for an unauthenticated connection. A negative number releases them. */
  hold(connection: HttpConnection, bytes: number): void {
    if (!this.isUnauthenticated(connection)) return;
    this.#unauthenticated.add(connection, bytes);
    this.#evictUnauthenticated(connection.host);
  }

  /** Counts the input of an unauthenticated connection, and closes one that exceeds its limit. */
  countInput(connection: HttpConnection, bytes: number): void {
    if (!this.isUnauthenticated(connection)) return;
    connection.inputBytes += bytes;
    if (connection.inputBytes <= this.limits.unauthenticatedInputBytes) return;

    // All of this input may have been buffered, and is freed as late as the rest of a costly connection.
    if (connection.isCostly) this.#buckets.charge(connection.host, connection.inputBytes / CONNECTION_BYTES);
    this.refuseInput(connection);
  }

  /** Whether a client should be asked to reconnect, so that an honest one never reaches the limit on its input. */
  isNearInputLimit(connection: HttpConnection): boolean {
    const isHalfUsed = connection.inputBytes > this.limits.unauthenticatedInputBytes / 2;
    return isHalfUsed && this.isUnauthenticated(connection);
  }

  /** Closes a connection for what it has sent. Input that was already received may cause further calls. */
  refuseInput(connection: HttpConnection): void {
    const isOpen = this.isUnauthenticated(connection) || this.#trusted.weights.has(connection);
    if (isOpen) this.#disconnect(connection, "bad_input");
  }

  /** Records that a connection has shown a valid credential. Over a limit, the caller with the most loses one. */
  trust(connection: HttpConnection, caller = connection.host): void {
    if (!this.#unauthenticated.delete(connection)) return;
    connection.caller = caller;
    this.#trusted.add(connection, 1);
    this.#callers.add(connection, 1);

    const isPoolOverLimit = this.#trusted.total > this.#maxTrusted;
    const isCallerOverLimit = this.#callers.weightOf(caller) > MAX_CALLER_CONNECTIONS;
    if (!isPoolOverLimit && !isCallerOverLimit) return;
    this.#disconnect(this.#callers.pickVictim((_, weight) => weight), "displaced");
  }

  /** Forgets a closed connection. One that was costly and never authenticated counts against its address. */
  delete(connection: HttpConnection): void {
    // Only an unauthenticated connection has a weight in this pool.
    const heldBytes = this.#unauthenticated.weights.get(connection);
    this.#unauthenticated.delete(connection);
    this.#trusted.delete(connection);
    this.#callers.delete(connection);
    if (heldBytes === undefined || !connection.isCostly) return;

    // A connection with unread responses leaves more garbage, and counts as several.
    this.#buckets.charge(connection.host, heldBytes / CONNECTION_BYTES);
  }

  /**
   * Returns whether a new connection may get TLS state or an inner server, and closes it if not. An address without
   * recent connections always may.
   */
  admitCostly(connection: HttpConnection): boolean {
    if (connection.isCostly) return true;
    const isAdmitted = this.#buckets.admits(connection.host);
    if (!isAdmitted) this.#disconnect(connection, "too_often");
    connection.isCostly = isAdmitted;
    return isAdmitted;
  }

  /** Closes the connections that have exceeded a time limit. */
  closeExpired(nowMs: number): void {
    this.#buckets.drain(nowMs);
    for (const connection of this.all()) {
      const reason = this.#expiryReason(connection, nowMs);
      if (reason !== null) this.#disconnect(connection, reason);
    }
  }

  #expiryReason(connection: HttpConnection, nowMs: number): DisconnectReason | null {
    const { firstRequestMs, idleMs, stallMs, unauthenticatedMs } = this.limits;
    const { openedAtMs, active, idleSinceMs, stalledSinceMs } = connection;
    const ageMs = nowMs - openedAtMs;

    // These two limits come first, because they apply even while a request is active.
    if (stalledSinceMs !== null && nowMs - stalledSinceMs > stallMs) return "stalled";
    if (this.#unauthenticated.weights.has(connection) && ageMs > unauthenticatedMs) return "no_request";

    // An active request, such as a stream, may take any time. The remaining limits bound the wait for a request.
    if (active > 0) return null;
    if (idleSinceMs === null) return ageMs > firstRequestMs ? "no_request" : null;
    return nowMs - idleSinceMs > idleMs ? "idle" : null;
  }

  /** Restores the limits of the unauthenticated pool, after `grownHost` has added to it. */
  #evictUnauthenticated(grownHost: string): void {
    const pool = this.#unauthenticated;
    const maxBytes = this.#maxUnauthenticatedBytes;
    // The limit for one address comes first, so that an address over its share displaces only its own connections.
    while (pool.weightOf(grownHost) > ADDRESS_SHARE * maxBytes) {
      this.#disconnect(pool.pickVictim((host) => host === grownHost ? 1 : 0), "displaced");
    }

    while (pool.total > maxBytes) {
      const victim = pool.pickVictim((host, bytes) => {
        // Rank known addresses below all others, so that a flood from many addresses cannot keep a member out.
        const isProtected = this.#trusted.weightOf(host) > 0 && bytes < PROTECTED_SHARE * maxBytes;
        return isProtected ? bytes - maxBytes : bytes;
      });
      this.#disconnect(victim, "displaced");
    }
  }

  #disconnect(connection: HttpConnection | undefined, reason: DisconnectReason): void {
    if (!connection) return;
    this.#disconnects[reason] += 1;
    this.delete(connection);
    connection.close();
  }
}
