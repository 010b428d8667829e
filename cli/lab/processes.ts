import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import {
  cwdOf,
  listNames,
  listPids,
  messageOf,
  pollUntil,
  readCommandLine,
  readProcessStat,
  sendSignal,
  systemClock,
} from "../../base/mod.ts";
import { formatLines } from "../framework/text.ts";

/** Finds and kills the processes of a local cluster, and manages its temporary directory. */

/** The programs of PostgreSQL that a node runs. Clients such as psql belong to the user. */
const SERVER_PROGRAM = /(?:^|\/)(?:postgres|initdb|pg_(?:basebackup|ctl|rewind|waldump))$/;
/** A node starts PostgreSQL's programs through these. */
const LAUNCHER = /(?:^|\/)(?:sh|nice)$/;

/** Holds the PID and start time of the process that owns the directory. */
const OWNER_FILE = "demo.pid";
const END_TIMEOUT_MS = 10_000;
const POLL_MS = 20;
const STOP_SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

function isPostgres([program = "", ...args]: readonly string[]): boolean {
  // The postmaster's children replace their command line with a title.
  if (program.startsWith("postgres: ")) return true;
  const programs = LAUNCHER.test(program) ? args : [program];
  return programs.some((word) => SERVER_PROGRAM.test(word));
}

function isNodeOrGuard(words: readonly string[]): boolean {
  return words.includes("pgraft-guard") || words.some((word, at) => word === "serve" && words[at + 1] === "--config");
}

export function isWithin(path: string | null, directory: string): boolean {
  return path === directory || (path?.startsWith(`${directory}/`) ?? false);
}

/** Returns a process's start time in ticks, which with the PID identifies it; null if it is gone or a zombie. */
export function processStartTime(pid: number): string | null {
  const stat = readProcessStat(pid);
  return stat === null || stat.state === "Z" ? null : stat.startTime;
}

/** Finds PostgreSQL's processes whose working directory is in or below `directory`, a real path. */
export function postgresProcessesIn(directory: string): number[] {
  return listPids().filter((pid) => isWithin(cwdOf(pid), directory) && isPostgres(readCommandLine(pid)));
}

/**
 * Finds the nodes, guards and PostgreSQL processes of `directory`, a real path. It skips the user's own processes, such
 * as a shell in the directory or `tail -f` on a log.
 */
export function processesUsing(directory: string): number[] {
  return listPids().filter((pid) => {
    const words = readCommandLine(pid);
    const isNamed = words.some((word) => isWithin(word, directory));
    return isPostgres(words) ? isNamed || isWithin(cwdOf(pid), directory) : isNamed && isNodeOrGuard(words);
  });
}

/** Signals the processes that `find` returns until it returns no new one, so that no new fork is missed. */
export function signalAll(find: () => number[], signal: Deno.Signal): void {
  const signalled = new Set<number>();
  let left = find();
  while (left.length > 0) {
    for (const pid of left) {
      sendSignal(pid, signal);
      signalled.add(pid);
    }
    left = find().filter((pid) => !signalled.has(pid));
  }
}

/** Kills the processes that `find` returns for a directory, and waits for their end. */
export async function killProcesses(root: string, find = processesUsing, timeoutMs = END_TIMEOUT_MS): Promise<void> {
  let left: number[] = [];
  await pollUntil(() => {
    left = find(root);
    for (const pid of left) sendSignal(pid, "SIGKILL");
    return left.length === 0 || null;
  }, { clock: systemClock(), timeoutMs, everyMs: POLL_MS });
  if (left.length > 0) {
    throw new Error(`Processes ${left.join(", ")} of "${root}" do not end: kill them, and remove it`);
  }
}

/** Creates a temporary directory for a cluster. Under root, PostgreSQL's user needs permission to traverse it. */
export async function createLabDirectory(prefix = "pgraft-demo-", dir = tmpdir()): Promise<string> {
  const root = await Deno.realPath(await Deno.makeTempDir({ prefix, dir }));
  if (Deno.uid() === 0) await Deno.chmod(root, 0o711);
  await Deno.writeTextFile(join(root, OWNER_FILE), `${Deno.pid} ${processStartTime(Deno.pid)}\n`);
  return root;
}

export async function removeLabDirectory(root: string): Promise<void> {
  await killProcesses(root);
  await Deno.remove(root, { recursive: true });
}

async function isLeftBehind(root: string): Promise<boolean> {
  try {
    const { uid, isDirectory } = await Deno.lstat(root);
    if (!isDirectory || uid !== Deno.uid()) return false;
    const text = await Deno.readTextFile(join(root, OWNER_FILE));
    const [pid, beginning] = text.trim().split(" ");
    // An empty file is still being written.
    return text !== "" && processStartTime(Number(pid)) !== beginning;
  } catch {
    // The directory is being created or removed.
    return false;
  }
}

/** Removes the directories and processes that killed runs have left beside a directory, and returns their paths. */
export async function removeStaleDirectories(beside: string, remove = removeLabDirectory): Promise<string[]> {
  // The random part of the name has no hyphen.
  const prefix = beside.slice(0, beside.lastIndexOf("-") + 1);
  const swept: string[] = [];
  for (const name of await listNames(dirname(beside))) {
    const root = join(dirname(beside), name);
    if (!root.startsWith(prefix) || !await isLeftBehind(root)) continue;
    await remove(root);
    swept.push(root);
  }
  return swept;
}

/**
 * Listens for OS signals and uncaught errors. An uncaught error, for example from the driver's socket, would otherwise
 * end the process at once and leave nodes and databases running.
 */
export class StopListener implements Disposable {
  /** The first uncaught error. */
  failure: Error | null = null;
  readonly #ending = new AbortController();
  readonly #hurrying = new AbortController();
  readonly #listeners = new DisposableStack();
  /** Requests a clean shutdown. Aborted by the first OS signal or an uncaught error. */
  readonly signal = this.#ending.signal;
  /** Requests an immediate stop. Aborted by an OS signal during the clean shutdown. */
  readonly hurry = this.#hurrying.signal;

  constructor() {
    const end = (): void => (this.signal.aborted ? this.#hurrying : this.#ending).abort();
    const fail = (event: ErrorEvent | PromiseRejectionEvent): void => {
      event.preventDefault();
      const reason = "reason" in event ? event.reason : event.error;
      this.failure ??= reason instanceof Error ? reason : new Error(String(reason));
      this.#ending.abort();
    };
    for (const name of STOP_SIGNALS) {
      Deno.addSignalListener(name, end);
      this.#listeners.defer(() => Deno.removeSignalListener(name, end));
    }
    for (const name of ["error", "unhandledrejection"] as const) {
      addEventListener(name, fail);
      this.#listeners.defer(() => removeEventListener(name, fail));
    }
  }

  /** Whether the user has stopped the run. */
  get isInterrupted(): boolean {
    return this.signal.aborted && this.failure === null;
  }

  /** Formats an error for the user. An uncaught one includes its stack trace, which is the only clue. */
  explain(error: unknown): string {
    return formatLines(`pgraft: ${this.failure?.stack ?? messageOf(error)}`);
  }

  [Symbol.dispose](): void {
    this.#listeners.dispose();
  }
}
