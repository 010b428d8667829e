import { writeAll } from "../base/mod.ts";
import { CommandFailure, EXIT } from "./exit_codes.ts";

/** The maximum input from a file or standard input. It equals the largest configurable entry size. */
const MAX_INPUT_BYTES = 64 * 1024 * 1024;

/** The process's I/O and environment. Tests inject a fake. */
export interface Io {
  /** Writes to standard output. */
  out(data: string | Uint8Array): Promise<void>;
  /** Writes to standard error. */
  err(text: string): Promise<void>;
  /** Reads all of standard input. */
  readInput(): Promise<Uint8Array>;
  /** Reads all of a file. */
  readFile(path: string): Promise<Uint8Array>;
  /** The environment variables. */
  readonly env: Readonly<Record<string, string | undefined>>;
  /** Whether standard input is a terminal. */
  readonly inIsTerminal: boolean;
  /** Reads a line of standard input; null at its end. */
  readLine(): Promise<string | null>;
  /** Whether standard output is a terminal. */
  readonly outIsTerminal: boolean;
  /** Whether the output may be coloured. */
  readonly color: boolean;
  /** Calls `run` at Ctrl-C and at the signals in `also`, until the returned function is called. */
  onInterrupt(run: () => void, also?: readonly Deno.Signal[]): () => void;
  /** Whether this process runs as root. Root permanently switches to the node's user before it runs a node. */
  readonly isRoot: boolean;
  /** The date and time. */
  now(): Date;
}

/**
 * Reads a stream to its end.
 *
 * @param stream The stream.
 * @param maxBytes The size limit.
 * @returns The bytes, or null if the stream exceeds the limit.
 */
export async function readBounded(
  stream: ReadableStream<Uint8Array>,
  maxBytes: number,
): Promise<Uint8Array | null> {
  const chunks: Uint8Array[] = [];
  let length = 0;
  for await (const chunk of stream) {
    length += chunk.length;
    if (length > maxBytes) return null;
    chunks.push(chunk);
  }
  const all = new Uint8Array(length);
  let at = 0;
  for (const chunk of chunks) {
    all.set(chunk, at);
    at += chunk.length;
  }
  return all;
}

async function readInputFrom(
  stream: ReadableStream<Uint8Array>,
  name: string,
): Promise<Uint8Array> {
  const bytes = await readBounded(stream, MAX_INPUT_BYTES);
  if (bytes !== null) return bytes;
  throw new CommandFailure(
    `${name} holds more than ${MAX_INPUT_BYTES} bytes, the maximum size of an entry`,
    EXIT.failure,
  );
}

/** The longest line that a terminal delivers. */
const MAX_LINE_BYTES = 4096;

/** One read is enough, because a terminal delivers whole lines. */
async function readLine(): Promise<string | null> {
  const buffer = new Uint8Array(MAX_LINE_BYTES);
  const count = await Deno.stdin.read(buffer);
  return count === null
    ? null
    : new TextDecoder().decode(buffer.subarray(0, count));
}

function mayColor(isTerminal: boolean): boolean {
  const isAsked = (Deno.env.get("NO_COLOR") ?? "") === "" &&
    Deno.env.get("TERM") !== "dumb";
  return isTerminal && isAsked;
}

/**
 * Creates the real I/O of this process.
 *
 * @returns Standard streams, files, environment and signals.
 */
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
    color: mayColor(outIsTerminal),
    onInterrupt: (run, also = []) => {
      const signals = ["SIGINT", ...also] as const;
      for (const signal of signals) Deno.addSignalListener(signal, run);
      return () =>
        signals.forEach((signal) => Deno.removeSignalListener(signal, run));
    },
    isRoot: Deno.uid() === 0,
    now: () => new Date(),
  };
}
