/**
 * Implements sd_notify(3), by which a node tells systemd that it is ready, what it is doing, and that it is still
 * responsive.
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

/** Keeps systemd informed, and pings its watchdog while the event loop is responsive. */
export interface ServiceNotifier extends Disposable {
  /** Reports that the node has started, and follows its status from now on. */
  ready(describe: () => string): void;
  /** Shows a fixed status. */
  show(status: string): void;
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

  /** Sends what systemd has not received yet: a changed status, and the readiness notification. */
  function report(): void {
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
    [Symbol.dispose](): void {
      for (const timer of timers) timer.cancel();
      socket[Symbol.dispose]();
    },
  };
}

/** Deno's own datagram sockets are unstable, so this uses the C library. */
const SYMBOLS = {
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  sendto: { parameters: ["i32", "buffer", "usize", "i32", "buffer", "u32"], result: "isize" },
  close: { parameters: ["i32"], result: "i32" },
} as const;

/** The socket of sd_notify(3). */
interface NotifySocket extends Disposable {
  /** Sends one message without blocking. Returns whether it was delivered. */
  send(message: string): boolean;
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
  const { socket, sendto, close } = library.symbols;
  // If this fails, `fd` is -1 and every send returns false. systemd then never sees READY=1, and times the start out.
  const fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  return {
    send(message): boolean {
      const data = encoder.encode(message);
      const size = BigInt(data.length);
      return sendto(fd, data, size, 0, address, address.length) >= 0;
    },
    [Symbol.dispose](): void {
      close(fd);
      library.close();
    },
  };
}
