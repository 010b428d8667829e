import { join } from "node:path";
import { fileURLToPath } from "node:url";
import {
  BUNDLE_FLAGS,
  sendSignal,
  systemClock,
  V8_FLAGS,
  withTimeout,
} from "../../base/mod.ts";
import { demoProcessesIn, processesUsing, signalAll } from "./processes.ts";

/** Where a node of the demo listens, on loopback. */
export interface DemoNodePorts {
  readonly raft: number;
  readonly api: number;
  readonly postgres: number;
  readonly readWrite: number;
  readonly readOnly: number;
}

/** How many ports a node needs. */
export const PORTS_PER_NODE = 5;

/** The state of a node's processes. */
export type DemoNodeCondition = "running" | "frozen" | "killed" | "ended";

/** A demo node: a pgraft process and its PostgreSQL. */
export interface DemoNodeProcess {
  readonly id: number;
  readonly ports: DemoNodePorts;
  /** PostgreSQL's Unix socket, which admits this process's user. */
  readonly socket: string;
  /** Calls the node's API over its Unix socket, which needs no token. */
  ask(path: string, init: RequestInit): Promise<Response>;
  condition(): DemoNodeCondition;
  /** The agent's PID; null if it does not run. */
  pid(): number | null;
  /** Starts or restarts the node. */
  start(): void;
  /** Kills the agent, the guard and PostgreSQL at once, as a power failure does. */
  kill(): Promise<void>;
  /** Suspends the agent and PostgreSQL with SIGSTOP. Connections stay open but get no response. */
  freeze(): void;
  /** Resumes a frozen node. */
  thaw(): void;
  /** Shuts down the node and PostgreSQL cleanly. Resolves when the process has exited. */
  stop(): Promise<void>;
  /** Returns the last lines of the node's log. */
  lastLines(count: number): Promise<string>;
}

/** Options of {@linkcode createDemoNode}. */
export interface DemoNodeOptions {
  readonly id: number;
  readonly ports: DemoNodePorts;
  /** The parent of the node's directory. */
  readonly root: string;
  /** Its configuration file. */
  readonly config: string;
  /** @default {nodeID in the root} */
  readonly directory?: string;
  /**
   * The program and its arguments before `serve`, read at each start.
   *
   * @default {this program}
   */
  readonly command?: () => readonly string[];
}

/** The shell redirects output to the log file, then execs the node. */
const START_SCRIPT = 'log=$1; shift; exec "$@" </dev/null >>"$log" 2>&1';
/** How long a clean shutdown may take before the node is killed. */
const STOP_TIMEOUT_MS = 10_000;

/**
 * Returns the command line that starts this program.
 *
 * @returns The program and its first arguments.
 */
export function ownCommand(): string[] {
  if (Deno.build.standalone) return [Deno.execPath()];
  const main = fileURLToPath(Deno.mainModule);
  const flags = main.endsWith(".ts") ? ["-A", V8_FLAGS] : BUNDLE_FLAGS;
  return [Deno.execPath(), "run", ...flags, main];
}

/** Removes the user's PGRAFT_* variables, which are not meant for demo nodes. */
function nodeEnvironment(): Record<string, string> {
  const entries = Object.entries(Deno.env.toObject()).filter(([name]) =>
    !name.startsWith("PGRAFT_")
  );
  return { ...Object.fromEntries(entries), NO_COLOR: "1" };
}

function spawn(
  log: string,
  config: string,
  command: readonly string[],
): Deno.ChildProcess {
  return new Deno.Command("/bin/sh", {
    args: [
      "-c",
      START_SCRIPT,
      "sh",
      log,
      ...command,
      "serve",
      "--config",
      config,
    ],
    clearEnv: true,
    env: nodeEnvironment(),
    stdin: "null",
    stdout: "null",
    stderr: "null",
    // Only the demo gets Ctrl-C. It then stops its nodes cleanly.
    detached: true,
  }).spawn();
}

function createApiCaller(socket: string): DemoNodeProcess["ask"] {
  const client = Deno.createHttpClient({
    proxy: { transport: "unix", path: socket },
  });
  return (path, init) => fetch(`http://localhost${path}`, { ...init, client });
}

/**
 * Creates a node without starting it.
 *
 * @param options The node's ID, ports and paths.
 * @returns The node.
 */
export function createDemoNode(
  options: DemoNodeOptions,
): DemoNodeProcess {
  const { id, ports, root, config, command = ownCommand } = options;
  const { directory = join(root, `node${id}`) } = options;
  const log = join(root, `node${id}.log`);
  let child: Deno.ChildProcess | null = null;
  let ended: Promise<unknown> = Promise.resolve();
  let condition: DemoNodeCondition = "ended";
  const servers = (): number[] => demoProcessesIn(directory);
  const all = (): number[] => [
    ...child === null ? [] : [child.pid],
    ...processesUsing(directory),
  ];

  function start(): void {
    const started = spawn(log, config, command());
    child = started;
    condition = "running";
    ended = started.status.then(() => {
      if (child !== started) return;
      child = null;
      if (condition !== "killed") condition = "ended";
    });
  }

  async function stop(): Promise<void> {
    thaw();
    if (child === null) return;
    sendSignal(child.pid, "SIGTERM");
    const limits = { clock: systemClock(), timeoutMs: STOP_TIMEOUT_MS };
    if (!await withTimeout(ended, limits)) signalAll(all, "SIGKILL");
    await ended;
  }

  function thaw(): void {
    signalAll(servers, "SIGCONT");
    if (child !== null) sendSignal(child.pid, "SIGCONT");
    if (condition === "frozen") condition = "running";
  }

  return {
    id,
    ports,
    socket: join(directory, "run", `.s.PGSQL.${ports.postgres}`),
    ask: createApiCaller(join(directory, "api.sock")),
    condition: () => condition,
    pid: () => child?.pid ?? null,
    start,
    kill: async () => {
      condition = "killed";
      signalAll(all, "SIGKILL");
      await ended;
    },
    freeze: () => {
      if (child === null) return;
      condition = "frozen";
      // Freeze the agent first, so that it does not see PostgreSQL hang.
      sendSignal(child.pid, "SIGSTOP");
      signalAll(servers, "SIGSTOP");
    },
    thaw,
    stop,
    lastLines: async (count) => {
      const text = await Deno.readTextFile(log).catch(() => "");
      return text.trimEnd().split("\n").slice(-count).join("\n");
    },
  };
}
