import { messageOf } from "../../base/mod.ts";
import type {
  ListeningPorts,
  LoopSettings,
  LoopStart,
  ThreadCommand,
  ThreadEvent,
} from "./loop/mod.ts";
import {
  type Libc,
  openLibc,
  THREAD_NAME,
  threadModuleUrl,
} from "./loop/mod.ts";

/** One of a router's loops in its thread. */
export interface RouterThread {
  readonly ports: ListeningPorts;
  /** The loop's monotonic time in milliseconds. */
  nowMs(): number;
  /** Sends a command to the thread. */
  send(order: ThreadCommand): void;
  /** Resolves when the thread has ended: with the reason of a failure, else null. */
  readonly ended: Promise<string | null>;
  /** Stops the thread and ends all its sessions. */
  stop(): Promise<void>;
}

/** A thread's index, shared memory and handover eventfd. */
export type ThreadIdentity = Omit<LoopStart, "settings" | "wakeFd">;

/**
 * Creates a non-blocking eventfd.
 *
 * @param libc The C library.
 * @returns The descriptor. The caller closes it.
 */
export function openEventFd({ call }: Libc): number {
  return call.eventfd(0, EVENTFD_FLAGS);
}

const EVENTFD_FLAGS = 0o2004000;

/**
 * Starts a router thread. The thread blocks in epoll, so each command also signals an eventfd to wake it.
 *
 * @param settings The router settings, with hosts resolved to IP addresses.
 * @param place The thread's index and shared resources.
 * @param onEvent Receives the thread's events.
 * @returns The thread, which listens.
 * @throws {Error} When it can't listen.
 */
export async function startThread(
  settings: LoopSettings,
  place: ThreadIdentity,
  onEvent: (event: ThreadEvent) => void,
): Promise<RouterThread> {
  const libc = openLibc();
  const wakeFd = openEventFd(libc);
  const worker = new Worker(threadModuleUrl(), {
    type: "module",
    name: THREAD_NAME,
  });
  const start: LoopStart = { settings, wakeFd, ...place };
  const ready = Promise.withResolvers<ListeningPorts>();
  const ended = Promise.withResolvers<string | null>();
  const state: ThreadState = { why: null, isOver: false };
  worker.onmessage = ({ data }: MessageEvent<ThreadEvent>): void => {
    if (data.kind === "here") worker.postMessage(start);
    else if (data.kind === "ready") ready.resolve(data.ports);
    else if (data.kind === "failed") state.why = data.why;
    else if (data.kind === "stopped") finish();
    else onEvent(data);
  };
  worker.onerror = (event): void => {
    event.preventDefault();
    state.why ??= event.message;
    finish();
  };
  function finish(): void {
    if (state.isOver) return;
    state.isOver = true;
    worker.terminate();
    libc.call.close(wakeFd);
    libc.close();
    ready.reject(new Error(state.why ?? "The router has stopped"));
    ended.resolve(state.why);
  }
  const order = (value: ThreadCommand): void => {
    if (!state.isOver) send(worker, libc, wakeFd, value);
  };
  const stop = async (): Promise<void> => {
    order({ kind: "stop" });
    await ended.promise;
  };
  try {
    const ports = await ready.promise;
    const nowMs = (): number => state.isOver ? Infinity : libc.nowMs();
    return { ports, nowMs, send: order, ended: ended.promise, stop };
  } catch (error) {
    await ended.promise;
    throw new Error(
      `The router can't start: ${
        messageOf(error)
      }; see read_write and read_only in [router]`,
    );
  }
}

interface ThreadState {
  why: string | null;
  isOver: boolean;
}

function send(
  worker: Worker,
  { call }: Libc,
  wakeFd: number,
  order: ThreadCommand,
): void {
  worker.postMessage(order);
  call.eventfd_write(wakeFd, 1n);
}
