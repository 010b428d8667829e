/**
 * Bindings to the socket, epoll and eventfd calls of Linux. Unlike Deno's sockets, they need no promise for a read or a
 * write, and a descriptor can be handed to another thread. Constants have the names and values of the C headers.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";

const CLOCK_MONOTONIC = 1;
const RLIMIT_NOFILE = 7;
const EFD_NONBLOCK = 0o4000;
const EFD_CLOEXEC = 0o2000000;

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
  fcntl: cFunction("i32", "i32", "i32", "i32"),
  epoll_create1: cFunction("i32", "i32"),
  epoll_ctl: cFunction("i32", "i32", "i32", "i32", "buffer"),
  epoll_wait: cFunction("i32", "i32", "buffer", "i32", "i32"),
  eventfd: cFunction("i32", "u32", "i32"),
  eventfd_read: cFunction("i32", "i32", "buffer"),
  eventfd_write: cFunction("i32", "i32", "u64"),
  clock_gettime: cFunction("i32", "i32", "buffer"),
  getrlimit: cFunction("i32", "i32", "buffer"),
  __errno_location: cFunction("pointer"),
} as const;

/** The C library. It needs Linux with glibc. Each thread must open its own, because errno is thread-local. */
export class Libc {
  readonly #library = Deno.dlopen("libc.so.6", LIBC_SYMBOLS);
  readonly call = this.#library.symbols;
  readonly #errno = new Deno.UnsafePointerView(present(this.call.__errno_location(), "the C library's errno"));
  /** A `struct timespec`: two numbers of 64 bits. */
  readonly #time = new Int32Array(4);
  /** A `struct rlimit`: the soft and the hard limit. */
  readonly #limits = new BigUint64Array(2);

  /** The error of the call that has just failed. Read it before the next call, which may overwrite it. */
  errno(): number {
    return this.#errno.getInt32();
  }

  /** Monotonic time, the same in all threads and processes of the machine. */
  nowMs(): number {
    const time = this.#time;
    // With a valid clock and buffer, this call cannot fail.
    this.call.clock_gettime(CLOCK_MONOTONIC, time);
    // The low 32 bits of the seconds since boot and of the nanoseconds.
    return (time[0] ?? 0) * 1000 + (time[2] ?? 0) / 1e6;
  }

  /** The current limit of open files. Unlike a read of /proc, this needs no descriptor, and cannot fail. */
  openFileLimit(): number {
    this.call.getrlimit(RLIMIT_NOFILE, this.#limits);
    return Number(this.#limits[0]);
  }

  /** Creates a counter through which one thread wakes another. Throws if that fails, as at the open file limit. */
  openEventFd(): number {
    const fd = this.call.eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (fd < 0) throw new Error(`could not create an eventfd (errno ${this.errno()})`);
    return fd;
  }

  close(): void {
    this.#library.close();
  }
}
