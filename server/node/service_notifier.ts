import { type Clock, every } from "../../base/mod.ts";
import type { Environment } from "../config/mod.ts";
import type { NotifySocket } from "./notify_socket.ts";

/** How often the status is compared with the one that systemd has. */
const STATUS_INTERVAL_MS = 1000;
/** Several pings may be late or lost before the watchdog acts. */
const PINGS_PER_TIMEOUT = 4;
/** systemd drops a message of more than 4096 bytes. */
const MAX_STATUS_LENGTH = 500;

/** Keeps systemd informed, and pings its watchdog for as long as the event loop turns. */
export interface ServiceNotifier extends Disposable {
  /** Reports that the node has started, and follows its status from now on. */
  ready(describe: () => string): void;
  /** Shows a fixed status. */
  show(status: string): void;
}

/** What {@linkcode startServiceNotifier} needs from the process. */
export interface ServiceNotifierOptions {
  readonly env: Environment;
  readonly pid: number;
  readonly clock: Clock;
  readonly open: (name: string) => NotifySocket;
}

function watchdogTimeoutMs({ env, pid }: ServiceNotifierOptions): number {
  const isOurs = Number(env.WATCHDOG_PID ?? pid) === pid;
  const timeoutMs = Number(env.WATCHDOG_USEC) / 1000;
  return isOurs && timeoutMs > 0 ? timeoutMs : Infinity;
}

/**
 * Starts the notifications of a `Type=notify` service. The watchdog does not depend on the cluster's health: a
 * restart brings back no lost majority.
 *
 * @returns Null if no service manager listens.
 */
export function startServiceNotifier(
  options: ServiceNotifierOptions,
): ServiceNotifier | null {
  const { env, clock, open } = options;
  if (!env.NOTIFY_SOCKET) return null;
  const socket = open(env.NOTIFY_SOCKET);
  const pingMs = watchdogTimeoutMs(options) / PINGS_PER_TIMEOUT;
  let describe = (): string => "Starting";
  let owesReady = false;
  let shown = "";

  function report(): void {
    // A line feed would start another assignment.
    const status = describe().replace(/\p{Cc}+/gu, " ")
      .slice(0, MAX_STATUS_LENGTH);
    if (status !== shown && socket.send(`STATUS=${status}`)) shown = status;
    if (owesReady && socket.send("READY=1")) owesReady = false;
  }

  const timers = [every(clock, STATUS_INTERVAL_MS, report)];
  if (pingMs !== Infinity) {
    timers.push(every(clock, pingMs, () => socket.send("WATCHDOG=1")));
  }
  return {
    ready(describeNode): void {
      describe = describeNode;
      owesReady = true;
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
