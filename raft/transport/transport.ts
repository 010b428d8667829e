import {
  type Clock,
  every,
  type HostPort,
  invariant,
  type Random,
  type RawHandler,
  systemClock,
  systemRandom,
  type Timer,
} from "../../base/mod.ts";
import type { Incarnation, NodeId } from "../core/mod.ts";
import type { RaftTransport, TransportEvents } from "../ports.ts";
import { createAuthenticator, type MemberKeys } from "./auth.ts";
import {
  callByName,
  type CalledPeer,
  type NamedCallOptions,
  openDownload,
  type PeerDownloadOptions,
} from "./call.ts";
import {
  createPlaintextDialer,
  type PeerContext,
  type PeerDialer,
  type PeerListener,
} from "./dialer.ts";
import { isNodeId } from "./frame.ts";
import {
  type CallHandler,
  createPeerHandler,
  type DownloadHandler,
} from "./handler.ts";
import {
  acceptStream,
  createPeers,
  getOrCreatePeer,
  type Peers,
  type PeerStats,
  peerStatsOf,
  probePeer,
  receiveFromPeer,
  sendNoteToPeer,
  sendToPeer,
  setPeerAddresses,
  stopPeers,
  tickPeers,
} from "./peer.ts";
import {
  type HandshakeRefusal,
  type HttpTransportLimits,
  limitsFrom,
  parseAddress,
  randomToken,
} from "./peer_protocol.ts";

/** Options for {@linkcode createHttpTransport}. */
export interface HttpTransportOptions {
  /** This node's id. */
  readonly nodeId: NodeId;
  /** The identity of this node's data directory. */
  readonly incarnation: Incarnation;
  /** The cluster's id; nodes of another cluster are refused. */
  readonly clusterId: string;
  /** The cluster secret, or a function that returns it if it can be rotated. */
  readonly secret: Uint8Array | (() => Uint8Array);
  /**
   * The members' keys. With them, the secret only lets new nodes ask to join.
   *
   * @default {members authenticate by the secret}
   */
  readonly keys?: MemberKeys;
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
   * @default {plaintext}
   */
  readonly wire?: PeerDialer;
  /** @default {systemClock()} */
  readonly clock?: Clock;
  /** @default {systemRandom()} */
  readonly random?: Random;
  /** Overrides of the default limits. */
  readonly limits?: Partial<HttpTransportLimits>;
  /** Called when a peer refuses this node or fails authentication: once per reason, until a stream is established. */
  readonly onRefused?: (peer: NodeId, reason: HandshakeRefusal) => void;
  /** Receives the description of a problem with a peer, for logging. */
  readonly onTrouble?: (peer: NodeId, what: string) => void;
  /** Receives notes from peers: see {@linkcode HttpTransport.note}. */
  readonly onNote?: (peer: NodeId, data: Uint8Array) => void;
  /** Handles named calls from authenticated nodes. */
  readonly onCall?: CallHandler;
  /** Serves downloads to authenticated members. */
  readonly onDownload?: DownloadHandler;
}

/** A {@linkcode RaftTransport} over HTTP. */
export interface HttpTransport extends RaftTransport {
  /** The handler for peer requests, for mounting in another server. */
  readonly handler: RawHandler;
  /** Returns the listen address; null before the start, or without `listen`. */
  address(): HostPort | null;
  /**
   * Makes a named call to a node, member or not, and returns the authenticated response. Used for requests other than
   * Raft messages.
   */
  call(
    peer: CalledPeer,
    name: string,
    body: Uint8Array<ArrayBuffer>,
    timeouts: NamedCallOptions,
  ): Promise<Uint8Array>;
  /**
   * Downloads a named resource that is too large for a call. The sender is authenticated, the content is not.
   */
  download(
    peer: CalledPeer,
    name: string,
    timeouts: PeerDownloadOptions,
  ): AsyncGenerator<Uint8Array<ArrayBuffer>>;
  /**
   * Sends opaque bytes to a peer's application layer, in order with other notes. They are dropped if there is no
   * stream to the peer or its queue is full.
   */
  note(peer: NodeId, data: Uint8Array): void;
  /** Returns the traffic statistics of each peer. */
  stats(): ReadonlyMap<NodeId, PeerStats>;
}

function checkOptions(options: HttpTransportOptions): void {
  const { nodeId, secret, clusterId } = options;
  if (!isNodeId(nodeId)) {
    throw new RangeError(`Node id ${nodeId} is not 1 to 1000`);
  }
  if (clusterId === "") throw new TypeError("Cluster id is empty");
  if (typeof secret !== "function" && secret.length === 0) {
    throw new TypeError("Secret is empty");
  }
}

/**
 * Creates an HTTP transport that needs only Deno's own server and client.
 *
 * Large request bodies stall in Deno's client. So each node opens a stream to every peer, and receives that peer's
 * messages in the response. Snapshot chunks use a second stream, which the receiver opens on demand. Each stream has
 * its own connection and is read directly from the socket. It is also written directly if the server can hand over
 * its sockets (see `RawHandlerInfo`), and the two main streams of a pair then move onto one upgraded connection.
 * Requests use HTTP/2.
 *
 * Requests and a stream's hello are authenticated by HMAC or by member keys. Later frames are not: only TLS protects
 * against an attacker who can write into a connection.
 *
 * @param options This node's identity and listen address.
 * @returns The transport.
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
export function createHttpTransport(
  options: HttpTransportOptions,
): HttpTransport {
  const node = createTransportState(options);
  const { peers } = node;
  return {
    handler: node.handler,
    address: () => node.listener?.address ?? null,
    stats: () =>
      new Map([...peers.byId].map(([id, peer]) => [id, peerStatsOf(peer)])),
    start: (events) => startTransport(node, events, options.listen),
    send: (message) => {
      const peer = peers.byId.get(message.to);
      if (peer !== undefined) sendToPeer(peer, message);
    },
    setPeers: (addresses) => setAddresses(node, addresses),
    probe: (id) => probe(node, id),
    call: (peer, name, body, timeouts) =>
      callByName(peers.context, peer, name, body, timeouts),
    download: (peer, name, timeouts) =>
      openDownload(peers.context, peer, name, timeouts),
    note: (id, data) => {
      const peer = peers.byId.get(id);
      if (peer !== undefined) sendNoteToPeer(peer, data);
    },
    stop: () => stopTransport(node),
  };
}

/** The state of a transport. */
interface TransportState {
  readonly peers: Peers;
  readonly handler: RawHandler;
  /** The members' latest addresses. They are applied once the transport has started. */
  addresses: ReadonlyMap<NodeId, string>;
  /** The node's callbacks; null before the start and after the stop. */
  events: TransportEvents | null;
  stopped: boolean;
  listener: PeerListener | null;
  timer: Timer | null;
}

function createTransportState(options: HttpTransportOptions): TransportState {
  checkOptions(options);
  const context = createContext(options, {
    message: (message) => node.events?.message(message),
    gone: (peer) => node.events?.gone(peer),
    present: (peer) => node.events?.present(peer),
  });
  const peers = createPeers(context);
  const handler = createPeerHandler({
    ...context,
    names: namesOf(options),
    isServing: () => node.events !== null,
    onCall: options.onCall ?? null,
    onDownload: options.onDownload ?? null,
    openOutgoingStream: ({ from, bootId }, channel, hello) => {
      const peer = getOrCreatePeer(peers, from);
      return peer === null ? null : acceptStream(peer, channel, hello, bootId);
    },
    onMessage: (message) => {
      const peer = getOrCreatePeer(peers, message.from);
      if (peer !== null) receiveFromPeer(peer, message);
    },
  });
  const node: TransportState = {
    peers,
    handler,
    addresses: new Map(),
    events: null,
    stopped: false,
    listener: null,
    timer: null,
  };
  return node;
}

function namesOf(
  { listen, names = listen ? [listen.host] : [] }: HttpTransportOptions,
): ReadonlySet<string> {
  return new Set(["localhost", ...names.map((name) => name.toLowerCase())]);
}

function createContext(
  options: HttpTransportOptions,
  events: TransportEvents,
): PeerContext {
  const { clusterId, nodeId, incarnation, secret } = options;
  const clock = options.clock ?? systemClock();
  const keys = options.keys ?? null;
  const limits = limitsFrom(options.limits);
  return {
    self: { clusterId, nodeId, incarnation, bootId: randomToken() },
    authenticator: createAuthenticator({
      ...limits,
      secret: typeof secret === "function" ? secret : () => secret,
      keys,
      clock,
    }),
    keys,
    wire: options.wire ?? createPlaintextDialer(),
    limits,
    clock,
    random: options.random ?? systemRandom(),
    events,
    onNote: options.onNote ?? (() => {}),
    onRefused: options.onRefused ?? (() => {}),
    onTrouble: options.onTrouble ?? (() => {}),
  };
}

async function startTransport(
  node: TransportState,
  events: TransportEvents,
  listen: HostPort | undefined,
): Promise<void> {
  const begun = node.events !== null || node.stopped;
  invariant(!begun, "a transport starts once");
  node.events = events;
  if (listen !== undefined) await startListening(node, listen);
  if (node.stopped) return;
  const { clock, limits } = node.peers.context;
  node.timer = every(clock, limits.pingIntervalMs, () => tickPeers(node.peers));
  setPeerAddresses(node.peers, node.addresses);
}

async function startListening(
  node: TransportState,
  listen: HostPort,
): Promise<void> {
  const { wire } = node.peers.context;
  node.listener = await wire.listen(listen, node.handler);
  // A stop() during the await found no listener to close.
  if (node.stopped) await closeListener(node);
}

async function closeListener(node: TransportState): Promise<void> {
  const { listener } = node;
  node.listener = null;
  await listener?.close();
}

function setAddresses(
  node: TransportState,
  addresses: ReadonlyMap<NodeId, string>,
): void {
  for (const address of addresses.values()) parseAddress(address);
  node.addresses = new Map(addresses);
  if (node.events !== null) setPeerAddresses(node.peers, node.addresses);
}

function probe({ events, peers, stopped }: TransportState, id: NodeId): void {
  invariant(
    events !== null || stopped,
    "a transport probes once it has started",
  );
  const peer = peers.byId.get(id);
  if (peer !== undefined) probePeer(peer);
  else events?.present(id);
}

async function stopTransport(node: TransportState): Promise<void> {
  if (node.stopped) return;
  node.stopped = true;
  node.events = null;
  node.timer?.cancel();
  await stopPeers(node.peers);
  await closeListener(node);
}
