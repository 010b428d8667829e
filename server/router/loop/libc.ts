/** The libc functions that the router calls. */
export const LIBC_SYMBOLS = {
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
export type LibcLibrary = Deno.DynamicLibrary<typeof LIBC_SYMBOLS>;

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
export const ERRNO = {
  eintr: 4,
  eagain: 11,
  emfile: 24,
  enfile: 23,
  eaddrinuse: 98,
  einprogress: 115,
} as const;

const CLOCK_MONOTONIC = 1;
const SCHED_BATCH = 3;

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
