/**
 * The interface between a command and its process: standard streams, files, environment, signals and the clock.
 * Commands use it instead of `Deno`, so that tests can run them in-process.
 *
 * @module
 */
import { type Clock, readBounded, systemClock, writeAll } from "../../base/mod.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import { CommandFailure, EXIT } from "./failure.ts";

/** The maximum input from a file or standard input. It equals the largest configurable entry size. */
const MAX_INPUT_BYTES = 64 * 1024 * 1024;
/** The longest line that a terminal delivers. */
const MAX_LINE_BYTES = 4096;

/** The process's I/O and environment. Tests inject a fake. */
export interface Io {
  /** Writes to standard output. */
  out(data: string | Uint8Array): Promise<void>;
  /** Writes to standard error. */
  err(text: string): Promise<void>;
  /** Reads all of standard input. */
  readInput(): Promise<Uint8Array>;
  /** Reads a whole file. Like `readInput`, it throws if there are more than {@linkcode MAX_INPUT_BYTES}. */
  readFile(path: string): Promise<Uint8Array>;
  readonly env: Environment;
  readonly inIsTerminal: boolean;
  /**
   * Reads standard input once; null at its end. A terminal delivers one line with its line feed, or single keys in raw
   * mode. A pipe delivers whatever is available, which may be several lines.
   */
  readLine(): Promise<string | null>;
  readonly outIsTerminal: boolean;
  /** Whether the output may be coloured. */
  readonly color: boolean;
  /** Calls `run` at Ctrl-C and at the signals in `also`, until the returned function is called. */
  onInterrupt(run: () => void, also?: readonly Deno.Signal[]): () => void;
  /** Whether this process runs as root. Root permanently switches to the node's user before it runs a node. */
  readonly isRoot: boolean;
  /** The date and time. */
  now(): Date;
  /** The monotonic clock for the timeouts of API calls. */
  readonly clock: Clock;
}

async function readInputFrom(stream: ReadableStream<Uint8Array<ArrayBuffer>>, name: string): Promise<Uint8Array> {
  const bytes = await readBounded(stream, MAX_INPUT_BYTES);
  if (bytes !== null) return bytes;
  throw new CommandFailure(
    `${name} exceeds ${MAX_INPUT_BYTES} bytes, the maximum size of an entry`,
    EXIT.failure,
  );
}

/** Reads a line of standard input. One read is enough, because a terminal delivers whole lines. */
async function readLine(): Promise<string | null> {
  const buffer = new Uint8Array(MAX_LINE_BYTES);
  const count = await Deno.stdin.read(buffer);
  return count === null ? null : new TextDecoder().decode(buffer.subarray(0, count));
}

/** Returns the I/O of the real process. */
export function systemIo(): Io {
  const outIsTerminal = Deno.stdout.isTerminal();
  return {
    out: (data) => writeAll(Deno.stdout, data),
    err: (text) => writeAll(Deno.stderr, text),
    readInput: () => readInputFrom(Deno.stdin.readable, "Standard input"),
    readFile: async (path) => {
      const file = await Deno.open(path, { read: true });
      return await readInputFrom(file.readable, path);
    },
    env: Deno.env.toObject(),
    inIsTerminal: Deno.stdin.isTerminal(),
    readLine,
    outIsTerminal,
    color: outIsTerminal && !Deno.env.get("NO_COLOR") && Deno.env.get("TERM") !== "dumb",
    onInterrupt: (run, also = []) => {
      const signals = ["SIGINT", ...also] as const;
      for (const signal of signals) Deno.addSignalListener(signal, run);
      return () => signals.forEach((signal) => Deno.removeSignalListener(signal, run));
    },
    isRoot: Deno.uid() === 0,
    now: () => new Date(),
    clock: systemClock(),
  };
}
