import process from "node:process";
import { randomBelow, seededRandom } from "../../base/mod.ts";
import { join } from "./mutate.ts";
import { type Bytes, FuzzFinding, type FuzzTarget, type FuzzVector, must, untilTarget } from "./target.ts";

/** The number of inputs between two checks of the target. All inputs of a batch use the same vector. */
export const BATCH = 1000;
/** The allowance for files that a target opens once, such as for a new thread. A leak soon exceeds it. */
const MAX_MORE_FILES = 40;
/** The maximum number of asynchronous inputs in flight. */
const MAX_UNDER_WAY = 32;
/** A slower input is measured again in isolation. The limits are for synchronous and asynchronous inputs. */
const SLOW_MS = { atOnce: 25, later: 100 };
/** The CPU limit per input, so that a few inputs cannot stall a node. */
const MAX_PROCESSOR_MS = { atOnce: 20, later: 50 };
/** Measurements per slow input. JIT warm-up or garbage collection can distort a single one. */
const WEIGHINGS = 4;
/** How much resident memory may grow in a run. The process may have run other tests before. */
const MAX_MORE_RSS_BYTES = 1024 ** 3;
/** The time limit for shrinking a failing input. */
const SMALLER_TIMEOUT_MS = 20_000;

/** A violated invariant, and how to reproduce it. */
export interface FuzzFailure {
  readonly way: string;
  /** The first seed to replay. */
  readonly seed: number;
  /** The number of inputs to replay. */
  readonly inputs: number;
  readonly why: string;
  /** The shrunk input. Null if the failure is not attributed to a single input. */
  readonly input: Bytes | null;
}

/** Options for {@linkcode runInputs}. */
export interface FuzzRunOptions {
  readonly target: FuzzTarget;
  readonly seed: number;
  readonly inputs: number;
  /** No batch starts after this `performance.now()` time. */
  readonly untilMs: number;
  /** Called before each batch. */
  readonly onBatch: (seed: number) => void;
}

/**
 * Sends inputs to a target until one fails or a limit is reached.
 *
 * The inputs have consecutive seeds, so that each can be replayed alone.
 *
 * @returns The number of inputs processed, and the failure if any.
 */
export async function runInputs(
  { target, seed, inputs, untilMs, onBatch }: FuzzRunOptions,
): Promise<{ readonly taken: number; readonly failure: FuzzFailure | null }> {
  const watch = watchStrays();
  try {
    await target.examine();
    const files = countFiles();
    const { rss } = Deno.memoryUsage();
    let taken = 0;
    while (taken < inputs && performance.now() < untilMs) {
      const first = seed + taken;
      const count = Math.min(inputs - taken, BATCH - first % BATCH);
      const way = wayOf(target, first);
      onBatch(first);
      const before = target.state();
      const failure = await runBatch(way, first, count) ??
        await examine({ target, way, first, count, before, files, rss, watch });
      if (failure) return { taken, failure };
      taken += count;
    }
    return { taken, failure: null };
  } finally {
    watch.stop();
  }
}

/** Derives an input's vector from its seed. */
function wayOf({ ways }: FuzzTarget, seed: number): FuzzVector {
  const random = seededRandom(Math.floor(seed / BATCH));
  let left = randomBelow(random, ways.reduce((sum, { weight }) => sum + weight, 0));
  for (const way of ways) {
    left -= way.weight;
    if (left < 0) return way;
  }
  throw new Error("A target has ways");
}

/** A batch in progress. */
interface Batch {
  readonly way: FuzzVector;
  readonly underWay: Set<Promise<void>>;
  readonly found: { readonly seed: number; readonly error: unknown }[];
  /** The seeds of the slow inputs. */
  readonly slow: number[];
}

async function runBatch(way: FuzzVector, first: number, count: number): Promise<FuzzFailure | null> {
  const batch: Batch = { way, underWay: new Set(), found: [], slow: [] };
  const { underWay, found, slow } = batch;
  for (let seed = first; seed < first + count && found.length === 0; seed++) {
    takeOne(batch, seed);
    if (underWay.size >= MAX_UNDER_WAY) await Promise.race(underWay);
  }
  await Promise.all(underWay);
  for (const seed of slow) {
    const error = await weigh(way, way.make(seededRandom(seed)));
    if (error) found.push({ seed, error });
  }
  const [one] = found;
  if (!one) return null;
  const input = await makeSmaller(way, way.make(seededRandom(one.seed)));
  const why = whyOf(one.error);
  return { way: way.name, seed: one.seed, inputs: 1, why, input };
}

function takeOne({ way, underWay, found, slow }: Batch, seed: number): void {
  const startedMs = performance.now();
  const end = (kind: keyof typeof SLOW_MS): void => {
    if (performance.now() - startedMs > SLOW_MS[kind]) slow.push(seed);
  };
  const fail = (error: unknown): void => void found.push({ seed, error });
  try {
    const taking = way.take(way.make(seededRandom(seed)));
    if (taking === undefined) return end("atOnce");
    const taken: Promise<void> = taking.then(() => end("later"), fail).finally(() => underWay.delete(taken));
    underWay.add(taken);
  } catch (error) {
    fail(error);
  }
}

/** Checks an input's CPU time, which does not depend on other load on the machine. */
async function weigh(way: FuzzVector, input: Bytes): Promise<FuzzFinding | null> {
  let leastMs = Infinity;
  let mayTakeMs = MAX_PROCESSOR_MS.atOnce;
  for (let left = WEIGHINGS; left > 0; left--) {
    const before = process.cpuUsage();
    const taking = way.take(input);
    if (taking) {
      mayTakeMs = MAX_PROCESSOR_MS.later;
      await taking;
    }
    const { user, system } = process.cpuUsage(before);
    leastMs = Math.min(leastMs, (user + system) / 1000);
    if (leastMs <= mayTakeMs) return null;
  }
  return new FuzzFinding(`One input takes ${leastMs} ms of a processor`);
}

/** A finished batch, with the target's state before it. */
interface Taken {
  readonly target: FuzzTarget;
  readonly way: FuzzVector;
  readonly first: number;
  readonly count: number;
  readonly before: string;
  readonly files: number;
  readonly rss: number;
  readonly watch: Strays;
}

/** Checks the target after a batch. */
async function examine({ target, way, first, count, before, files, rss, watch }: Taken): Promise<FuzzFailure | null> {
  try {
    const now = target.state();
    const isKept = way.mayChange || now === before;
    must(isKept, `Unauthenticated clients have changed the state:\n${before}\n${now}`);
    await target.examine();
    // Uncaught errors are reported in the next turn of the event loop.
    await new Promise((resolve) => setTimeout(resolve));
    const most = files + MAX_MORE_FILES;
    await untilTarget(`no more than ${most} files are open`, () => countFiles() <= most);
    const grown = Deno.memoryUsage().rss - rss;
    must(grown < MAX_MORE_RSS_BYTES, `The process has grown by ${grown} bytes`);
    must(watch.seen.length === 0, `Nobody caught: ${watch.seen.join("; ")}`);
    return null;
  } catch (error) {
    const why = whyOf(error);
    return { way: way.name, seed: first, inputs: count, why, input: null };
  }
}

function whyOf(error: unknown): string {
  if (error instanceof FuzzFinding) return error.message;
  return error instanceof Error ? error.stack ?? error.message : String(error);
}

function countFiles(): number {
  return [...Deno.readDirSync("/proc/self/fd")].length;
}

/** Uncaught errors and unhandled rejections. */
interface Strays {
  readonly seen: readonly string[];
  stop(): void;
}

function watchStrays(): Strays {
  const seen: string[] = [];
  const rejected = (event: PromiseRejectionEvent): void => {
    event.preventDefault();
    seen.push(whyOf(event.reason));
  };
  const thrown = (event: ErrorEvent): void => {
    event.preventDefault();
    seen.push(whyOf(event.error));
  };
  globalThis.addEventListener("unhandledrejection", rejected);
  globalThis.addEventListener("error", thrown);
  return {
    seen,
    stop: () => {
      globalThis.removeEventListener("unhandledrejection", rejected);
      globalThis.removeEventListener("error", thrown);
    },
  };
}

/** Shrinks an input by removing the bytes that the failure does not need. */
async function makeSmaller(way: FuzzVector, input: Bytes): Promise<Bytes> {
  const fails = async (smaller: Bytes): Promise<boolean> => {
    try {
      await way.take(smaller);
      return false;
    } catch {
      return true;
    }
  };
  const deadlineMs = performance.now() + SMALLER_TIMEOUT_MS;
  let smallest = input;
  let size = Math.ceil(input.length / 2);
  while (size >= 1) {
    let isSmaller = false;
    for (let at = 0; at < smallest.length;) {
      if (performance.now() > deadlineMs) return smallest;
      const rest = smallest.subarray(at + size);
      const without = join(smallest.subarray(0, at), rest);
      if (await fails(without)) {
        smallest = without;
        isSmaller = true;
      } else at += size;
    }
    if (!isSmaller || size > 1) size = size === 1 ? 0 : Math.ceil(size / 2);
  }
  return smallest;
}
