/**
 * Opens and configures non-blocking TCP sockets, and detects unreachable peers. sockets.ts reads and writes them.
 *
 * @module
 */
import type { HostPort } from "../../../../base/mod.ts";
import { MIN_TCP_TIMEOUT_MS } from "../timeouts.ts";
import { ERRNO, type Libc } from "./libc.ts";
import { AF_INET, decodeAddress, encodeAddress, MAX_ADDRESS_BYTES } from "./sockaddr.ts";

// Constants from the C headers.
const SOCK_STREAM = 1;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;
const SOL_SOCKET = 1;
const SO_REUSEADDR = 2;
const SO_ERROR = 4;
const SO_KEEPALIVE = 9;
const SO_ACCEPTCONN = 30;
const SHUT_RDWR = 2;
const F_SETFL = 4;
const F_DUPFD_CLOEXEC = 1030;
const IPPROTO_IP = 0;
const IP_FREEBIND = 15;
const IPPROTO_TCP = 6;
const TCP_NODELAY = 1;
const TCP_KEEPIDLE = 4;
const TCP_KEEPINTVL = 5;
const TCP_KEEPCNT = 6;
const TCP_INFO = 11;
/** Offsets in `struct tcp_info`, and how much of it is read. */
const INFO = { retransmits: 2, probes: 3, lastAckMs: 56, bytes: 60 };

/** Clients never get the last descriptors, which the agent needs if the budget from startup no longer holds. */
const RESERVED_DESCRIPTORS = 32;
/** After this many unanswered probes the peer counts as dead. */
const KEEP_ALIVE_TRIES = 3;
/** An unreachable peer is noticed up to this much later, at the next sweep. */
const SWEEP_MARGIN_MS = 2000;
/** The shortest interval between two checks of a peer that shows no sign of failure. */
const MIN_CHECK_MS = 1000;
const BACKLOG = 4096;

/** The TCP calls of one thread. The caller must close the descriptors that they return. */
export class Tcp {
  /** How long a peer may acknowledge nothing. After a change, call `setKeepAlive` for each open socket. */
  tcpTimeoutMs: number = MIN_TCP_TIMEOUT_MS;
  // Scratch space shared by all sockets. After a failed call it holds an earlier result, and must not be read.
  readonly #option = new Int32Array(1);
  readonly #info = new DataView(new ArrayBuffer(INFO.bytes));
  readonly #size = new Uint32Array(1);
  readonly #address = new Uint8Array(MAX_ADDRESS_BYTES);

  constructor(private readonly libc: Libc) {}

  /**
   * Opens a listening socket, and returns its descriptor. Throws if the address can't be bound. With `mayBeUnassigned`,
   * the host need not have the address yet.
   */
  listen(address: HostPort, { mayBeUnassigned = false } = {}): number {
    const { call } = this.libc;
    const where = `${address.host} port ${address.port}`;
    const bytes = encodeAddress(address);
    if (bytes === null) throw new Error(`${where} is not an IP address`);
    const fd = this.#openSocket(bytes);
    if (fd < 0) throw listenError(where, this.libc.errno());
    this.#setOption(fd, SOL_SOCKET, SO_REUSEADDR, 1);
    if (mayBeUnassigned) this.#setOption(fd, IPPROTO_IP, IP_FREEBIND, 1);
    if (call.bind(fd, bytes, bytes.length) === 0 && call.listen(fd, BACKLOG) === 0) return fd;
    const errno = this.libc.errno();
    call.close(fd);
    throw listenError(where, errno);
  }

  /** Returns another descriptor for a listening socket, which may come from another process. Throws if that fails. */
  duplicateListener(listener: number): number {
    const fd = this.libc.call.fcntl(listener, F_DUPFD_CLOEXEC, 0);
    if (fd < 0) throw new Error(`could not duplicate a listening socket (errno ${this.libc.errno()})`);
    // Some versions of systemd clear this flag when they pass a socket on.
    this.libc.call.fcntl(fd, F_SETFL, SOCK_NONBLOCK);
    return fd;
  }

  /** Whether a descriptor is a socket that listens on exactly this address. */
  isListeningOn(fd: number, address: HostPort): boolean {
    this.#size[0] = this.#option.byteLength;
    const isKnown = this.libc.call.getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, this.#option, this.#size) === 0;
    const bound = isKnown && this.#option[0] === 1 ? this.localAddress(fd) : null;
    return bound !== null && encodeAddress(bound)?.join() === encodeAddress(address)?.join();
  }

  /** Closes a port for all processes that have its socket. That fails only if it does not listen anyway. */
  stopListening(listener: number): void {
    this.libc.call.shutdown(listener, SHUT_RDWR);
  }

  /** Accepts a pending client, if there is one. */
  accept(listener: number): { readonly fd: number; readonly from: HostPort } | "no_client" | "out_of_descriptors" {
    this.#size[0] = MAX_ADDRESS_BYTES;
    const fd = this.libc.call.accept4(listener, this.#address, this.#size, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd < 0) {
      const errno = this.libc.errno();
      // Other errors need no handling: epoll reports the listener again if a client is still pending.
      return errno === ERRNO.emfile || errno === ERRNO.enfile ? "out_of_descriptors" : "no_client";
    }
    // The kernel assigns the lowest free descriptor, so all below this one are in use.
    if (fd >= this.libc.openFileLimit() - RESERVED_DESCRIPTORS) {
      this.libc.call.close(fd);
      return "out_of_descriptors";
    }
    this.#setTcpOptions(fd);
    return { fd, from: decodeAddress(this.#address) };
  }

  /** Begins to connect; null when that failed at once. */
  connect(address: HostPort): number | null {
    const bytes = encodeAddress(address);
    if (bytes === null) return null;
    const fd = this.#openSocket(bytes);
    if (fd < 0) return null;
    this.#setTcpOptions(fd);
    if (this.libc.call.connect(fd, bytes, bytes.length) === 0 || this.libc.errno() === ERRNO.einprogress) return fd;
    this.libc.call.close(fd);
    return null;
  }

  /** Whether the connect succeeded. Call it once the socket is writable. */
  isConnected(fd: number): boolean {
    this.#size[0] = this.#option.byteLength;
    return this.libc.call.getsockopt(fd, SOL_SOCKET, SO_ERROR, this.#option, this.#size) === 0 && this.#option[0] === 0;
  }

  /** The address that a socket is bound to; null if the kernel does not report it. */
  localAddress(fd: number): HostPort | null {
    this.#size[0] = MAX_ADDRESS_BYTES;
    if (this.libc.call.getsockname(fd, this.#address, this.#size) !== 0) return null;
    return decodeAddress(this.#address);
  }

  /**
   * Returns how much longer the peer may acknowledge nothing; 0 if it counts as unreachable. Keep-alive covers only a
   * connection with nothing to send. TCP_USER_TIMEOUT would cover the others, but it also disconnects a live peer that
   * does not read.
   */
  timeUntilUnreachableMs(fd: number): number {
    const info = this.#info;
    this.#size[0] = info.byteLength;
    // A failed call says nothing about the peer, so check again soon.
    if (this.libc.call.getsockopt(fd, IPPROTO_TCP, TCP_INFO, info, this.#size) !== 0) return MIN_CHECK_MS;
    const isUnanswered = info.getUint8(INFO.retransmits) > 0 || info.getUint8(INFO.probes) > 1;
    const remainingMs = this.tcpTimeoutMs - SWEEP_MARGIN_MS - info.getUint32(INFO.lastAckMs, true);
    // A peer that has nothing to acknowledge is merely idle.
    return Math.max(remainingMs, isUnanswered ? 0 : MIN_CHECK_MS);
  }

  /** Opens a socket for the family of an encoded address. Returns -1 on failure. */
  #openSocket(sockaddr: Uint8Array): number {
    const family = sockaddr[0] ?? AF_INET;
    return this.libc.call.socket(family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  }

  #setTcpOptions(fd: number): void {
    this.#setOption(fd, IPPROTO_TCP, TCP_NODELAY, 1);
    this.setKeepAlive(fd);
  }

  /** Spreads the idle period and the keep-alive probes evenly over `tcpTimeoutMs`. */
  setKeepAlive(fd: number): void {
    const intervalSeconds = Math.ceil(this.tcpTimeoutMs / 1000 / (KEEP_ALIVE_TRIES + 1));
    this.#setOption(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
    this.#setOption(fd, IPPROTO_TCP, TCP_KEEPIDLE, intervalSeconds);
    this.#setOption(fd, IPPROTO_TCP, TCP_KEEPINTVL, intervalSeconds);
    this.#setOption(fd, IPPROTO_TCP, TCP_KEEPCNT, KEEP_ALIVE_TRIES);
  }

  /** Sets an integer option. A failure is ignored, because a socket transfers data correctly without any of them. */
  #setOption(fd: number, level: number, name: number, value: number): void {
    this.#option[0] = value;
    this.libc.call.setsockopt(fd, level, name, this.#option, this.#option.byteLength);
  }
}

function listenError(where: string, errno: number): Error {
  if (errno === ERRNO.eaddrinuse) return new Error(`${where} is already in use`);
  return new Error(`could not listen on ${where} (errno ${errno})`);
}
