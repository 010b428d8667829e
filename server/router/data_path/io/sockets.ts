/**
 * Non-blocking sockets on level-triggered epoll. The relay uses the plain methods, which never wait. Scripts use the
 * generator methods, which yield until the socket is ready.
 *
 * @module
 */
import type { HostPort } from "../../../../base/mod.ts";
import { encodeSslRequest } from "../../../../pg/protocol/mod.ts";
import { NoResponseError, type RouterScript } from "../scripts/exchange.ts";
import { codeOf } from "../wire/framing.ts";
import { ERRNO, type Libc, SOCKET_ERROR, WOULD_BLOCK } from "./libc.ts";
import { Openssl } from "./openssl.ts";
import { Tcp } from "./tcp.ts";
import type { TlsConnection } from "./tls_connection.ts";

const MSG_DONTWAIT = 0x40;
const MSG_NOSIGNAL = 0x4000;
const SHUT_WR = 1;

const EPOLL_CTL_ADD = 1;
const EPOLL_CTL_DEL = 2;
const EPOLL_CTL_MOD = 3;
const EPOLL_CLOEXEC = 0o2000000;
const EPOLLONESHOT = 1 << 30;
const MAX_EVENTS = 256;
/** struct epoll_event is packed only on x86-64. */
const IS_PACKED = Deno.build.arch === "x86_64";
const EVENT_WORDS = IS_PACKED ? 3 : 4;
const FD_WORD = IS_PACKED ? 1 : 2;

/** Makes {@linkcode Poller.wait} block until there is an event. */
export const NO_TIMEOUT = -1;

const BUFFER_BYTES = 64 * 1024;
/** A server's answers to a request for encryption. */
export const ENCRYPTION_RESPONSE = { tls: codeOf("S"), gss: codeOf("G"), none: codeOf("N") };

/** The epoll event flags. */
export const POLL_EVENT = {
  readable: 0x001,
  writable: 0x004,
  broken: 0x008,
  hungUp: 0x010,
  /** The peer has shut down writing (EPOLLRDHUP). */
  peerEnded: 0x2000,
} as const;

/** The events of a connection that has failed, or is closed in both directions. */
export const CONNECTION_LOST = POLL_EVENT.broken | POLL_EVENT.hungUp;

/** Waits for many sockets at once. */
export class Poller {
  /** The receive buffer for all sockets. The next read of any socket overwrites it. */
  readonly buffer = new Uint8Array(BUFFER_BYTES);
  readonly openssl = new Openssl();
  readonly tcp: Tcp;
  readonly #epoll: number;
  /** By file descriptor. */
  readonly #sockets: (Socket | undefined)[] = [];
  readonly #removed: Socket[] = [];
  readonly #event = new Int32Array(EVENT_WORDS);
  readonly #events = new Int32Array(EVENT_WORDS * MAX_EVENTS);

  constructor(readonly libc: Libc) {
    this.tcp = new Tcp(libc);
    this.#epoll = libc.call.epoll_create1(EPOLL_CLOEXEC);
    if (this.#epoll < 0) throw new Error(`could not create an epoll instance (errno ${libc.errno()})`);
  }

  /** Watches a descriptor. `interest` and `events` are masks of {@linkcode POLL_EVENT}. */
  add(fd: number, interest: number, onEvents: (events: number) => void): Socket {
    this.control(EPOLL_CTL_ADD, fd, interest);
    const socket = new Socket(this, fd, interest, onEvents);
    this.#sockets[fd] = socket;
    return socket;
  }

  /** Begins to connect. The socket is writable once that has succeeded or failed; null if it failed at once. */
  connect(address: HostPort, onEvents: (events: number) => void): Socket | null {
    const fd = this.tcp.connect(address);
    return fd === null ? null : this.add(fd, POLL_EVENT.writable, onEvents);
  }

  /** Calls `epoll_ctl`. Outside this file use {@linkcode Socket.watch}, which keeps `interest` up to date. */
  control(operation: number, fd: number, interest: number): void {
    const event = this.#event;
    // epoll reports a hang-up whatever the interest, and would do so again and again for a socket that is not read.
    event[0] = interest || EPOLLONESHOT;
    event[FD_WORD] = fd;
    this.libc.call.epoll_ctl(this.#epoll, operation, fd, event);
  }

  /** Stops watching a socket. It is closed later, when no event of this iteration can refer to its descriptor. */
  remove(socket: Socket | null): void {
    if (!socket || this.#sockets[socket.fd] !== socket) return;
    this.#sockets[socket.fd] = undefined;
    this.control(EPOLL_CTL_DEL, socket.fd, 0);
    this.#removed.push(socket);
  }

  /** Closes the removed sockets. Must not be called while events are dispatched. */
  closeRemoved(): void {
    for (const socket of this.#removed) {
      socket.tls?.free();
      socket.tls = null;
      this.libc.call.close(socket.fd);
    }
    this.#removed.length = 0;
  }

  /** Waits for events, calls `onWake`, then dispatches the events. */
  wait(timeoutMs: number, onWake: () => void): void {
    const events = this.#events;
    // A wait that a signal interrupts returns -1, and dispatches nothing.
    const count = this.libc.call.epoll_wait(this.#epoll, events, MAX_EVENTS, timeoutMs);
    onWake();
    for (let offset = 0; offset < count * EVENT_WORDS; offset += EVENT_WORDS) {
      const flags = events[offset] ?? 0;
      const fd = events[offset + FD_WORD] ?? 0;
      // An earlier handler of this batch may have removed the socket.
      this.#sockets[fd]?.onEvents(flags);
    }
    this.closeRemoved();
  }

  close(): void {
    this.closeRemoved();
    this.libc.call.close(this.#epoll);
    this.openssl.close();
  }
}

/** A socket that a poller watches. Once it has TLS, `receive` and `send` carry the clear text. */
export class Socket {
  tls: TlsConnection | null = null;
  /** Relayed bytes that are not yet written to this socket, and when it last accepted some. */
  pending: Uint8Array | null = null;
  lastWriteMs = 0;
  /** Whether the peer has shut down writing. */
  hasEnded = false;
  #nextPeerCheckMs = 0;

  constructor(
    readonly poller: Poller,
    readonly fd: number,
    public interest: number,
    readonly onEvents: (events: number) => void,
  ) {}

  /** Changes the epoll interest. */
  watch(interest: number): void {
    if (this.interest === interest) return;
    this.interest = interest;
    this.poller.control(EPOLL_CTL_MOD, this.fd, interest);
  }

  /** Adds one event to the epoll interest. */
  addInterest(event: number): void {
    this.watch(this.interest | event);
  }

  removeInterest(event: number): void {
    this.watch(this.interest & ~event);
  }

  /** Returns the bytes read: 0 at the end of the stream, or {@linkcode WOULD_BLOCK} or {@linkcode SOCKET_ERROR}. */
  receive(buffer: Uint8Array = this.poller.buffer): number {
    if (this.tls) return this.tls.receive(buffer);
    const size = this.poller.libc.call.recv(this.fd, buffer, buffer.length, MSG_DONTWAIT);
    if (size >= 0) return size;
    return this.#isBlocked() ? WOULD_BLOCK : SOCKET_ERROR;
  }

  /** Returns the bytes written, possibly none, or {@linkcode SOCKET_ERROR}. */
  send(bytes: Uint8Array, size = bytes.length): number {
    if (this.tls) return this.tls.send(bytes, size);
    const sent = this.poller.libc.call.send(this.fd, bytes, size, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent >= 0) return sent;
    return this.#isBlocked() ? 0 : SOCKET_ERROR;
  }

  /** Sends a short message to a socket whose send buffer is empty. Returns whether all bytes were written. */
  sendAtOnce(bytes: Uint8Array): boolean {
    return this.send(bytes) === bytes.length;
  }

  /** Whether the peer has stopped acknowledging what is sent to it. It asks the kernel only when that may be so. */
  isPeerUnreachable(nowMs: number): boolean {
    if (nowMs >= this.#nextPeerCheckMs) {
      this.#nextPeerCheckMs = nowMs + this.poller.tcp.timeUntilUnreachableMs(this.fd);
    }
    return nowMs >= this.#nextPeerCheckMs;
  }

  /** Half-closes the connection. That fails only if it is already lost, which epoll reports. */
  endWriting(): void {
    this.poller.libc.call.shutdown(this.fd, SHUT_WR);
  }

  /** Suspends a script until the socket is ready. */
  *until(event: "readable" | "writable"): RouterScript<void> {
    this.watch(POLL_EVENT[event]);
    yield;
    this.watch(0);
  }

  /** Waits for at least one byte, and returns a view into `buffer`. Throws at the end of the stream. */
  *receiveSome(buffer = this.poller.buffer): RouterScript<Uint8Array> {
    for (;;) {
      const size = this.receive(buffer);
      if (size > 0) return buffer.subarray(0, size);
      if (size !== WOULD_BLOCK) throw new NoResponseError("the connection was lost");
      yield* this.until("readable");
    }
  }

  /** Waits until the socket has accepted all bytes. Throws if the connection is lost. */
  *sendAll(bytes: Uint8Array): RouterScript<void> {
    let rest = bytes;
    for (;;) {
      const sent = this.send(rest);
      if (sent === SOCKET_ERROR) throw new NoResponseError("the connection was lost");
      if (sent === rest.length) return;
      rest = rest.subarray(sent);
      yield* this.until("writable");
    }
  }

  /** Asks a server for TLS. The handshake comes next. */
  *requestTls(): RouterScript<void> {
    yield* this.sendAll(encodeSslRequest());
    const [answer] = yield* this.receiveSome(new Uint8Array(1));
    if (answer !== ENCRYPTION_RESPONSE.tls) throw new Error("the server does not support TLS");
  }

  /** Performs the TLS handshake with the server of this name. */
  *connectTls(serverName: string): RouterScript<void> {
    this.tls = this.poller.openssl.open("client");
    this.tls.beginAsClient(this.fd, serverName);
    yield* this.#finishHandshake(this.tls);
  }

  /** Performs the TLS handshake with a server, and accepts any certificate. Nothing secret may be sent to it. */
  *connectUnverifiedTls(): RouterScript<void> {
    this.tls = this.poller.openssl.openUnverified();
    this.tls.beginAsClient(this.fd, null);
    yield* this.#finishHandshake(this.tls);
  }

  /** Performs the TLS handshake with a client, whose first bytes were already read. */
  *acceptTls(clientHello: Uint8Array): RouterScript<void> {
    this.tls = this.poller.openssl.open("server");
    this.tls.beginAsServer(this.fd, clientHello);
    yield* this.#finishHandshake(this.tls);
  }

  *#finishHandshake(tls: TlsConnection): RouterScript<void> {
    for (let state = tls.handshake(); state !== "done"; state = tls.handshake()) yield* this.until(state);
  }

  /** After EAGAIN or EINTR a call is retried at the next epoll event. */
  #isBlocked(): boolean {
    const errno = this.poller.libc.errno();
    return errno === ERRNO.eagain || errno === ERRNO.eintr;
  }
}
