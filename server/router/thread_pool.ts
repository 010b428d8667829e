import { messageOf } from "../../base/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { threadModuleUrl } from "../platform/os/thread_module.ts";
import {
  CLIENT_REFUSAL_REASONS,
  type ListeningPorts,
  type LoopSettings,
  mergeSessionAnswers,
  type RouterStats,
  SESSION_END_REASONS,
  type SessionAnswer,
  type StopProgress,
  type TargetCount,
  type ThreadCommand,
  type ThreadEvent,
} from "./loop/messages.ts";
import { openSharedState, type SharedState } from "./loop/shared_state.ts";
import { type Libc, openLibc } from "./loop/sockets.ts";
import { type LoopStart, THREAD_NAME } from "./loop/worker.ts";

/** Beyond this many pending requests the oldest is dropped: some thread is not responding. */
const MAX_PENDING_REQUESTS = 1000;

const LOG = logger("router");
const EVENTFD_FLAGS = 0o2004000;
const STAGES = ["waiting", "quiet", "holding", "held"] as const;

/** The thread events that the pool passes on to the main thread's router. */
export type ThreadPoolEvent = Extract<
  ThreadEvent,
  {
    readonly kind:
      | "wanted"
      | "stats"
      | "cancel"
      | "log"
      | "question"
      | "seek"
      | "result"
      | "progress";
  }
>;

/** The router's threads, each with one event loop. The first listens; more start as clients arrive. */
export interface ThreadPool {
  readonly ports: ListeningPorts;
  /** The loops' monotonic time in milliseconds. */
  nowMs(): number;
  /** Sends a command to all threads that it concerns. */
  send(command: ThreadCommand): void;
  /** Sends a command to one thread. */
  sendTo(loop: number, command: ThreadCommand): void;
  /** Resolves when all threads have ended: with the reason of a failure, else null. */
  readonly ended: Promise<string | null>;
  /** Stops all threads and their sessions. */
  stop(): Promise<void>;
}

interface ThreadPoolState {
  readonly settings: LoopSettings;
  readonly onEvent: (event: ThreadPoolEvent, loop: number) => void;
  readonly libc: Libc;
  readonly shared: SharedState;
  readonly threads: RouterThread[];
  /** The eventfds that signal handed clients. They outlive all threads, so that no write hits a reused descriptor. */
  readonly handFds: number[];
  /** The last routing table, lease and certificates, which are replayed to threads that start later. */
  readonly lastCommands: Map<string, ThreadCommand>;
  readonly stats: PendingResponses<RouterStats>;
  readonly results: PendingResponses<SessionAnswer>;
  /** Each thread's last progress before a planned stop. */
  readonly progress: Map<number, StopProgress>;
  readonly ended: PromiseWithResolvers<string | null>;
  growing: Promise<void> | null;
  ending: Promise<void> | null;
}

/** Collects the responses of several threads, by request, until all have arrived. */
type PendingResponses<T> = Map<string, { left: number; readonly parts: T[] }>;

/**
 * Starts the pool with its first thread.
 *
 * @param settings The router settings, with hosts resolved to IP addresses.
 * @param onEvent Receives each event and the index of its loop.
 * @returns The pool, already listening.
 * @throws {Error} When it can't listen.
 */
export async function startThreadPool(
  settings: LoopSettings,
  onEvent: (event: ThreadPoolEvent, loop: number) => void,
): Promise<ThreadPool> {
  const pool: ThreadPoolState = {
    settings,
    onEvent,
    libc: openLibc(),
    shared: openSharedState(),
    threads: [],
    handFds: [],
    lastCommands: new Map(),
    stats: new Map(),
    results: new Map(),
    progress: new Map(),
    ended: Promise.withResolvers(),
    growing: null,
    ending: null,
  };
  let first: RouterThread;
  try {
    first = await startLoop(pool, settings);
  } catch (error) {
    closeFiles(pool);
    throw error;
  }
  return {
    ports: first.ports,
    nowMs: first.nowMs,
    send: (command) => broadcast(pool, command),
    sendTo: (loop, command) => pool.threads[loop]?.send(command),
    ended: pool.ended.promise,
    stop: () => end(pool, null),
  };
}

async function startLoop(
  pool: ThreadPoolState,
  settings: LoopSettings,
): Promise<RouterThread> {
  const { threads, handFds, shared, libc } = pool;
  const index = threads.length;
  const handFd = openEventFd(libc);
  handFds.push(handFd);
  const place = { index, memory: shared.memory, handFd };
  const thread = await startThread(
    settings,
    place,
    (event) => handleThreadEvent(pool, event, index),
  );
  threads.push(thread);
  for (const command of pool.lastCommands.values()) thread.send(command);
  shared.addLoop(handFd);
  void thread.ended.then((why) => end(pool, why));
  return thread;
}

function broadcast(
  { threads, lastCommands, stats, results }: ThreadPoolState,
  command: ThreadCommand,
): void {
  const { kind } = command;
  if (kind === "table" || kind === "lease" || kind === "certificates") {
    lastCommands.set(kind, command);
  }
  if (kind === "stats") {
    expectResponses(stats, `${command.sequence}`, threads.length);
  }
  if (kind === "query") {
    expectResponses(results, `${command.sequence}`, threads.length);
  }
  // Only the first thread listens.
  const whom = kind === "drain" ? threads.slice(0, 1) : threads;
  for (const thread of whom) thread.send(command);
}

function handleThreadEvent(
  pool: ThreadPoolState,
  event: ThreadEvent,
  loop: number,
): void {
  const { onEvent } = pool;
  switch (event.kind) {
    case "crowded":
      pool.growing ??= addThread(pool).finally(() => pool.growing = null);
      return;
    case "stats": {
      const parts = addResponse(pool.stats, `${event.sequence}`, event.stats);
      if (parts) onEvent({ ...event, stats: mergeStats(parts) }, loop);
      return;
    }
    case "result": {
      const parts = addResponse(
        pool.results,
        `${event.sequence}`,
        event.result,
      );
      if (parts) {
        onEvent({ ...event, result: mergeSessionAnswers(parts) }, loop);
      }
      return;
    }
    case "progress": {
      pool.progress.set(loop, event.progress);
      const progress = mergeProgress([...pool.progress.values()]);
      return onEvent({ ...event, progress }, loop);
    }
    case "wanted":
    case "seek":
    case "question":
    case "cancel":
    case "log":
      return onEvent(event, loop);
  }
}

/** Registers a request that expects `left` responses. */
function expectResponses<T>(
  gathering: PendingResponses<T>,
  question: string,
  left: number,
): void {
  const [oldest] = gathering.keys();
  const isFull = gathering.size >= MAX_PENDING_REQUESTS;
  if (isFull && oldest !== undefined) gathering.delete(oldest);
  gathering.set(question, { left, parts: [] });
}

/** Adds a response. Returns all responses if it was the last. */
function addResponse<T>(
  gathering: PendingResponses<T>,
  question: string,
  part: T,
): readonly T[] | null {
  const known = gathering.get(question);
  if (!known) return null;
  known.parts.push(part);
  known.left -= 1;
  if (known.left > 0) return null;
  gathering.delete(question);
  return known.parts;
}

/** Starts another thread. If that fails, the running threads serve all clients, only slower. */
async function addThread(pool: ThreadPoolState): Promise<void> {
  if (pool.ending) return;
  try {
    await startLoop(pool, {
      ...pool.settings,
      listen: { read_write: null, read_only: null },
    });
  } catch (error) {
    LOG.warning("The router could not start another thread", {
      reason: messageOf(error),
    });
  }
}

/** The threads depend on each other, so all stop when one ends. */
function end(pool: ThreadPoolState, why: string | null): Promise<void> {
  return pool.ending ??= endAll(pool, why);
}

async function endAll(
  pool: ThreadPoolState,
  why: string | null,
): Promise<void> {
  await pool.growing;
  await Promise.all(pool.threads.map((thread) => thread.stop()));
  closeFiles(pool);
  pool.ended.resolve(why);
}

/** Closes the eventfds, and the sockets of clients that are still queued between loops. */
function closeFiles({ libc, shared, handFds }: ThreadPoolState): void {
  for (const loop of handFds.keys()) {
    for (;;) {
      const client = shared.take(loop);
      if (client === null) break;
      libc.call.close(client.fd);
    }
  }
  for (const fd of handFds) libc.call.close(fd);
  libc.close();
}

/** One of a router's loops in its thread. */
interface RouterThread {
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
type ThreadIdentity = Omit<LoopStart, "settings" | "wakeFd">;

/**
 * Creates a non-blocking eventfd.
 *
 * @param libc The C library.
 * @returns The descriptor. The caller closes it.
 */
function openEventFd({ call }: Libc): number {
  return call.eventfd(0, EVENTFD_FLAGS);
}

/**
 * Starts a router thread. The thread blocks in epoll, so each command also signals an eventfd to wake it.
 *
 * @param settings The router settings, with hosts resolved to IP addresses.
 * @param place The thread's index and shared resources.
 * @param onEvent Receives the thread's events.
 * @returns The thread, which listens.
 * @throws {Error} When it can't listen.
 */
async function startThread(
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

/**
 * Merges the statistics of all loops.
 *
 * @param parts The statistics of each loop, the listening loop first.
 * @returns The router's statistics.
 */
export function mergeStats(parts: readonly RouterStats[]): RouterStats {
  const [first] = parts;
  if (first === undefined) {
    throw new Error("There are no router statistics to merge");
  }
  const sum = (of: (part: RouterStats) => number): number =>
    parts.reduce((total, part) => total + of(part), 0);
  const most = (of: (part: RouterStats) => number): number =>
    Math.max(...parts.map(of));
  const sums = <K extends string>(
    keys: readonly K[],
    of: (part: RouterStats) => Readonly<Record<K, number>>,
  ): Record<K, number> =>
    Object.fromEntries(
      keys.map((key) => [key, sum((part) => of(part)[key])]),
    ) as Record<K, number>;
  return {
    ...first,
    isTrusted: parts.every(({ isTrusted }) => isTrusted),
    sessions: mergeSessions(parts.flatMap(({ sessions }) => sessions)),
    opening: sum(({ opening }) => opening),
    waiting: sum(({ waiting }) => waiting),
    cancels: sum(({ cancels }) => cancels),
    longestWaitMs: most(({ longestWaitMs }) => longestWaitMs),
    longestWaitEverMs: most(({ longestWaitEverMs }) => longestWaitEverMs),
    accepted: sum(({ accepted }) => accepted),
    refused: sums(CLIENT_REFUSAL_REASONS, ({ refused }) => refused),
    ended: sums(SESSION_END_REASONS, ({ ended }) => ended),
    heldCancels: sum(({ heldCancels }) => heldCancels),
    droppedCancels: sum(({ droppedCancels }) => droppedCancels),
    bytesFromClients: sum(({ bytesFromClients }) => bytesFromClients),
    bytesFromServers: sum(({ bytesFromServers }) => bytesFromServers),
    moved: sum(({ moved }) => moved),
  };
}

/** Merges the progress of loops or routers before a stop. Together they are as far as the slowest, but hold as soon as one does. */
export function mergeProgress(parts: readonly StopProgress[]): StopProgress {
  const stop = parts[0]?.stop ?? null;
  const stages = parts.map((one) => one.stop === stop ? one.stage : "waiting");
  const slowest = STAGES.find((stage) => stages.includes(stage)) ?? "waiting";
  const isHolding = stages.includes("holding") || stages.includes("held");
  return {
    stop,
    stage: isHolding && slowest !== "held" ? "holding" : slowest,
  };
}

function mergeSessions(counts: readonly TargetCount[]): TargetCount[] {
  const merged = new Map<string, TargetCount>();
  for (const one of counts) {
    const key = `${one.door} ${one.member} ${one.epoch}`;
    const count = (merged.get(key)?.count ?? 0) + one.count;
    merged.set(key, { ...one, count });
  }
  return [...merged.values()];
}
