/**
 * Implements sd_notify(3), by which a node or a standalone router tells systemd that it is ready, what it is doing, and
 * that it is still responsive.
 *
 * @module
 */
import { type Clock, every } from "../../base/mod.ts";
import type { Environment } from "./config/sources.ts";

/** How often the status is compared with the one that systemd has. */
const STATUS_INTERVAL_MS = 1000;
/** Several pings may be late or lost before the watchdog acts. */
const PINGS_PER_TIMEOUT = 4;
/** systemd drops a message of more than 4096 bytes. */
const MAX_STATUS_LENGTH = 500;
const AF_UNIX = 1;
const SOCK_DGRAM = 2;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;
const SOL_SOCKET = 1;
const SCM_RIGHTS = 1;
/** A `cmsghdr` with one descriptor, without the padding that follows it. */
const CONTROL_BYTES = 20;

/** Keeps systemd informed, and pings its watchdog while the event loop is responsive. */
export interface ServiceNotifier extends Disposable {
  /** Reports that the node has started, and follows its status from now on. */
  ready(describe: () => string): void;
  /** Shows a fixed status. */
  show(status: string): void;
  /** Puts a descriptor into the file descriptor store, from which the service's next process inherits it. */
  storeDescriptor(fd: number): void;
  /** Asks systemd to wait at least this long for the process to exit, whatever the unit's `TimeoutStopSec`. */
  extendTimeout(timeoutMs: number): void;
}

interface ServiceNotifierOptions {
  readonly env: Environment;
  readonly pid: number;
  readonly clock: Clock;
  readonly open: (name: string) => NotifySocket;
}

/** Returns null if the watchdog is off, or is meant for another process. */
function watchdogTimeoutMs({ env, pid }: ServiceNotifierOptions): number | null {
  const isOurs = env.WATCHDOG_PID === undefined || Number(env.WATCHDOG_PID) === pid;
  const timeoutMs = Number(env.WATCHDOG_USEC) / 1000;
  return isOurs && Number.isFinite(timeoutMs) && timeoutMs > 0 ? timeoutMs : null;
}

/**
 * Starts the notifications of a `Type=notify` service; null if no service manager listens. The watchdog does not depend
 * on the cluster's health, because a restart does not restore a lost quorum.
 */
export function startServiceNotifier(options: ServiceNotifierOptions): ServiceNotifier | null {
  const { env, clock, open } = options;
  if (!env.NOTIFY_SOCKET) return null;
  const socket = open(env.NOTIFY_SOCKET);
  const watchdogMs = watchdogTimeoutMs(options);
  let describe = (): string => "Starting";
  let isReadyPending = false;
  let sentStatus = "";
  let undelivered: Parameters<NotifySocket["send"]>[] = [];

  /** Sends what systemd has not received yet: requests, a changed status, and the readiness notification. */
  function report(): void {
    undelivered = undelivered.filter((request) => !socket.send(...request));
    // A line feed would start another assignment.
    const status = describe().replace(/\p{Cc}+/gu, " ").slice(0, MAX_STATUS_LENGTH);
    // A message that is not delivered is sent again at the next interval.
    if (status !== sentStatus && socket.send(`STATUS=${status}`)) sentStatus = status;
    if (isReadyPending && socket.send("READY=1")) isReadyPending = false;
  }

  const timers = [every(clock, STATUS_INTERVAL_MS, report)];
  if (watchdogMs !== null) timers.push(every(clock, watchdogMs / PINGS_PER_TIMEOUT, () => socket.send("WATCHDOG=1")));
  return {
    ready(describeNode): void {
      describe = describeNode;
      isReadyPending = true;
      report();
    },
    show(status): void {
      describe = () => status;
      report();
    },
    storeDescriptor(fd): void {
      undelivered.push(["FDSTORE=1", fd]);
      report();
    },
    extendTimeout(timeoutMs): void {
      undelivered.push([`EXTEND_TIMEOUT_USEC=${Math.ceil(timeoutMs * 1000)}`]);
      report();
    },
    [Symbol.dispose](): void {
      for (const timer of timers) timer.cancel();
      socket[Symbol.dispose]();
    },
  };
}

/** Deno's own datagram sockets are unstable, so this uses the C library. */
const SYMBOLS = {
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  sendmsg: { parameters: ["i32", "buffer", "i32"], result: "isize" },
  close: { parameters: ["i32"], result: "i32" },
} as const;

/** The socket of sd_notify(3). */
interface NotifySocket extends Disposable {
  /** Sends one message without blocking, with a descriptor if one is given. Returns whether it was delivered. */
  send(message: string, passedFd?: number): boolean;
}

/**
 * Opens a socket to the service manager.
 *
 * @param name The value of NOTIFY_SOCKET: a path, or `@` and an abstract name.
 */
export function openNotifySocket(name: string): NotifySocket {
  const encoder = new TextEncoder();
  const path = encoder.encode(name.replace(/^@/, "\0"));
  // A `sockaddr_un`: the address family as 16 bits in little-endian order, then the path.
  const address = new Uint8Array([AF_UNIX, 0, ...path]);
  const library = Deno.dlopen("libc.so.6", SYMBOLS);
  const { socket, sendmsg, close } = library.symbols;
  // If this fails, `fd` is -1 and every send returns false. systemd then never sees READY=1, and times the start out.
  const fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  return {
    send(message, passedFd): boolean {
      return sendmsg(fd, encodeMessageHeader(address, encoder.encode(message), passedFd), 0) >= 0;
    },
    [Symbol.dispose](): void {
      close(fd);
      library.close();
    },
  };
}

/**
 * Builds a `msghdr` of 64-bit Linux. What it points to follows it in the same buffer, so that the garbage collector
 * cannot free any of it before the call.
 */
function encodeMessageHeader(address: Uint8Array, data: Uint8Array, passedFd?: number): Uint8Array<ArrayBuffer> {
  const offsets = { iovec: 56, control: 72, address: 96, data: 96 + address.length };
  const bytes = new Uint8Array(new ArrayBuffer(offsets.data + data.length));
  const pointerTo = (offset: number): bigint => Deno.UnsafePointer.value(Deno.UnsafePointer.of(bytes)) + BigInt(offset);

  const name = [pointerTo(offsets.address), BigInt(address.length)];
  const vectors = [pointerTo(offsets.iovec), 1n];
  const control = passedFd === undefined ? [0n, 0n] : [pointerTo(offsets.control), BigInt(CONTROL_BYTES)];
  new BigUint64Array(bytes.buffer, 0, 6).set([...name, ...vectors, ...control]);
  new BigUint64Array(bytes.buffer, offsets.iovec, 2).set([pointerTo(offsets.data), BigInt(data.length)]);
  // The length has 64 bits.
  new Int32Array(bytes.buffer, offsets.control, 5).set([CONTROL_BYTES, 0, SOL_SOCKET, SCM_RIGHTS, passedFd ?? 0]);
  bytes.set(address, offsets.address);
  bytes.set(data, offsets.data);
  return bytes;
}
