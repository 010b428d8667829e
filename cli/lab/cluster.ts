import { join } from "node:path";
import * as v from "valibot";
import {
  findAccount,
  type OsAccount,
  ownCommand,
  randomHex,
  sendSignal,
  systemClock,
  withTimeout,
} from "../../base/mod.ts";
import { CLUSTER_RESPONSE, type ClusterJson } from "../../server/ha/schemas.ts";
import { formatConfigFile, type SettingTexts } from "../../server/platform/config/report.ts";
import { chownToAccount } from "../../server/platform/os/root_files.ts";
import { compact } from "../framework/text.ts";
import { postgresProcessesIn, processesUsing, signalAll } from "./processes.ts";

/** Launches a cluster on this machine, for the demo, the stand and the tests. */

const USER = "postgres";
/** This user exists on every machine, and is good enough for throwaway data. */
const FALLBACK_USER = "nobody";
const SECRET_BYTES = 32;
const DATA_MEMBER_SETTING = /^(?:router\.|postgresql\.(?!managed|os_user))/;
const LOG_LINES = 12;
/** The shell redirects output to the log file, then execs the node. */
const START_SCRIPT = 'log=$1; shift; exec "$@" </dev/null >>"$log" 2>&1';
/** How long a clean shutdown may take before the node is killed. */
const STOP_TIMEOUT_MS = 10_000;

export type NodePorts = Readonly<Record<"raft" | "api" | "postgres" | "readWrite" | "readOnly", number>>;

export type NodeCondition = "running" | "frozen" | "killed" | "ended";

/** The options of a local cluster. */
export interface LabOptions {
  /** PostgreSQL's major version; null for the newest available. */
  readonly major: number | null;
  /** Prints a line. */
  readonly say: (line: string) => Promise<void>;
}

/** The PostgreSQL that the nodes run. */
export interface LabPostgres {
  readonly binDir: string;
  readonly account: OsAccount | null;
  /** Such as `PostgreSQL 18.4 from npm`. */
  readonly words: string;
}

/** Returns the user that the nodes run as under root; null if this process is not root. */
export function nodeAccount(): OsAccount | null {
  if (Deno.uid() !== 0) return null;
  const account = findAccount(USER) ?? findAccount(FALLBACK_USER);
  if (account) return account;
  throw new Error(
    `Root can't run PostgreSQL, and there is no user ${USER}: make one, or run the demo as an ordinary user`,
  );
}

/** Finds or downloads PostgreSQL, and the user to run it as. */
export async function findLabPostgres(root: string, { major, say }: LabOptions): Promise<LabPostgres> {
  const { findSharedPostgres } = await import("../../server/ha/postgres/binaries.ts");
  const lines: Promise<void>[] = [];
  const { version, isFromNpm, binDir } = await findSharedPostgres({
    major,
    directory: root,
    onProgress: (line) => lines.push(say(line)),
  });
  await Promise.all(lines);
  const account = nodeAccount();
  if (account && account.name !== USER) {
    await say(`There is no user ${USER}: PostgreSQL runs as ${account.name}, in ${root}`);
  }
  return { binDir, account, words: `PostgreSQL ${version} ${isFromNpm ? "from npm" : `of ${binDir}`}` };
}

/** Writes a new secret that the nodes can read, and returns it. */
export async function writeSecret(path: string, { account }: LabPostgres, bytes = SECRET_BYTES): Promise<string> {
  const secret = randomHex(bytes);
  await Deno.writeTextFile(path, secret, { mode: 0o600 });
  if (account) chownToAccount(path, account);
  return secret;
}

/** Where a node lives. */
interface NodePlace<Ports> {
  readonly id: number;
  readonly host: string;
  readonly ports: Ports;
  readonly directory: string;
}

/** A pgraft process and its PostgreSQL. */
export class LocalNode<Ports = NodePorts> {
  readonly id: number;
  readonly host: string;
  readonly ports: Ports;
  readonly directory: string;
  readonly configFile: string;
  condition: NodeCondition = "ended";
  /** The command line that precedes `serve` at the next start. */
  command: readonly string[] = ownCommand();
  readonly logFile: string;
  #http: Deno.HttpClient | null = null;
  #child: Deno.ChildProcess | null = null;
  #ended: Promise<void> = Promise.resolve();

  constructor(root: string, { id, host, ports, directory }: NodePlace<Ports>) {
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

  /** A detached node has its own session: only the launcher gets Ctrl-C, and then stops its nodes cleanly. */
  start(flags: readonly string[] = ["--config", this.configFile], detached = true): Deno.ChildProcess {
    // The user's PGRAFT_* variables are not meant for these nodes.
    const inherited = Object.entries(Deno.env.toObject()).filter(([name]) => !name.startsWith("PGRAFT_"));
    const child = this.#child = new Deno.Command("/bin/sh", {
      args: ["-c", START_SCRIPT, "sh", this.logFile, ...this.command, "serve", ...flags],
      clearEnv: true,
      env: { ...Object.fromEntries(inherited), NO_COLOR: "1" },
      stdin: "null",
      stdout: "null",
      stderr: "null",
      detached,
    }).spawn();
    this.condition = "running";
    this.#ended = child.status.then(() => {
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
    this.condition = "killed";
    signalAll(() => compact([this.pid, ...processesUsing(this.directory)]), "SIGKILL");
    await this.#ended;
  }

  /** Connections stay open but get no response. */
  freeze(): void {
    if (!this.pid) return;
    this.condition = "frozen";
    // The agent first, so that it does not see PostgreSQL hang.
    this.signalAgent("SIGSTOP");
    this.signalPostgres("SIGSTOP");
  }

  thaw(): void {
    this.signalPostgres("SIGCONT");
    this.signalAgent("SIGCONT");
    if (this.condition === "frozen") this.condition = "running";
  }

  /** Shuts the node and PostgreSQL down cleanly. */
  async stop(): Promise<void> {
    this.thaw();
    this.signalAgent("SIGTERM");
    if (!await withTimeout(this.#ended, { clock: systemClock(), timeoutMs: STOP_TIMEOUT_MS })) await this.kill();
  }

  /** Calls the node's API over its Unix socket, which needs no token. */
  ask(path: string, init: RequestInit): Promise<Response> {
    this.#http ??= Deno.createHttpClient({ proxy: { transport: "unix", path: join(this.directory, "api.sock") } });
    return fetch(`http://localhost${path}`, { ...init, client: this.#http });
  }

  /** The cluster as this node sees it; null if it does not answer. */
  async view(timeoutMs: number): Promise<ClusterJson | null> {
    if (this.condition !== "running") return null;
    return await this.ask("/v1/cluster", { signal: AbortSignal.timeout(timeoutMs) }).then(async (response) =>
      v.parse(CLUSTER_RESPONSE, await response.json())
    ).catch(() => null);
  }

  async readLog(): Promise<string[]> {
    return (await Deno.readTextFile(this.logFile).catch(() => "")).trimEnd().split("\n");
  }
}

/** Writes the secret and the configuration of a new cluster, and starts its nodes. `settingsOf` adds to the file. */
export async function launchCluster(
  root: string,
  postgres: LabPostgres,
  nodes: readonly LocalNode[],
  settingsOf: (node: LocalNode) => SettingTexts,
): Promise<void> {
  const secretFile = join(root, "secret");
  await writeSecret(secretFile, postgres);
  for (const node of nodes) {
    const settings: SettingTexts = {
      "node.id": String(node.id),
      "node.data_dir": node.directory,
      "cluster.members": nodes.map((one) => `${one.id}@${one.address("raft")}`).join(", "),
      "cluster.secret_file": secretFile,
      "raft.listen": node.address("raft"),
      "api.listen": node.address("api"),
      "postgresql.bin_dir": postgres.binDir,
      "postgresql.listen": node.address("postgres"),
      ...postgres.account && { "postgresql.os_user": postgres.account.name },
      "postgresql.on_stop": "stop",
      "postgresql.public_socket": "false",
      "postgresql.parameters.shared_buffers": "32MB",
      "router.read_write": node.address("readWrite"),
      "router.read_only": node.address("readOnly"),
      ...settingsOf(node),
    };
    const isWitness = settings["postgresql.managed"] === "false";
    const own = Object.entries(settings).filter(([name]) => !isWitness || !DATA_MEMBER_SETTING.test(name));
    await Deno.writeTextFile(node.configFile, formatConfigFile(Object.fromEntries(own)));
  }
  for (const node of nodes) node.start();
}

/** Makes an error that ends with the last log lines of each node. */
export async function errorWithLogs(message: string, nodes: readonly LocalNode[]): Promise<Error> {
  const tails = await Promise.all(
    nodes.map(async (node) =>
      `node ${node.id} (${node.condition}):\n${(await node.readLog()).slice(-LOG_LINES).join("\n")}`
    ),
  );
  return new Error(`${message}. The nodes logged\n${tails.join("\n")}`);
}

/** Formats the time since a start, for the margin of a progress line. */
export function formatStopwatch(startedMs: number): string {
  return `${((performance.now() - startedMs) / 1000).toFixed(1).padStart(5)} s`;
}
