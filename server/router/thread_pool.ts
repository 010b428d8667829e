import { messageOf } from "../../base/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  type Board,
  type Libc,
  type LoopNews,
  type LoopOrder,
  type LoopPorts,
  type LoopSettings,
  type LoopStats,
  openBoard,
  openLibc,
  type Sought,
} from "./loop/mod.ts";
import { mergeSought, mergeStats } from "./merge.ts";
import { openCounter, type RouterThread, startThread } from "./thread.ts";

/** The thread events that the pool passes on to the main thread's router. */
export type CrewNews = Extract<
  LoopNews,
  { readonly kind: "wanted" | "stats" | "cancel" | "log" }
>;

/** The router's threads, each with one event loop. The first listens; more start as clients arrive. */
export interface Crew {
  readonly ports: LoopPorts;
  /** The loops' monotonic time in milliseconds. */
  nowMs(): number;
  /** Sends a command to all threads that it concerns. */
  order(order: LoopOrder): void;
  /** Sends a command to one thread. */
  orderOne(loop: number, order: LoopOrder): void;
  /** Resolves when all threads have ended: with the reason of a failure, else null. */
  readonly ended: Promise<string | null>;
  /** Stops all threads and their sessions. */
  stop(): Promise<void>;
}

interface Life {
  readonly settings: LoopSettings;
  readonly onNews: (news: CrewNews, loop: number) => void;
  readonly libc: Libc;
  readonly board: Board;
  readonly threads: RouterThread[];
  /** The eventfds that signal handed clients. They outlive all threads, so that no write hits a reused descriptor. */
  readonly handFds: number[];
  /** The last routing table and lease, which are replayed to threads that start later. */
  readonly standing: Map<string, LoopOrder>;
  readonly stats: Gathering<LoopStats>;
  readonly sought: Gathering<Sought>;
  readonly ended: PromiseWithResolvers<string | null>;
  growing: Promise<void> | null;
  ending: Promise<void> | null;
}

/** Collects the responses of several threads, by request, until all have arrived. */
type Gathering<T> = Map<string, { left: number; readonly parts: T[] }>;

/** Beyond this many pending requests the oldest is dropped: some thread is not responding. */
const MAX_QUESTIONS = 1000;

const LOG = logger("router");

/**
 * Starts the pool with its first thread.
 *
 * @param settings The router settings, with hosts resolved to IP addresses.
 * @param onNews Receives each event and the index of its loop.
 * @returns The pool, already listening.
 * @throws {Error} When it can't listen.
 */
export async function startCrew(
  settings: LoopSettings,
  onNews: (news: CrewNews, loop: number) => void,
): Promise<Crew> {
  const life: Life = {
    settings,
    onNews,
    libc: openLibc(),
    board: openBoard(),
    threads: [],
    handFds: [],
    standing: new Map(),
    stats: new Map(),
    sought: new Map(),
    ended: Promise.withResolvers(),
    growing: null,
    ending: null,
  };
  let first: RouterThread;
  try {
    first = await startLoop(life, settings);
  } catch (error) {
    closeFiles(life);
    throw error;
  }
  return {
    ports: first.ports,
    nowMs: first.nowMs,
    order: (order) => orderAll(life, order),
    orderOne: (loop, order) => life.threads[loop]?.order(order),
    ended: life.ended.promise,
    stop: () => end(life, null),
  };
}

async function startLoop(
  life: Life,
  settings: LoopSettings,
): Promise<RouterThread> {
  const { threads, handFds, board, libc } = life;
  const index = threads.length;
  const handFd = openCounter(libc);
  handFds.push(handFd);
  const place = { index, memory: board.memory, handFd };
  const thread = await startThread(
    settings,
    place,
    (news) => hear(life, news, index),
  );
  threads.push(thread);
  for (const order of life.standing.values()) thread.order(order);
  board.join(handFd);
  void thread.ended.then((why) => end(life, why));
  return thread;
}

function orderAll({ threads, standing, stats }: Life, order: LoopOrder): void {
  const { kind } = order;
  if (kind === "table" || kind === "lease") standing.set(kind, order);
  if (kind === "stats") {
    begin(stats, `${order.sequence}`, threads.length);
  }
  // Only the first thread listens.
  const whom = kind === "drain" ? threads.slice(0, 1) : threads;
  for (const thread of whom) thread.order(order);
}

function hear(life: Life, news: LoopNews, loop: number): void {
  const { threads, onNews } = life;
  switch (news.kind) {
    case "crowded":
      life.growing ??= grow(life).finally(() => life.growing = null);
      return;
    case "stats": {
      const parts = gather(life.stats, `${news.sequence}`, news.stats);
      if (parts) onNews({ ...news, stats: mergeStats(parts) }, loop);
      return;
    }
    case "seek": {
      const others = threads.filter((_, at) => at !== loop);
      begin(life.sought, `${loop} ${news.id}`, others.length);
      for (const thread of others) thread.order({ ...news, asker: loop });
      return;
    }
    case "sought": {
      const { asker, id } = news;
      const parts = gather(life.sought, `${asker} ${id}`, news);
      if (!parts) return;
      const answer = { kind: "sought", id, ...mergeSought(parts) } as const;
      return threads[asker]?.order(answer);
    }
    case "errand_done":
      return threads[news.asker]?.order({ kind: "errand_done", id: news.id });
    case "wanted":
    case "cancel":
    case "log":
      return onNews(news, loop);
  }
}

/** Registers a request that expects `left` responses. */
function begin<T>(
  gathering: Gathering<T>,
  question: string,
  left: number,
): void {
  const [oldest] = gathering.keys();
  const isFull = gathering.size >= MAX_QUESTIONS;
  if (isFull && oldest !== undefined) gathering.delete(oldest);
  gathering.set(question, { left, parts: [] });
}

/** Adds a response. Returns all responses if it was the last. */
function gather<T>(
  gathering: Gathering<T>,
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
async function grow(life: Life): Promise<void> {
  if (life.ending) return;
  try {
    await startLoop(life, {
      ...life.settings,
      listen: { read_write: null, read_only: null },
    });
  } catch (error) {
    LOG.warning("The router could not start another thread", {
      reason: messageOf(error),
    });
  }
}

/** The threads depend on each other, so all stop when one ends. */
function end(life: Life, why: string | null): Promise<void> {
  return life.ending ??= endAll(life, why);
}

async function endAll(life: Life, why: string | null): Promise<void> {
  await life.growing;
  await Promise.all(life.threads.map((thread) => thread.stop()));
  closeFiles(life);
  life.ended.resolve(why);
}

/** Closes the eventfds, and the sockets of clients that are still queued between loops. */
function closeFiles({ libc, board, handFds }: Life): void {
  for (const loop of handFds.keys()) {
    for (;;) {
      const client = board.take(loop);
      if (client === null) break;
      libc.call.close(client.fd);
    }
  }
  for (const fd of handFds) libc.call.close(fd);
  libc.close();
}
