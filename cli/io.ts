import { styleText } from "node:util";
import { writeAll } from "../base/mod.ts";

/** The maximum input from a file or standard input. It equals the largest configurable entry size. */
const MAX_INPUT_BYTES = 64 * 1024 * 1024;
/** The longest line that a terminal delivers. */
const MAX_LINE_BYTES = 4096;
/** Control characters, line separators and bidirectional overrides. */
const CONTROLS = /[\p{Cc}\u2028\u2029\u202a-\u202e\u2066-\u2069]/gu;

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

/** A terminal text style. */
export type TextStyle = Parameters<typeof styleText>[0];

/** Applies a style to text if colour is enabled. */
export type Paint = (style: TextStyle, text: string) => string;

/**
 * Creates a function that styles text, or returns it unchanged if colour is off.
 *
 * @param color Whether to colour.
 * @returns The function.
 */
export function createPaint(color: boolean): Paint {
  return (style, text) =>
    // Whether the stream is a terminal has been decided by the caller.
    color ? styleText(style, text, { validateStream: false }) : text;
}

function escaped(character: string): string {
  const code = (character.codePointAt(0) ?? 0).toString(16).padStart(4, "0");
  return `\\u${code}`;
}

/**
 * Makes untrusted text safe to print on a terminal.
 *
 * @param text The text.
 * @returns The text with control characters escaped, including line feeds and tabs.
 */
export function escapeLine(text: string): string {
  return text.replaceAll(CONTROLS, escaped);
}

/**
 * Like {@linkcode escapeLine}, for multi-line text.
 *
 * @param text The text.
 * @returns The text with control characters escaped, except line feeds and tabs.
 */
export function escapeLines(text: string): string {
  return text.replaceAll(
    CONTROLS,
    (character) => /[\n\t]/.test(character) ? character : escaped(character),
  );
}

/**
 * Breaks text into lines at spaces.
 *
 * @param text The text. Its indentation is repeated on each line.
 * @param width The maximum line length.
 * @returns The lines.
 */
export function wrapText(text: string, width: number): string[] {
  if (text.length <= width) return [text.trimEnd()];
  const indent = /^ */.exec(text)?.[0] ?? "";
  const lines: string[] = [];
  let line = "";
  for (const word of text.trim().split(/ +/)) {
    const longer = line === "" ? indent + word : `${line} ${word}`;
    if (longer.length <= width || line === "") {
      line = longer;
      continue;
    }
    lines.push(line);
    line = indent + word;
  }
  return [...lines, line.trimEnd()];
}

/** The exit codes of pgraft's commands. */
export const EXIT = {
  /** Success. */
  ok: 0,
  /** The command failed or was refused. */
  failure: 1,
  /** The command line or the configuration is wrong; nothing was tried. */
  usage: 2,
  /** No leader or no quorum; nothing happened. */
  noLeader: 3,
  /** The command timed out, or its outcome is unknown. */
  unknown: 4,
  /** Ctrl-C. */
  interrupted: 130,
  /** The reader closed the output pipe. A shell reports the same code for SIGPIPE. */
  brokenPipe: 141,
} as const;

/** Failures that ramctrl has exit codes for. */
export type FailureKind = "not_found" | "unreachable" | "denied";

/** Thrown when a command fails. `main` prints the message and returns the exit code. */
export class CommandFailure extends Error {
  override readonly name = "CommandFailure";
  /** The exit code. */
  readonly exitCode: number;
  /** Advice for the user, printed line by line below the message. */
  readonly hints: readonly string[];
  /** What kind of failure it is, where that is known. */
  readonly kind: FailureKind | null;

  /**
   * @param message What went wrong.
   * @param exitCode One of {@linkcode EXIT}.
   * @param hints Advice for the user.
   * @param kind What kind of failure it is.
   */
  constructor(
    message: string,
    exitCode: number,
    hints: readonly string[] = [],
    kind: FailureKind | null = null,
  ) {
    super(message);
    this.exitCode = exitCode;
    this.hints = hints;
    this.kind = kind;
  }
}
