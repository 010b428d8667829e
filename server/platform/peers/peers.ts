/**
 * Shares the peer port between Raft and the features. Besides Raft's messages, it carries:
 *
 * - calls: a request with a response (`define`);
 * - notes: one-way messages that may be lost (`defineNote`);
 * - downloads: streams of bytes (`downloads` and `download`).
 *
 * Call `loadKeys`, then `listen`, and only then start Raft on `transport`. Calls and notes can be defined at any time.
 *
 * @module
 */
import { decodeJson, encodeJson, messageOf, pause, present, type Scope, systemClock } from "../../../base/mod.ts";
import type { Index, Message, NodeId, RaftTransport, TransportEvents } from "../../../raft/mod.ts";
import {
  type CalledPeer,
  type CallingNode,
  createHttpTransport,
  type HttpTransport,
} from "../../../raft/transport/mod.ts";
import type { NodeConfig } from "../config/node_config.ts";
import type { HttpListenerStats } from "../http/connection_table.ts";
import { Problem } from "../http/problem.ts";
import { logger } from "../observe/logger.ts";
import { LEVELS } from "../state/level.ts";
import { logTlsFailures } from "../tls/handshake_log.ts";
import type { TlsStore } from "../tls/store.ts";
import { type CallResponse, decodeCallResponse, failureResponse } from "./call_response.ts";
import { createPeerDialer } from "./dialer.ts";
import { type KeyRing, openKeyRing } from "./key_ring.ts";
import { type KnownMember, KnownMembers, type MemberList } from "./known_members.ts";
import { RaftTraffic } from "./raft_traffic.ts";

/** The minimum interval between two searches for a newer member list, and the timeout of one query. */
const SEARCH_INTERVAL_MS = 1000;
/** A download that receives nothing for this long counts as frozen or dead. */
const DOWNLOAD_IDLE_TIMEOUT_MS = 30_000;
const MAX_NOTE_BYTES = 64 * 1024;
const LOG = logger("node");

/**
 * Calls a function on another node.
 *
 * @throws {Problem} What the function threw there. Any other error means that there was no response.
 */
export type RemoteCall<I, O> = (
  peer: CalledPeer,
  input: I,
  options: { readonly timeoutMs: number; readonly signal?: AbortSignal },
) => Promise<O>;

/** Sends a one-way message to each of the members, without any guarantee of delivery. */
export type SendNote<T> = (members: readonly { readonly id: NodeId }[], value: T) => void;

/** Opens the download with this name; null if the provider does not know the name. */
type Download = (name: string) => Promise<ReadableStream<Uint8Array<ArrayBuffer>> | null>;

/** This node's connections to the other members: Raft's messages, calls, notes and downloads. */
export class Peers {
  readonly membership: KnownMembers;
  readonly traffic = new RaftTraffic();
  /** Event handlers. Each has one owner, which assigns it. */
  readonly on = {
    /** A peer's process was found to be up or down. */
    presence: (_peer: NodeId, _isPresent: boolean): void => {},
    /** A peer says that this node was removed. */
    removed: (): void => {},
  };
  /** The providers of downloads, which features add. The first that knows a name serves it. */
  readonly downloads: Download[] = [];
  /** The peer port's connection statistics; null until it is open. Only `listen` assigns this field. */
  listenerStats: () => HttpListenerStats | null = () => null;
  readonly #config: NodeConfig;
  readonly #calls = new Map<string, (body: Uint8Array, caller: CallingNode) => unknown>();
  readonly #notes = new Map<string, (value: never, from: NodeId) => void>();
  /** The members that were found at another address than the member list has. */
  readonly #addressOverrides = new Map<NodeId, { readonly from: KnownMember; readonly to: string }>();
  readonly #queryMembers = this.define("members", (_input: null) => this.committedMembers());
  #keys: KeyRing | null = null;
  #http: HttpTransport | null = null;
  /** Null while Raft is not running. Calls are served regardless. */
  #events: TransportEvents | null = null;
  /** Set by `isolate()`. */
  #isIsolated = false;
  #isSearching = false;

  constructor(config: NodeConfig, private readonly scope: Scope, commitIndex: () => Index) {
    this.#config = config;
    this.membership = new KnownMembers({
      id: config.node.id,
      pairs: () => this.#keys?.pairs() ?? [],
      commitIndex,
      onUnknownPeer: () => this.scope.spawn((signal) => this.#searchMembers(signal)),
    });
  }

  /** Raft's transport. It exists before the port is open, because opening needs the identity from Raft's log. */
  readonly transport: RaftTransport = {
    start: (events) => {
      this.#events = events;
      return Promise.resolve();
    },
    send: (message) => this.#send(message),
    setPeers: (_peers, configuration) => {
      if (configuration !== undefined) this.membership.follow(configuration);
      this.#updatePeers();
    },
    probe: (peer) => this.http.probe(peer),
    stop: async () => {
      this.#events = null;
      await this.#http?.stop();
    },
  };

  /** The underlying transport. Throws before `listen` has created it. */
  get http(): HttpTransport {
    return present(this.#http, "an open peer port");
  }

  /** The key that the node presents when it bootstraps or joins. */
  get publicKey(): string {
    return present(this.#keys?.pairs()[0], "a key pair").publicKey;
  }

  /** Loads the node's member keys, or generates them at its first start. */
  async loadKeys(): Promise<void> {
    this.#keys = await openKeyRing(this.#config.node.dataDir);
  }

  /**
   * Opens the peer port.
   *
   * @param incarnation Identifies this node's data directory, and so tells it from an earlier node with the same ID.
   * @param secret Authenticates the nodes that are not members yet.
   */
  async listen(incarnation: number, secret: () => Uint8Array, tls: TlsStore | null): Promise<void> {
    const { node, cluster, raft } = this.#config;
    const { host, port } = raft.listen;
    const clock = systemClock();
    this.#http = createHttpTransport({
      nodeId: node.id,
      incarnation,
      clusterId: cluster.name,
      secret,
      versions: LEVELS,
      keys: this.membership,
      listen: { host, port },
      names: [host, raft.advertise.host],
      limits: { maxNoteBytes: MAX_NOTE_BYTES },
      wire: createPeerDialer({
        clock,
        tls,
        onTlsFailure: logTlsFailures("peers", clock),
        onListening: (stats) => {
          this.listenerStats = stats;
        },
      }),
      onRefused: (peer, reason) => {
        if (reason === "removed") return this.on.removed();
        // Temporary: the peer is still bootstrapping, or its membership is slightly behind.
        if (reason !== "unknown_member") {
          LOG.warning("peer_connection_rejected", "Peer rejected this node's connection", { peer, reason });
        }
      },
      onProblem: (peer, message) =>
        LOG.info("peer_connection_failed", "Connection to a peer failed", { peer, reason: message }),
      onNote: (peer, data) => {
        const [name, value] = decodeJson<[string, never]>(data);
        // A note of an unknown kind is ignored, which is safe because any note may be lost.
        this.#notes.get(name)?.(value, peer);
      },
      onDownload: (name) => this.#serveDownload(name),
      onCall: async (name, body, caller) => encodeJson(await this.serveCall(name, body, caller)),
    });
    await this.#http.start(this.#transportEvents());
  }

  /** Forwards the transport's events to Raft while it runs, and changes of presence to their handler too. */
  #transportEvents(): TransportEvents {
    return {
      message: (message) => {
        this.traffic.countReceived();
        if (!this.#isIsolated) this.#events?.message(message);
      },
      gone: (peer) => {
        this.#events?.gone(peer);
        this.on.presence(peer, false);
      },
      present: (peer) => {
        this.#events?.present(peer);
        this.on.presence(peer, true);
      },
    };
  }

  /**
   * Registers a remote procedure, and returns the function that calls it on a member. Input and output travel as JSON,
   * and are not validated, since peers are authenticated. A peer may be one version older, so a new field is optional.
   */
  define<I, O>(
    name: string,
    serve: (input: I, caller: CallingNode) => O | Promise<O>,
    { allowsNonMembers = false } = {},
  ): RemoteCall<I, O> {
    this.#calls.set(name, (body, caller) => {
      if (caller.isMember || allowsNonMembers) return serve(decodeJson(body), caller);
      throw new Problem("forbidden", `Node ${caller.id} is not a member of the cluster and can only request to join`);
    });
    return async ({ id, address }, input, options) => {
      const bytes = await this.http.call({ id, address }, name, encodeJson(input), options);
      return decodeCallResponse<O>(bytes);
    };
  }

  /**
   * Registers the receiver of a kind of note, and returns the function that sends one. A note uses Raft's open streams,
   * so it costs far less than a call. It is dropped if there is no stream, or if it is too large.
   */
  defineNote<T>(name: string, receive: (value: T, from: NodeId) => void): SendNote<T> {
    this.#notes.set(name, receive);
    return (members, value) => {
      const note = encodeJson([name, value]);
      if (note.length > MAX_NOTE_BYTES) return;
      for (const { id } of members) this.#http?.note(id, note);
    };
  }

  /** Streams a download from a peer's providers. It fails if the peer stops sending. */
  download(
    { id, address }: CalledPeer & { readonly id: NodeId },
    name: string,
    signal?: AbortSignal,
    { reusesBuffer = false } = {},
  ): AsyncIterable<Uint8Array> {
    return this.http.download({ id, address }, name, { idleTimeoutMs: DOWNLOAD_IDLE_TIMEOUT_MS, signal, reusesBuffer });
  }

  /** Returns only a committed member list: a returning member must not rely on one that may be rolled back. */
  committedMembers(): MemberList {
    if (this.membership.isCommitted()) return this.membership.current();
    throw new Problem("busy", "A membership change is in progress; try again");
  }

  /**
   * Adopts a peer's member list. A node receives only over streams that it opens, so a node that just joined or was
   * down must know the leader before it can receive from it.
   */
  learnMembers(list: MemberList): void {
    this.membership.learn(list);
    this.#updatePeers();
  }

  /** Calls a member at another address, until its address in the member list changes. */
  learnMove(from: KnownMember, to: string): void {
    this.#addressOverrides.set(from.id, { from, to });
    this.#updatePeers();
  }

  /** A member's new address while the member list still has the old one; else null. */
  movedTo(id: NodeId): string | null {
    return this.#addressOverrides.get(id)?.to ?? null;
  }

  /**
   * Stops all Raft traffic permanently. A removed node must not vote for a former member that is unaware of its
   * removal.
   */
  isolate(): void {
    this.#isIsolated = true;
    this.#http?.setPeers(new Map());
  }

  /** Runs a peer's call. Any error is returned to the peer, with a code. */
  async serveCall(name: string, body: Uint8Array, caller: CallingNode): Promise<CallResponse> {
    try {
      const serve = this.#calls.get(name);
      if (serve) return { ok: true, value: await serve(body, caller) };
      return { ok: false, code: "not_found", detail: `Unknown peer request "${name}"` };
    } catch (error) {
      return failureResponse(error);
    }
  }

  #send(message: Message): void {
    if (this.#isIsolated) return;
    this.traffic.countSent(message);
    this.http.send(message);
  }

  #others(): KnownMember[] {
    return this.membership.current().members.filter(({ id }) => id !== this.#config.node.id);
  }

  /** Gives the transport the current peer addresses, after dropping overrides that the member list has superseded. */
  #updatePeers(): void {
    for (const [id, { from }] of this.#addressOverrides) {
      const current = this.membership.memberOf(id);
      const isEntryUnchanged = current?.address === from.address && current.incarnation === from.incarnation;
      if (!isEntryUnchanged) this.#addressOverrides.delete(id);
    }
    if (this.#isIsolated) return;
    this.http.setPeers(new Map(this.#others().map(({ id, address }) => [id, this.movedTo(id) ?? address])));
  }

  async #serveDownload(name: string): ReturnType<Download> {
    for (const open of this.downloads) {
      const stream = await open(name);
      if (stream) return stream;
    }
    return null;
  }

  /** Queries the peers for a newer member list. An unknown node has connected, so this one may have missed a change. */
  async #searchMembers(signal: AbortSignal): Promise<void> {
    if (this.#isSearching) return;
    this.#isSearching = true;
    const { index } = this.membership.current();
    for (const member of this.#others()) {
      // The node is stopping, so the flag may stay set.
      if (signal.aborted) return;
      try {
        const list = await this.#queryMembers(member, null, { timeoutMs: SEARCH_INTERVAL_MS, signal });
        if (list.index <= index) continue;
        LOG.info("member_list_outdated", "Peer reported a newer member list", {
          peer: member.id,
          members: list.members.map(({ id }) => id).join(", "),
        });
        this.learnMembers(list);
        break;
      } catch (error) {
        LOG.debug("Could not fetch the member list from a peer", { peer: member.id, reason: messageOf(error) });
      }
    }

    // Keep the flag set for a while, so that repeated connection attempts cause no flood of queries.
    await pause(systemClock(), SEARCH_INTERVAL_MS, signal);
    this.#isSearching = false;
  }
}
