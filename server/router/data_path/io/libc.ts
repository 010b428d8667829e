/**
 * Bindings to the socket, epoll and eventfd calls of Linux. Unlike Deno's sockets, they need no promise for a read or a
 * write, and a descriptor can be handed to another thread. Constants have the names and values of the C headers.
 *
 * @module
 */
import { type HostPort, present } from "../../../../base/mod.ts";
import { MIN_TCP_TIMEOUT_MS } from "../timeouts.ts";
import { AF_INET, decodeAddress, encodeAddress, MAX_ADDRESS_BYTES } from "./sockaddr.ts";

const SOCK_STREAM = 1;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;
const SOL_SOCKET = 1;
const SO_REUSEADDR = 2;
const SO_ERROR = 4;
const SO_KEEPALIVE = 9;
const IPPROTO_TCP = 6;
const TCP_NODELAY = 1;
const TCP_KEEPIDLE = 4;
const TCP_KEEPINTVL = 5;
const TCP_KEEPCNT = 6;
const TCP_INFO = 11;
/** Offsets in `struct tcp_info`, and how much of it is read. */
const INFO = { retransmits: 2, probes: 3, lastAckMs: 56, bytes: 60 };
/** After this many unanswered probes the peer counts as dead. */
const KEEP_ALIVE_TRIES = 3;
/** An unreachable peer is noticed up to this much later, at the next sweep. */
const SWEEP_MARGIN_MS = 2000;
const MIN_CHECK_MS = 1000;
const BACKLOG = 4096;
const CLOCK_MONOTONIC = 1;
const SCHED_BATCH = 3;
const EVENTFD_FLAGS = SOCK_NONBLOCK | SOCK_CLOEXEC;

/** What a read returns while there is no data. */
export const WOULD_BLOCK = -1;
/** What a read or a write returns when the connection has failed. */
export const SOCKET_ERROR = -2;

/** Linux errno values. */
export const ERRNO = { eintr: 4, eagain: 11, emfile: 24, enfile: 23, eaddrinuse: 98, einprogress: 115 } as const;

/** Declares a function for FFI in the order of its C prototype. */
export function cFunction<R extends Deno.NativeResultType, P extends Deno.NativeType[]>(
  result: R,
  ...parameters: P
): { result: R; parameters: P } {
  return { result, parameters };
}

/** The libc functions that the router calls. */
const LIBC_SYMBOLS = {
  socket: cFunction("i32", "i32", "i32", "i32"),
  bind: cFunction("i32", "i32", "buffer", "u32"),
  listen: cFunction("i32", "i32", "i32"),
  accept4: cFunction("i32", "i32", "buffer", "buffer", "i32"),
  connect: cFunction("i32", "i32", "buffer", "u32"),
  getsockname: cFunction("i32", "i32", "buffer", "buffer"),
  setsockopt: cFunction("i32", "i32", "i32", "i32", "buffer", "u32"),
  getsockopt: cFunction("i32", "i32", "i32", "i32", "buffer", "buffer"),
  // Sizes stay below 2 GB. With 32-bit arguments the calls compile to direct ones; with 64-bit they cost ten times as
  // much.
  recv: cFunction("i32", "i32", "buffer", "u32", "i32"),
  send: cFunction("i32", "i32", "buffer", "u32", "i32"),
  shutdown: cFunction("i32", "i32", "i32"),
  close: cFunction("i32", "i32"),
  epoll_create1: cFunction("i32", "i32"),
  epoll_ctl: cFunction("i32", "i32", "i32", "i32", "buffer"),
  epoll_wait: cFunction("i32", "i32", "buffer", "i32", "i32"),
  eventfd: cFunction("i32", "u32", "i32"),
  eventfd_read: cFunction("i32", "i32", "buffer"),
  eventfd_write: cFunction("i32", "i32", "u64"),
  clock_gettime: cFunction("i32", "i32", "buffer"),
  sched_setscheduler: cFunction("i32", "i32", "i32", "buffer"),
  __errno_location: cFunction("pointer"),
} as const;

/**
 * The C library, opened by one thread and used by that thread. It needs Linux with glibc. All its sockets are
 * non-blocking.
 */
export class Libc {
  readonly #library = Deno.dlopen("libc.so.6", LIBC_SYMBOLS);
  readonly call = this.#library.symbols;
  readonly #errno = new Deno.UnsafePointerView(present(this.call.__errno_location(), "the C library's errno"));
  /** A `struct timespec`: two numbers of 64 bits. */
  readonly #time = new Int32Array(4);
  /** How long a peer may acknowledge nothing. */
  tcpTimeoutMs: number = MIN_TCP_TIMEOUT_MS;
  // Scratch space for the calls.
  readonly #option = new Int32Array(1);
  readonly #info = new DataView(new ArrayBuffer(INFO.bytes));
  readonly #size = new Uint32Array(1);
  readonly #address = new Uint8Array(MAX_ADDRESS_BYTES);

  errno(): number {
    return this.#errno.getInt32();
  }

  /** Monotonic time, the same in all threads and processes of the machine. */
  nowMs(): number {
    const time = this.#time;
    this.call.clock_gettime(CLOCK_MONOTONIC, time);
    // The low 32 bits of the seconds since boot and of the nanoseconds.
    return (time[0] ?? 0) * 1000 + (time[2] ?? 0) / 1e6;
  }

  openEventFd(): number {
    return this.call.eventfd(0, EVENTFD_FLAGS);
  }

  /**
   * Keeps this thread from preempting the backend or client that wakes it. On busy CPUs it then finds several
   * sockets ready each time, which halves its context switches. Its share of CPU time stays the same.
   */
  yieldToWakers(): void {
    this.call.sched_setscheduler(0, SCHED_BATCH, new Int32Array(1));
  }

  /** Opens a listening socket, and returns its descriptor. Throws if the address can't be bound. */
  listen(address: HostPort): number {
    const { call } = this;
    const where = `${address.host} port ${address.port}`;
    const bytes = encodeAddress(address);
    if (bytes === null) throw new Error(`${where} is not an IP address`);
    const fd = this.#openSocket(bytes);
    this.#setOption(fd, SOL_SOCKET, SO_REUSEADDR, 1);
    if (call.bind(fd, bytes, bytes.length) === 0 && call.listen(fd, BACKLOG) === 0) return fd;
    const errno = this.errno();
    call.close(fd);
    throw new Error(
      errno === ERRNO.eaddrinuse
        ? `${where} is taken by another process`
        : `${where} can't be listened at (error ${errno})`,
    );
  }

  /** Accepts a pending client, if there is one. */
  accept(listener: number): { readonly fd: number; readonly from: HostPort } | "no_client" | "out_of_descriptors" {
    this.#size[0] = MAX_ADDRESS_BYTES;
    const fd = this.call.accept4(listener, this.#address, this.#size, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd < 0) {
      const errno = this.errno();
      return errno === ERRNO.emfile || errno === ERRNO.enfile ? "out_of_descriptors" : "no_client";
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
    if (this.call.connect(fd, bytes, bytes.length) === 0 || this.errno() === ERRNO.einprogress) return fd;
    this.call.close(fd);
    return null;
  }

  /** Whether the connect succeeded. Call it once the socket is writable. */
  isConnected(fd: number): boolean {
    this.#size[0] = this.#option.byteLength;
    return this.call.getsockopt(fd, SOL_SOCKET, SO_ERROR, this.#option, this.#size) === 0 && this.#option[0] === 0;
  }

  localAddress(fd: number): HostPort {
    this.#size[0] = MAX_ADDRESS_BYTES;
    this.call.getsockname(fd, this.#address, this.#size);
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
    this.call.getsockopt(fd, IPPROTO_TCP, TCP_INFO, info, this.#size);
    const isUnanswered = info.getUint8(INFO.retransmits) > 0 || info.getUint8(INFO.probes) > 1;
    const remainingMs = this.tcpTimeoutMs - SWEEP_MARGIN_MS - info.getUint32(INFO.lastAckMs, true);
    // A peer that has nothing to acknowledge is merely idle.
    return Math.max(remainingMs, isUnanswered ? 0 : MIN_CHECK_MS);
  }

  close(): void {
    this.#library.close();
  }

  #openSocket([family = AF_INET]: Uint8Array): number {
    return this.call.socket(family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  }

  #setTcpOptions(fd: number): void {
    this.#setOption(fd, IPPROTO_TCP, TCP_NODELAY, 1);
    this.setKeepAlive(fd);
  }

  setKeepAlive(fd: number): void {
    const intervalSeconds = Math.ceil(this.tcpTimeoutMs / 1000 / (KEEP_ALIVE_TRIES + 1));
    this.#setOption(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
    this.#setOption(fd, IPPROTO_TCP, TCP_KEEPIDLE, intervalSeconds);
    this.#setOption(fd, IPPROTO_TCP, TCP_KEEPINTVL, intervalSeconds);
    this.#setOption(fd, IPPROTO_TCP, TCP_KEEPCNT, KEEP_ALIVE_TRIES);
  }

  #setOption(fd: number, level: number, name: number, value: number): void {
    this.#option[0] = value;
    this.call.setsockopt(fd, level, name, this.#option, this.#option.byteLength);
  }
}
