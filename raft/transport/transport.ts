/**
 * The `RaftTransport` over HTTP. It owns the listener and one `Peer` for each other node. Besides Raft's messages, it
 * carries the application's own traffic: one-way notes, named calls, and downloads.
 *
 * @module
 */
import {
  type Clock,
  every,
  type HostPort,
  invariant,
  type Random,
  Scope,
  systemClock,
  systemRandom,
  Watchdog,
} from "../../base/mod.ts";
import type { Incarnation, Message, NodeId } from "../core/mod.ts";
import type { RaftTransport, TransportEvents } from "../ports.ts";
import { Authenticator } from "./auth.ts";
import { type CalledPeer, type CallTimeout, PeerClient } from "./client.ts";
import { isNodeId } from "./codec.ts";
import { type PeerDialer, type PeerListener, PLAINTEXT_DIALER } from "./dialer.ts";
import { PeerHandler, type PeerServices } from "./handler.ts";
import { type HttpTransportLimits, limitsFrom } from "./limits.ts";
import type { MemberKeys } from "./member_keys.ts";
import { Peer, type PeerCallbacks, type PeerStats } from "./peer.ts";
import {
  CALL_PATH,
  DOWNLOAD_PATH,
  parseAddress,
  type PeerContext,
  randomToken,
  type ServePeer,
  type VersionRange,
} from "./protocol.ts";

export interface HttpTransportOptions extends PeerCallbacks, PeerServices {
  readonly nodeId: NodeId;
  /** The identity of this node's data directory. */
  readonly incarnation: Incarnation;
  /** The cluster's id; nodes of another cluster are refused. */
  readonly clusterId: string;
  /** The cluster secret, or a function that returns it if it can be rotated. */
  readonly secret: Uint8Array | (() => Uint8Array);
  /** The members' keys. With them, the secret only lets new nodes ask to join. */
  readonly keys?: MemberKeys;
  /**
   * The versions of the application's protocol that this node speaks. Two nodes accept each other if they share one.
   *
   * @default {{ min: 1, max: 1 }}
   */
  readonly versions?: VersionRange;
  /** Where to listen; port 0 picks a free one. Without it only `handler` serves. */
  readonly listen?: HostPort;
  /**
   * The host names by which peers call this node, besides `localhost` and IP addresses. Other names are refused, to
   * prevent DNS rebinding.
   *
   * @default {that of `listen`}
   */
  readonly names?: readonly string[];
  /**
   * How to listen and connect, for example with TLS.
   *
   * @default {PLAINTEXT_DIALER}
   */
  readonly wire?: PeerDialer;
  readonly clock?: Clock;
  readonly random?: Random;
  /** Overrides of the default limits. */
  readonly limits?: Partial<HttpTransportLimits>;
}

/**
 * Creates a transport that needs only `Deno.serve` and `fetch`.
 *
 * @throws {TypeError} When the secret or the cluster's id is empty.
 *
 * @example Usage
 * ```ts
 * import { createHttpTransport } from "./transport.ts";
 *
 * const transport = createHttpTransport({
 *   nodeId: 1,
 *   incarnation: 7,
 *   clusterId: "example",
 *   secret: crypto.getRandomValues(new Uint8Array(32)),
 *   listen: { host: "127.0.0.1", port: 0 },
 * });
 * await transport.start({ message: () => {}, gone: () => {}, present: () => {} });
 * transport.setPeers(new Map([[2, "127.0.0.1:7402"]]));
 * await transport.stop();
 * ```
 */
export function createHttpTransport(options: HttpTransportOptions): HttpTransport {
  const { nodeId, secret, clusterId } = options;
  if (!isNodeId(nodeId)) throw new RangeError(`Node ID ${nodeId} is out of range (1 to 1000)`);
  if (clusterId === "") throw new TypeError("Cluster id is empty");
  if (typeof secret !== "function" && secret.length === 0) throw new TypeError("Secret is empty");
  return new HttpTransport(options);
}

/**
 * Raft over HTTP/2. Request bodies stall in Deno's client, so each node opens one stream to each peer, and that peer's
 * messages come in the response.
 *
 * A request and the headers of its response are authenticated by HMAC or by member keys. The frames of a stream are
 * not: only TLS protects against an attacker who can write into a connection.
 */
export class HttpTransport implements RaftTransport {
  /** Serves peers' requests, for mounting in another server. */
  readonly handler: ServePeer;
  readonly #options: HttpTransportOptions;
  readonly #context: PeerContext;
  readonly #dialer: PeerDialer;
  readonly #client: PeerClient;
  readonly #scope = new Scope();
  /** The nodes given to `setPeers`, and any other ("unlisted") nodes that call this one. */
  readonly #peers = new Map<NodeId, Peer>();
  #addresses: ReadonlyMap<NodeId, string> = new Map();
  /** Null before the start and after the stop. */
  #events: TransportEvents | null = null;
  #listener: PeerListener | null = null;

  constructor(options: HttpTransportOptions) {
    const { clusterId, nodeId, incarnation, secret, listen, versions = { min: 1, max: 1 } } = options;
    const { keys = null, clock = systemClock(), random = systemRandom() } = options;
    const limits = limitsFrom(options.limits);
    const authenticator = new Authenticator({
      ...limits,
      secret: typeof secret === "function" ? secret : () => secret,
      keys,
      clock,
    });
    const self = { clusterId, nodeId, incarnation, bootId: randomToken() };
    this.#options = options;
    this.#context = { self, versions, authenticator, keys, limits, clock, random };
    this.#dialer = options.wire ?? PLAINTEXT_DIALER;
    this.#client = new PeerClient(this.#context, this.#dialer);
    this.handler = new PeerHandler(this.#context, {
      ...options,
      names: options.names ?? (listen ? [listen.host] : []),
      isServing: () => this.#events !== null,
      peerOf: (id) => this.#peerOf(id),
    }).serve;

    // The port closes first, so that a peer whose stream ends finds this node down at once.
    this.#scope.onAbort(() => this.#listener?.close());
    this.#scope.onAbort(() =>
      Promise.all(this.#peers.values().map((peer) => peer.stop())).finally(() => this.#client.close())
    );
  }

  /** Returns the listen address; null before the start, or without `listen`. */
  address(): HostPort | null {
    if (this.#events === null) return null;
    return this.#listener?.address ?? null;
  }

  stats(): ReadonlyMap<NodeId, PeerStats> {
    return new Map([...this.#peers].map(([id, peer]) => [id, peer.stats()]));
  }

  async start(events: TransportEvents): Promise<void> {
    invariant(!this.#events && !this.#scope.signal.aborted, "a transport starts once");
    this.#events = events;
    const { listen } = this.#options;
    const listener = listen ? await this.#dialer.listen(listen, this.handler) : null;
    // stop() may have been called while the port was being opened.
    if (this.#scope.signal.aborted) return await listener?.close();
    this.#listener = listener;

    const { clock, limits } = this.#context;
    this.#scope.onAbort(every(clock, limits.pingIntervalMs, () => this.#tick()).cancel);
    this.setPeers(this.#addresses);
  }

  stop(): Promise<void> {
    this.#events = null;
    return this.#scope.close();
  }

  /** Sets the peers from which this node requests streams, once it has started. Its own address is ignored. */
  setPeers(addresses: ReadonlyMap<NodeId, string>): void {
    // Validate all addresses before changing anything.
    for (const address of addresses.values()) parseAddress(address);
    this.#addresses = new Map(addresses);
    if (this.#events === null) return;
    for (const id of new Set([...this.#peers.keys(), ...addresses.keys()])) {
      if (id === this.#options.nodeId) continue;
      this.#peerOf(id)?.setAddress(addresses.get(id) ?? null);
    }
  }

  /** Sends a message without waiting. One for an unknown node is dropped, like any that cannot be delivered. */
  send(message: Message): void {
    this.#peers.get(message.to)?.send(message);
  }

  /** Emits `gone` if the node's port refuses connections, and otherwise `present`, even for an unknown node. */
  probe(id: NodeId): void {
    invariant(this.#events !== null || this.#scope.signal.aborted, "a transport probes once it has started");
    const peer = this.#peers.get(id);
    if (peer) peer.probe();
    else this.#events?.present(id);
  }

  /**
   * Sends opaque bytes to a peer's `onNote`, in order with other notes. They are dropped if there is no stream to the
   * peer or its queue is full.
   */
  note(id: NodeId, data: Uint8Array): void {
    const { maxNoteBytes } = this.#context.limits;
    invariant(data.length <= maxNoteBytes, `a note has at most ${maxNoteBytes} bytes, got ${data.length}`);
    this.#peers.get(id)?.outbox.send({ kind: "note", data });
  }

  /**
   * Makes a named call to a node, member or not, and returns the authenticated response.
   *
   * @throws {HandshakeRefusedError} If the peer refused the call or failed authentication.
   */
  call(peer: CalledPeer, name: string, body: Uint8Array<ArrayBuffer>, timeout: CallTimeout): Promise<Uint8Array> {
    return this.#client.post(peer, CALL_PATH + name, body, timeout);
  }

  /**
   * Downloads a named resource that is too large for a call. The sender is authenticated, the content is not, and the
   * consumer must check that it is complete. `idleTimeoutMs` limits the wait for the response and for each chunk.
   * With `reusesBuffer`, which is much cheaper, a chunk is valid only until the next is requested.
   *
   * @throws {HandshakeRefusedError} If the peer refused the request or failed authentication.
   */
  async *download(
    peer: CalledPeer,
    name: string,
    { idleTimeoutMs, signal, reusesBuffer = false }: {
      readonly idleTimeoutMs: number;
      readonly signal?: AbortSignal | undefined;
      readonly reusesBuffer?: boolean;
    },
  ): AsyncGenerator<Uint8Array<ArrayBuffer>> {
    using watchdog = new Watchdog(this.#context.clock, signal);
    const why = `${peer.address} sent no data for ${idleTimeoutMs} ms`;
    watchdog.arm(idleTimeoutMs, why);
    const path = DOWNLOAD_PATH + name;
    const { chunks } = await this.#client.open(peer, path, watchdog.signal, { reusesBuffer });
    watchdog.arm(idleTimeoutMs, why);
    for await (const chunk of chunks) {
      // The time that the consumer spends on a chunk is not idle time.
      watchdog.disarm();
      yield chunk;
      watchdog.arm(idleTimeoutMs, why);
    }
  }

  /** Creates the peer if it is new. Returns null for an unlisted node beyond `maxUnlistedPeers`. */
  #peerOf(id: NodeId): Peer | null {
    const known = this.#peers.get(id);
    if (known) return known;
    const isUnlisted = (id: NodeId): boolean => !this.#addresses.has(id);
    const unlisted = [...this.#peers.keys()].filter(isUnlisted).length;
    if (isUnlisted(id) && unlisted >= this.#context.limits.maxUnlistedPeers) return null;

    const peer = new Peer(id, this.#context, this.#client, {
      ...this.#options,
      message: (message) => this.#events?.message(message),
      gone: (id) => this.#events?.gone(id),
      present: (id) => this.#events?.present(id),
    });
    this.#peers.set(id, peer);
    return peer;
  }

  #tick(): void {
    for (const [id, peer] of this.#peers) {
      // Stop sending to a removed member. This waits for the tick, because a leader that removes itself still needs the
      // responses to its last entry.
      const { keys } = this.#context;
      const isRemoved = keys !== null && keys.memberOf(id) === null;
      if (isRemoved) peer.outbox.close();
      peer.tick();
      if (peer.isUnused) this.#peers.delete(id);
    }
  }
}
