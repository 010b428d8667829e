import { type HostPort, ipBytes, ipText } from "../../../base/mod.ts";

const AF_INET = 2;
const AF_INET6 = 10;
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
const TCP_USER_TIMEOUT = 18;
const MSG_DONTWAIT = 0x40;
const MSG_NOSIGNAL = 0x4000;
const SHUT_WR = 1;

/** The TCP keepalive idle time and probe interval. */
const KEEP_ALIVE_S = 5;
/** After this many unanswered probes the peer counts as dead. */
const KEEP_ALIVE_TRIES = 3;
const BACKLOG = 4096;
const MAX_ADDRESS_BYTES = 28;
const CLOCK_MONOTONIC = 1;
const SCHED_BATCH = 3;
const ADD = 1;
const REMOVE = 2;
const CHANGE = 3;
const CLOSE_ON_EXEC = 0o2000000;
const MAX_EVENTS = 256;
/** struct epoll_event is packed only on x86-64. */
const IS_PACKED = Deno.build.arch === "x86_64";
const EVENT_WORDS = IS_PACKED ? 3 : 4;
const FD_WORD = IS_PACKED ? 1 : 2;

/** Listening on an address failed. */
class ListenError extends Error {
  /** Creates the error. */
  constructor(message: string) {
    super(message);
    this.name = "ListenError";
  }
}

/**
 * Encodes an address as the kernel reads it.
 *
 * @param address An address of IPv4 or IPv6.
 * @returns A `sockaddr`; null if the host is not an IP address.
 */
export function encodeAddress(
  { host, port }: HostPort,
): Uint8Array | null {
  const own = ipBytes(host);
  if (own === null) return null;
  const isLong = own.length > 4;
  const bytes = new Uint8Array(isLong ? MAX_ADDRESS_BYTES : 16);
  const view = new DataView(bytes.buffer);
  view.setUint16(0, isLong ? AF_INET6 : AF_INET, true);
  view.setUint16(2, port);
  bytes.set(own, isLong ? 8 : 4);
  return bytes;
}

/**
 * Decodes an address as the kernel writes it.
 *
 * @param bytes A `sockaddr`.
 * @returns The address.
 */
export function decodeAddress(bytes: Uint8Array): HostPort {
  const view = new DataView(bytes.buffer, bytes.byteOffset);
  const port = view.getUint16(2);
  const isV4 = view.getUint16(0, true) === AF_INET;
  const own = isV4 ? bytes.subarray(4, 8) : bytes.subarray(8, 24);
  return { host: ipText(own), port };
}

/** The non-blocking socket calls of one thread. */
export interface Sockets {
  listen(
    address: HostPort,
  ): { readonly fd: number; readonly port: number };
  /** Accepts a connection; null if none is pending, `full` if file descriptors have run out. */
  accept(
    listener: number,
  ): { readonly fd: number; readonly from: HostPort } | "full" | null;
  /** Begins to connect; null when that failed at once. */
  connect(address: HostPort): number | null;
  /** The local end of a connection. */
  ownAddress(fd: number): HostPort;
  /** Whether the connect succeeded. Call it once the socket is writable. */
  isConnected(fd: number): boolean;
  /** Returns the bytes read: 0 at end of stream, -1 if it would block, -2 on error. */
  receive(fd: number, buffer: Uint8Array): number;
  /** Returns the bytes written, possibly fewer than `size`: 0 if it would block, -2 on error. */
  send(fd: number, buffer: Uint8Array, size: number): number;
  /** Shuts down the write side. */
  endWriting(fd: number): void;
  /** Sets TCP_USER_TIMEOUT: the kernel drops the connection if the peer accepts no data for `ms`. */
  setUserTimeout(fd: number, ms: number): void;
}

/** Sets an integer socket option. */
type SetOption = (
  fd: number,
  level: number,
  name: number,
  value: number,
) => void;

function createOptions(
  { call }: Libc,
): { readonly number: Int32Array<ArrayBuffer>; readonly set: SetOption } {
  const number = new Int32Array(1);
  return {
    number,
    set: (fd, level, name, value) => {
      number[0] = value;
      call.setsockopt(fd, level, name, number, 4);
    },
  };
}

/** Disables Nagle's algorithm and enables TCP keepalive. */
function prepare(fd: number, set: SetOption): void {
  set(fd, IPPROTO_TCP, TCP_NODELAY, 1);
  set(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
  set(fd, IPPROTO_TCP, TCP_KEEPIDLE, KEEP_ALIVE_S);
  set(fd, IPPROTO_TCP, TCP_KEEPINTVL, KEEP_ALIVE_S);
  set(fd, IPPROTO_TCP, TCP_KEEPCNT, KEEP_ALIVE_TRIES);
}

/** Makes the sockets of a thread. */
export function createSockets(libc: Libc): Sockets {
  const { call } = libc;
  const { number, set } = createOptions(libc);
  const size = new Uint32Array(1);
  const from = new Uint8Array(MAX_ADDRESS_BYTES);

  function open(address: Uint8Array): number {
    const family = address[0] ?? AF_INET;
    return call.socket(family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  }

  /** After EAGAIN or EINTR the call is retried at the next epoll event. */
  function failure(): -1 | -2 {
    const errno = libc.errno();
    return errno === ERRNO.eagain || errno === ERRNO.eintr ? -1 : -2;
  }

  return {
    listen: (address) => listenAt(libc, address, open, set),
    accept: (listener) => {
      size[0] = MAX_ADDRESS_BYTES;
      const flags = SOCK_NONBLOCK | SOCK_CLOEXEC;
      const fd = call.accept4(listener, from, size, flags);
      if (fd >= 0) {
        prepare(fd, set);
        return { fd, from: decodeAddress(from) };
      }
      const errno = libc.errno();
      return errno === ERRNO.emfile || errno === ERRNO.enfile ? "full" : null;
    },
    connect: (address) => {
      const bytes = encodeAddress(address);
      if (bytes === null) return null;
      const fd = open(bytes);
      if (fd < 0) return null;
      prepare(fd, set);
      if (call.connect(fd, bytes, bytes.length) === 0) return fd;
      if (libc.errno() === ERRNO.einprogress) return fd;
      call.close(fd);
      return null;
    },
    ownAddress: (fd) => {
      size[0] = MAX_ADDRESS_BYTES;
      call.getsockname(fd, from, size);
      return decodeAddress(from);
    },
    isConnected: (fd) => {
      size[0] = 4;
      number[0] = -1;
      call.getsockopt(fd, SOL_SOCKET, SO_ERROR, number, size);
      return number[0] === 0;
    },
    receive: (fd, buffer) => {
      const got = call.recv(fd, buffer, buffer.length, MSG_DONTWAIT);
      return got >= 0 ? got : failure();
    },
    send: (fd, buffer, count) => {
      const sent = call.send(fd, buffer, count, MSG_DONTWAIT | MSG_NOSIGNAL);
      if (sent >= 0) return sent;
      return failure() === -1 ? 0 : -2;
    },
    endWriting: (fd) => {
      call.shutdown(fd, SHUT_WR);
    },
    setUserTimeout: (fd, ms) => set(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, ms),
  };
}

function listenAt(
  libc: Libc,
  address: HostPort,
  open: (address: Uint8Array) => number,
  set: SetOption,
): { fd: number; port: number } {
  const { call } = libc;
  const where = `${address.host} port ${address.port}`;
  const bytes = encodeAddress(address);
  if (bytes === null) throw new ListenError(`${where} is not an IP address`);
  const fd = open(bytes);
  set(fd, SOL_SOCKET, SO_REUSEADDR, 1);
  const isBound = call.bind(fd, bytes, bytes.length) === 0;
  if (!isBound || call.listen(fd, BACKLOG) !== 0) {
    const errno = libc.errno();
    call.close(fd);
    throw new ListenError(
      errno === ERRNO.eaddrinuse
        ? `${where} is taken by another process`
        : `${where} can't be listened at (error ${errno})`,
    );
  }
  const own = new Uint8Array(MAX_ADDRESS_BYTES);
  call.getsockname(fd, own, new Uint32Array([MAX_ADDRESS_BYTES]));
  return { fd, port: decodeAddress(own).port };
}

/** The libc functions that the router calls. */
const LIBC_SYMBOLS = {
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  bind: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  listen: { parameters: ["i32", "i32"], result: "i32" },
  accept4: { parameters: ["i32", "buffer", "buffer", "i32"], result: "i32" },
  connect: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  getsockname: { parameters: ["i32", "buffer", "buffer"], result: "i32" },
  setsockopt: {
    parameters: ["i32", "i32", "i32", "buffer", "u32"],
    result: "i32",
  },
  getsockopt: {
    parameters: ["i32", "i32", "i32", "buffer", "buffer"],
    result: "i32",
  },
  // Sizes stay below 2 GB. With 32-bit arguments the calls compile to direct ones; with 64-bit they cost ten times as
  // much.
  recv: { parameters: ["i32", "buffer", "u32", "i32"], result: "i32" },
  send: { parameters: ["i32", "buffer", "u32", "i32"], result: "i32" },
  shutdown: { parameters: ["i32", "i32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  epoll_create1: { parameters: ["i32"], result: "i32" },
  epoll_ctl: { parameters: ["i32", "i32", "i32", "buffer"], result: "i32" },
  epoll_wait: { parameters: ["i32", "buffer", "i32", "i32"], result: "i32" },
  eventfd: { parameters: ["u32", "i32"], result: "i32" },
  eventfd_read: { parameters: ["i32", "buffer"], result: "i32" },
  eventfd_write: { parameters: ["i32", "u64"], result: "i32" },
  clock_gettime: { parameters: ["i32", "buffer"], result: "i32" },
  sched_setscheduler: { parameters: ["i32", "i32", "buffer"], result: "i32" },
  __errno_location: { parameters: [], result: "pointer" },
} as const;

/** The C library as Deno opens it. */
type LibcLibrary = Deno.DynamicLibrary<typeof LIBC_SYMBOLS>;

/** The C library, opened by one thread and used by that thread. */
export interface Libc {
  readonly call: LibcLibrary["symbols"];
  /** This thread's errno. */
  errno(): number;
  /** Monotonic time, the same in all threads and processes of the machine. */
  nowMs(): number;
  close(): void;
}

/** Linux errno values. */
const ERRNO = {
  eintr: 4,
  eagain: 11,
  emfile: 24,
  enfile: 23,
  eaddrinuse: 98,
  einprogress: 115,
} as const;

/**
 * Opens the C library.
 *
 * @returns The library. The caller closes it.
 * @throws {Error} If it is missing: the router needs Linux with glibc.
 */
export function openLibc(): Libc {
  const library = Deno.dlopen("libc.so.6", LIBC_SYMBOLS);
  const call = library.symbols;
  const pointer = call.__errno_location();
  if (pointer === null) throw new Error("The C library has no errno");
  const errno = new Deno.UnsafePointerView(pointer);
  const time = new BigInt64Array(2);
  const parts = new Int32Array(time.buffer);
  return {
    call,
    errno: () => errno.getInt32(),
    nowMs: () => {
      call.clock_gettime(CLOCK_MONOTONIC, time);
      // The low 32 bits of the seconds since boot and of the nanoseconds.
      return (parts[0] ?? 0) * 1000 + (parts[2] ?? 0) / 1e6;
    },
    close: () => library.close(),
  };
}

/**
 * Keeps this thread from preempting the backend or client that wakes it. On busy processors it then finds several
 * sockets ready each time, which halves its context switches. Its share of the processor stays the same.
 */
export function yieldToWakers({ call }: Libc): void {
  call.sched_setscheduler(0, SCHED_BATCH, new Int32Array(1));
}

/** The epoll event flags. */
export const POLL_EVENT = {
  readable: 0x001,
  writable: 0x004,
  broken: 0x008,
  hungUp: 0x010,
  /** The peer has shut down writing (EPOLLRDHUP). */
  peerEnded: 0x2000,
} as const;

/** Handles the epoll events of a socket. */
type PollHandler = (events: number) => void;

/** Waits for many sockets at once. */
export interface Poller {
  add(fd: number, interest: number, handler: PollHandler): void;
  change(fd: number, interest: number): void;
  /** Unregisters a socket. It is closed later, when no event of this iteration can refer to its descriptor. */
  remove(fd: number): void;
  /** Closes the removed sockets. Do not call it while events are dispatched. */
  closeRemoved(): void;
  /** Waits for events (-1: no timeout), calls `onWake`, then dispatches the events. */
  wait(timeoutMs: number, onWake: () => void): void;
  close(): void;
}

/** Makes a poller. It calls `onClose` for each socket that it closes. */
export function createPoller(
  { call }: Libc,
  onClose: (fd: number) => void,
): Poller {
  const epoll = call.epoll_create1(CLOSE_ON_EXEC);
  const handlers: (PollHandler | undefined)[] = [];
  const closing: number[] = [];
  const one = new Int32Array(EVENT_WORDS);
  const many = new Int32Array(EVENT_WORDS * MAX_EVENTS);

  function control(operation: number, fd: number, interest: number): void {
    one[0] = interest;
    one[FD_WORD] = fd;
    call.epoll_ctl(epoll, operation, fd, one);
  }

  const closeRemoved = (): void => {
    for (const fd of closing) {
      onClose(fd);
      call.close(fd);
    }
    closing.length = 0;
  };
  return {
    closeRemoved,
    add: (fd, interest, handler) => {
      handlers[fd] = handler;
      control(ADD, fd, interest);
    },
    change: (fd, interest) => control(CHANGE, fd, interest),
    remove: (fd) => {
      handlers[fd] = undefined;
      control(REMOVE, fd, 0);
      closing.push(fd);
    },
    wait: (timeoutMs, onWake) => {
      const count = call.epoll_wait(epoll, many, MAX_EVENTS, timeoutMs);
      onWake();
      for (let at = 0; at < count; at++) {
        const fd = many[at * EVENT_WORDS + FD_WORD] ?? 0;
        handlers[fd]?.(many[at * EVENT_WORDS] ?? 0);
      }
      closeRemoved();
    },
    close: () => {
      closeRemoved();
      call.close(epoll);
    },
  };
}
