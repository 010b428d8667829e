import { isUtf8 } from "node:buffer";
import { styleText } from "node:util";
import { escapeCodeUnit, messageOf, nullIfSystemError, readBounded, writeAll } from "../../base/mod.ts";
import type { Environment } from "../../server/platform/config/sources.ts";

/** The maximum input from a file or standard input. It equals the largest configurable entry size. */
const MAX_INPUT_BYTES = 64 * 1024 * 1024;
/** The longest line that a terminal delivers. */
const MAX_LINE_BYTES = 4096;
/** Control characters, line separators and bidirectional overrides. */
const CONTROLS = /[\p{Cc}\u2028\u2029\u202a-\u202e\u2066-\u2069]/gu;

/** The process's I/O and environment. Tests inject a fake. */
export interface Io {
  out(data: string | Uint8Array): Promise<void>;
  err(text: string): Promise<void>;
  /** Reads all of standard input. */
  readInput(): Promise<Uint8Array>;
  readFile(path: string): Promise<Uint8Array>;
  readonly env: Environment;
  readonly inIsTerminal: boolean;
  /** Reads a line of standard input; null at its end. */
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
}

async function readInputFrom(stream: ReadableStream<Uint8Array<ArrayBuffer>>, name: string): Promise<Uint8Array> {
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
  return count === null ? null : new TextDecoder().decode(buffer.subarray(0, count));
}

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
  };
}

/** A terminal text style. */
export type TextStyle = Parameters<typeof styleText>[0];

/** Applies a style to text if colour is enabled. */
export type Paint = (style: TextStyle, text: string) => string;

/** Creates a function that styles text, or returns it unchanged if colour is off. */
export function createPaint(color: boolean): Paint {
  return (style, text) =>
    // The caller has already checked that the stream is a terminal.
    color ? styleText(style, text, { validateStream: false }) : text;
}

/** Makes untrusted text safe to print on a terminal. */
export function escapeLine(text: string): string {
  return text.replaceAll(CONTROLS, escapeCodeUnit);
}

/** Like {@linkcode escapeLine}, for multi-line text. */
export function escapeLines(text: string): string {
  return text.replaceAll(CONTROLS, (character) => /[\n\t]/.test(character) ? character : escapeCodeUnit(character));
}

/** Breaks text into lines at spaces. */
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

  constructor(
    message: string,
    readonly exitCode: number,
    /** Advice for the user, printed line by line below the message. */
    readonly hints: readonly string[] = [],
    readonly kind: FailureKind | null = null,
  ) {
    super(message);
  }

  /** The message and the hints, safe to print. */
  get text(): string {
    return [`pgraft: ${this.message}`, ...this.hints].map(escapeLine).join("\n  ");
  }
}

/** The command failed or was refused. */
export function commandFailure(message: string, ...hints: readonly string[]): CommandFailure {
  return new CommandFailure(message, EXIT.failure, hints);
}

/** The command line or the configuration is wrong, and nothing was tried. */
export function usageFailure(message: string, ...hints: readonly string[]): CommandFailure {
  return new CommandFailure(message, EXIT.usage, hints);
}

/** Losing the terminal or SSH session must not skip the clean-up of long work. */
export const TERMINAL_SIGNALS: readonly Deno.Signal[] = ["SIGHUP", "SIGTERM"];

/** Returns a signal that aborts at Ctrl-C and at the signals in `also`, until it is disposed of. */
export function listenForInterrupt(io: Io, also?: readonly Deno.Signal[], reason?: Error): AbortSignal & Disposable {
  const interrupt = new AbortController();
  return Object.assign(interrupt.signal, { [Symbol.dispose]: io.onInterrupt(() => interrupt.abort(reason), also) });
}

/** Rejects on Ctrl-C, which does not interrupt a terminal read by itself. */
export function untilInterrupted(signal: AbortSignal): Promise<never> {
  return new Promise((_resolve, reject) => {
    const fail = (): void => reject(new CommandFailure("Interrupted", EXIT.interrupted));
    if (signal.aborted) fail();
    else signal.addEventListener("abort", fail, { once: true });
  });
}

/** Asks the user to confirm the consequences of an irreversible action, and throws unless the answer is yes. */
export async function confirmAction(
  io: Io,
  lines: readonly string[],
  signal = new AbortController().signal,
): Promise<void> {
  if (!io.inIsTerminal) {
    throw usageFailure("Standard input is not a terminal, so pgraft cannot ask for confirmation; give --yes", ...lines);
  }
  await io.err(`${escapeLines(lines.join("\n"))}\nGo on? [y/N] `);
  const answer = await Promise.race([io.readLine(), untilInterrupted(signal)]);
  if (!/^y(es)?$/i.test(answer?.trim() ?? "")) throw commandFailure("Nothing was done");
}

export function readNamedFile(io: Io, path: string): Promise<Uint8Array> {
  return io.readFile(path).catch((error) => {
    if (error instanceof CommandFailure) throw error;
    throw commandFailure(`The file ${path} cannot be read: ${messageOf(error)}`);
  });
}

export async function readNamedText(io: Io, path: string): Promise<string> {
  return new TextDecoder().decode(await readNamedFile(io, path));
}

/** Reads a file, or standard input for `-`. Throws unless it is UTF-8, because a guess would change the text. */
export async function readExactText(io: Io, path: string): Promise<string> {
  const bytes = await (path === "-" ? io.readInput() : readNamedFile(io, path));
  if (isUtf8(bytes)) return new TextDecoder().decode(bytes);
  throw commandFailure("The input is not UTF-8; convert it, for example with iconv");
}

/** Joins lines for a terminal: escaped, and with a final line feed. */
export function formatLines(...lines: readonly string[]): string {
  return `${escapeLines(lines.join("\n"))}\n`;
}

/** Drops falsy items, so that a list can have `condition && item` entries. */
export function compact<T>(items: readonly (T | false | null | undefined)[]): T[] {
  return items.filter((item): item is T => item !== false && item !== null && item !== undefined);
}

export function quoteShell(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/** Prints the progress of long work on standard error, in order. The work goes on if the terminal has closed. */
export class ProgressPrinter {
  /** Resolves when all lines so far are printed. */
  printed: Promise<unknown> = Promise.resolve();
  #last = "";

  constructor(private readonly io: Io) {}

  readonly print = (text: string): void => {
    if (text === this.#last) return;
    this.#last = text;
    this.printed = this.printed.then(() => this.io.err(formatLines(text))).catch(nullIfSystemError);
  };

  /** Prints a result on standard output, after the progress so far. */
  async printResult(...lines: readonly string[]): Promise<void> {
    await this.printed;
    await this.io.out(formatLines(...lines));
  }

  /** Runs work that leaves nothing behind if it fails, as `undone` then says. Returns the exit code. */
  async follow(undone: string, signal: AbortSignal, work: () => Promise<unknown>): Promise<number> {
    try {
      await work();
      return EXIT.ok;
    } catch (error) {
      if (error instanceof CommandFailure) throw error;
      this.print(`${undone}. ${signal.aborted ? "It was interrupted" : messageOf(error)}`);
      return signal.aborted ? EXIT.interrupted : EXIT.failure;
    } finally {
      await this.printed;
    }
  }
}

/** The usual remedy for an unreadable file gives it to the caller, which would take it from the node's own user. */
export function refuseWithoutSudo(io: Io, otherWay = ""): void {
  if (io.isRoot) return;
  throw commandFailure(`Only root and the node's user may read its configuration: run this with sudo${otherWay}`);
}
