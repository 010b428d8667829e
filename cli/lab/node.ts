/**
 * One node of a temporary cluster, as a child process that can be started, stopped, frozen and killed.
 *
 * A node consists of the agent (`pgraft serve`), PostgreSQL, and the guard.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { nullIfSystemError, ownCommand, sendSignal, systemClock, withTimeout } from "../../base/mod.ts";
import { CLUSTER_RESPONSE, type ClusterJson } from "../../server/status/schemas.ts";
import { compact } from "../framework/text.ts";
import { postgresProcessesIn, processesUsing, signalAll } from "./processes.ts";

/** The shell redirects output to the log file, then execs the node. */
const START_SCRIPT = 'log=$1; shift; exec "$@" </dev/null >>"$log" 2>&1';
/** How long a clean shutdown may take before the node is killed. */
const STOP_TIMEOUT_MS = 10_000;

export type NodePorts = Readonly<Record<"raft" | "api" | "postgres" | "readWrite" | "readOnly", number>>;

/** The state of a node's processes. `ended` means not yet started, stopped, or exited without being killed. */
export type LabNodeState = "running" | "frozen" | "killed" | "ended";

/** A node's addresses and data directory. */
interface NodeLayout<Ports> {
  readonly id: number;
  readonly host: string;
  readonly ports: Ports;
  readonly directory: string;
}

/** A pgraft process and its PostgreSQL. */
export class LabNode<Ports = NodePorts> {
  readonly id: number;
  readonly host: string;
  readonly ports: Ports;
  readonly directory: string;
  readonly configFile: string;
  /** Maintained by the methods below. A caller that suspends or resumes the processes directly must update it. */
  condition: LabNodeState = "ended";
  /** The command line that precedes `serve` at the next start. */
  command: readonly string[] = ownCommand();
  readonly logFile: string;
  #http: Deno.HttpClient | null = null;
  #child: Deno.ChildProcess | null = null;
  #exited: Promise<void> = Promise.resolve();

  constructor(root: string, { id, host, ports, directory }: NodeLayout<Ports>) {
    this.id = id;
    this.host = host;
    this.ports = ports;
    this.directory = directory;
    this.configFile = join(root, `node${id}.conf`);
    this.logFile = join(root, `node${id}.log`);
  }

  /** The agent's PID, if it runs. */
  get pid(): number | undefined {
    return this.#child?.pid;
  }

  address(port: keyof Ports): string {
    return `${this.host}:${this.ports[port]}`;
  }

  /** Starts the node. A detached node has its own session, so that Ctrl-C reaches only the launcher. */
  start(
    flags: readonly string[] = ["--config", this.configFile],
    { detached } = { detached: true },
  ): Deno.ChildProcess {
    // The user's PGRAFT_* variables are not meant for these nodes.
    const inherited = Object.entries(Deno.env.toObject()).filter(([name]) => !name.startsWith("PGRAFT_"));
    const child = new Deno.Command("/bin/sh", {
      args: ["-c", START_SCRIPT, "sh", this.logFile, ...this.command, "serve", ...flags],
      clearEnv: true,
      env: { ...Object.fromEntries(inherited), NO_COLOR: "1" },
      stdin: "null",
      stdout: "null",
      stderr: "null",
      detached,
    }).spawn();

    this.#child = child;
    this.condition = "running";
    this.#exited = child.status.then(() => {
      // The node may have been started again meanwhile.
      if (this.#child !== child) return;
      this.#child = null;
      if (this.condition !== "killed") this.condition = "ended";
    });
    return child;
  }

  signalAgent(signal: Deno.Signal): void {
    if (this.pid) sendSignal(this.pid, signal);
  }

  signalPostgres(signal: Deno.Signal): void {
    signalAll(() => postgresProcessesIn(this.directory), signal);
  }

  /** Kills the agent, the guard and PostgreSQL at once, as a power failure does. */
  async kill(): Promise<void> {
    // Set this first, so that the exit is not recorded as `ended`.
    this.condition = "killed";
    signalAll(() => compact([this.pid, ...processesUsing(this.directory)]), "SIGKILL");
    await this.#exited;
  }

  /** Suspends the agent and PostgreSQL. Their connections stay open, but get no response. */
  freeze(): void {
    if (!this.pid) return;
    this.condition = "frozen";
    // The agent first, so that it does not see PostgreSQL hang.
    this.signalAgent("SIGSTOP");
    this.signalPostgres("SIGSTOP");
  }

  /** Undoes `freeze()`, in reverse order. It is harmless if the node is not frozen. */
  thaw(): void {
    this.signalPostgres("SIGCONT");
    this.signalAgent("SIGCONT");
    if (this.condition === "frozen") this.condition = "running";
  }

  /** Shuts the node and PostgreSQL down cleanly, and kills them if that takes too long. */
  async stop(): Promise<void> {
    // A suspended process cannot handle SIGTERM.
    this.thaw();
    this.signalAgent("SIGTERM");
    const exit = await withTimeout(this.#exited, { clock: systemClock(), timeoutMs: STOP_TIMEOUT_MS });
    if (exit === null) await this.kill();
  }

  /** Calls the node's API over its Unix socket, which needs no token. */
  fetchApi(path: string, init: RequestInit): Promise<Response> {
    this.#http ??= Deno.createHttpClient({ proxy: { transport: "unix", path: join(this.directory, "api.sock") } });
    return fetch(`http://localhost${path}`, { ...init, client: this.#http });
  }

  /** The cluster as this node sees it; null if it does not answer. */
  async view(timeoutMs: number): Promise<ClusterJson | null> {
    if (this.condition !== "running") return null;
    try {
      const response = await this.fetchApi("/v1/cluster", { signal: AbortSignal.timeout(timeoutMs) });
      return v.parse(CLUSTER_RESPONSE, await response.json());
    } catch {
      // This is a probe of a node that may be starting, or be killed at any moment. Its log has the cause.
      return null;
    }
  }

  /** Reads the agent's log. An unreadable one counts as empty, so that it does not mask the failure being diagnosed. */
  async readLog(): Promise<string[]> {
    const text = await Deno.readTextFile(this.logFile).catch(nullIfSystemError) ?? "";
    return text.trimEnd().split("\n");
  }
}
