import { join } from "node:path";
import { fileURLToPath } from "node:url";
import * as v from "valibot";
import {
  BUNDLE_FLAGS,
  cwdOf,
  freePorts,
  listenIfFree,
  listPids,
  type OsAccount,
  pause,
  pollUntil,
  present,
  type Random,
  readCommandLine,
  readProcessStat,
  sendSignal,
  systemClock,
  systemRandom,
  V8_FLAGS,
  withTimeout,
} from "../../base/mod.ts";
import { CLUSTER_RESPONSE, type MemberJson } from "../../server/ha/schemas.ts";
import { chownToAccount } from "../../server/platform/os/root_files.ts";
import { DEMO_TABLE, type DemoTarget, openDemoConnection } from "./writer.ts";

/** The number of nodes in the demo cluster. */
const DEMO_NODE_COUNT = 3;
/** The role that clients of the demo connect as. */
const DEMO_ROLE = "demo";

const CLUSTER_NAME = "demo";
const PASSWORD_BYTES = 12;
const SECRET_BYTES = 32;
const TOKEN_BYTES = 16;
const POLL_MS = 25;
const SETUP_TIMEOUT_MS = 10_000;
const SETUP_TRIES = 5;
const SETUP_PAUSE_MS = 500;
const LOG_LINES = 12;
/** How many ports a node needs. */
const PORTS_PER_NODE = 5;
/** The shell redirects output to the log file, then execs the node. */
const START_SCRIPT = 'log=$1; shift; exec "$@" </dev/null >>"$log" 2>&1';
/** How long a clean shutdown may take before the node is killed. */
const STOP_TIMEOUT_MS = 10_000;
/** A second loopback address. A listener there marks a port as taken, and leaves it free on 127.0.0.1. */
const MARK_HOST = "127.0.0.2";
const STATUS_TIMEOUT_MS = 400;
/** The programs of PostgreSQL that a node runs. Clients such as psql belong to the user. */
const SERVER_PROGRAM =
  /(?:^|\/)(?:postgres|initdb|pg_(?:basebackup|ctl|rewind|waldump))$/;
/** A node starts PostgreSQL's programs through these. */
const LAUNCHER = /(?:^|\/)(?:sh|nice)$/;

/** The PostgreSQL that the nodes run. */
export interface DemoPostgres {
  readonly binDir: string;
  /** The user that the nodes run as if root starts them; null for the current user. */
  readonly account: OsAccount | null;
}

/** The nodes of a demo. */
export interface DemoCluster {
  readonly nodes: readonly DemoNodeProcess[];
  /** Where clients connect. */
  readonly targets: readonly DemoTarget[];
  /** The password of {@linkcode DEMO_ROLE}, made for this demo. */
  readonly password: string;
  /** The address of the page, with a token. */
  readonly pageUrl: string;
}

/** Thrown when a step of the demo fails or times out. */
export class DemoFailure extends Error {
  override readonly name = "DemoFailure";
}

function hexOf(bytes: number): string {
  return crypto.getRandomValues(new Uint8Array(bytes)).toHex();
}

async function writeSecret(
  path: string,
  bytes: number,
  { account }: DemoPostgres,
): Promise<string> {
  const secret = hexOf(bytes);
  await Deno.writeTextFile(path, secret, { mode: 0o600 });
  if (account !== null) chownToAccount(path, account);
  return secret;
}

function portsOf(all: readonly number[], at: number): DemoNodePorts {
  const [raft = 0, api = 0, postgres = 0, readWrite = 0, readOnly = 0] = all
    .slice(at * PORTS_PER_NODE, (at + 1) * PORTS_PER_NODE);
  return { raft, api, postgres, readWrite, readOnly };
}

function configOf(
  { root, id, ports, members, programs }: {
    readonly root: string;
    readonly id: number;
    readonly ports: DemoNodePorts;
    readonly members: string;
    readonly programs: DemoPostgres;
  },
): string {
  const { binDir, account } = programs;
  return [
    "[node]",
    `id = ${id}`,
    `data_dir = ${join(root, `node${id}`)}`,
    "[cluster]",
    `name = ${CLUSTER_NAME}`,
    `members = ${members}`,
    `secret_file = ${join(root, "secret")}`,
    "[raft]",
    `listen = 127.0.0.1:${ports.raft}`,
    "[api]",
    `listen = 127.0.0.1:${ports.api}`,
    `token_file = ${join(root, "token")}`,
    "[postgresql]",
    `bin_dir = ${binDir}`,
    `listen = 127.0.0.1:${ports.postgres}`,
    ...account === null ? [] : [`os_user = ${account.name}`],
    "on_stop = stop",
    "public_socket = false",
    "[postgresql.parameters]",
    "shared_buffers = 32MB",
    "[postgresql.hba]",
    `demo = host all ${DEMO_ROLE} 127.0.0.1/32 scram-sha-256`,
    "[router]",
    `read_write = 127.0.0.1:${ports.readWrite}`,
    `read_only = 127.0.0.1:${ports.readOnly}`,
    "",
  ].join("\n");
}

/**
 * Writes the nodes' configuration and starts them.
 *
 * @param root The demo's directory.
 * @param programs The PostgreSQL that they run.
 * @param portMarks Holds the reservations of their ports.
 * @returns The cluster, which is still bootstrapping.
 */
export async function startDemoCluster(
  root: string,
  programs: DemoPostgres,
  portMarks: DisposableStack,
): Promise<DemoCluster> {
  const all = reserveDemoPorts(DEMO_NODE_COUNT * PORTS_PER_NODE, portMarks);
  const ids = Array.from({ length: DEMO_NODE_COUNT }, (_, at) => at + 1);
  const ports = ids.map((_, at) => portsOf(all, at));
  const members = ids.map((id, at) => `${id}@127.0.0.1:${ports[at]?.raft}`)
    .join(", ");
  await writeSecret(join(root, "secret"), SECRET_BYTES, programs);
  const token = await writeSecret(join(root, "token"), TOKEN_BYTES, programs);
  const nodes: DemoNodeProcess[] = [];
  for (const [at, own] of ports.entries()) {
    const id = at + 1;
    const config = join(root, `node${id}.conf`);
    const text = configOf({ root, id, ports: own, members, programs });
    await Deno.writeTextFile(config, text);
    nodes.push(createDemoNode({ id, ports: own, root, config }));
  }
  for (const node of nodes) node.start();
  const password = hexOf(PASSWORD_BYTES);
  const targets = nodes.map(({ ports: { postgres: port } }) => ({
    port,
    user: DEMO_ROLE,
    password,
  }));
  const pageUrl = `http://127.0.0.1:${ports[0]?.api}/#demo&token=${token}`;
  return { nodes, targets, password, pageUrl };
}

/** Collects the last log lines of each node, for an error message. */
export async function collectLogTails(
  nodes: readonly DemoNodeProcess[],
): Promise<string> {
  const texts = await Promise.all(
    nodes.map(async (node) =>
      `node ${node.id} (${node.condition()}):\n${await node.lastLines(
        LOG_LINES,
      )}`
    ),
  );
  return texts.join("\n");
}

/** The limits of a wait. */
export interface DemoWaitOptions {
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
}

/**
 * Polls the cluster status until a condition holds.
 *
 * @param cluster The cluster.
 * @param what The condition's description, for the error.
 * @param patience The timeout and abort signal.
 * @param holds The condition.
 * @returns The status that met the condition.
 * @throws {DemoFailure} On timeout, or when a node exits unexpectedly.
 */
export async function waitForDemoStatus(
  { nodes }: DemoCluster,
  what: string,
  { timeoutMs, signal }: DemoWaitOptions,
  holds: (view: DemoClusterStatus) => boolean,
): Promise<DemoClusterStatus> {
  const found = await pollUntil(async () => {
    const view = await fetchDemoStatus(nodes);
    if (view !== null && holds(view)) return view;
    return nodes.some((node) => node.condition() === "ended") ? "ended" : null;
  }, { clock: systemClock(), timeoutMs, everyMs: POLL_MS, signal });
  signal.throwIfAborted();
  if (found !== null && found !== "ended") return found;
  const why = found ? "A node exited" : `Timed out after ${timeoutMs} ms`;
  const logs = await collectLogTails(nodes);
  throw new DemoFailure(
    `${why} while waiting until ${what}. The nodes logged\n${logs}`,
  );
}

/** Checks that there is a primary, that all other nodes stream, and that commits are synchronous. */
export function isDemoHealthy(
  { primary, members, required }: DemoClusterStatus,
): boolean {
  const standbys = members.filter(({ id }) => id !== primary?.id);
  return primary !== null && members.length === DEMO_NODE_COUNT &&
    required > 0 &&
    standbys.every(({ role, state }) =>
      role === "standby" && state === "streaming"
    );
}

/**
 * Creates the demo's role and table. No client role exists yet, so this connects as the superuser over the primary's
 * Unix socket.
 *
 * @param cluster The cluster.
 * @param options The timeout and abort signal.
 */
export async function createDemoTable(
  cluster: DemoCluster,
  options: DemoWaitOptions,
): Promise<void> {
  // On a busy machine, the primary may change meanwhile.
  for (let tries = 1;; tries++) {
    const { primary } = await waitForDemoStatus(
      cluster,
      "a primary takes writes",
      options,
      ({ primary, members }) =>
        members.some(({ id, isOpen }) => isOpen && id === primary?.id),
    );
    const { socket } = present(
      cluster.nodes.find(({ id }) => id === primary?.id),
      "the primary",
    );
    const connection = openDemoConnection({ socket, user: "postgres" });
    try {
      await connection.run(
        `drop table if exists ${DEMO_TABLE}; drop role if exists ${DEMO_ROLE};
         create role ${DEMO_ROLE} login createdb password '${cluster.password}';
         create table ${DEMO_TABLE} (number bigint, at timestamptz default now());
         alter table ${DEMO_TABLE} owner to ${DEMO_ROLE}`,
        [],
        SETUP_TIMEOUT_MS,
      );
      return;
    } catch (error) {
      if (tries === SETUP_TRIES) throw error;
      await pause(systemClock(), SETUP_PAUSE_MS, options.signal);
    } finally {
      connection.close();
    }
  }
}

/** Where a node of the demo listens, on loopback. */
export interface DemoNodePorts {
  readonly raft: number;
  readonly api: number;
  readonly postgres: number;
  readonly readWrite: number;
  readonly readOnly: number;
}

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
interface DemoNodeOptions {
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

/**
 * Finds free ports that no other demo can choose. Free is not enough: a node binds its ports seconds later, and a
 * killed one leaves them free for a while.
 *
 * @param count The number of ports.
 * @param marks Holds the reservations until its disposal.
 * @param random Picks the candidates.
 */
export function reserveDemoPorts(
  count: number,
  marks: DisposableStack,
  random: Random = systemRandom(),
): number[] {
  return freePorts(count, {
    random,
    isTaken: (port) => marks.use(listenIfFree(port, MARK_HOST)) === null,
  });
}

/** A member's status, from `/v1/cluster`. */
interface DemoMemberStatus {
  readonly id: number;
  readonly role: string;
  readonly state: string;
  readonly isOpen: boolean;
  readonly raft: string;
  readonly timeline: number | null;
  readonly lagBytes: number | null;
}

/** The cluster status as one node reports it. */
export interface DemoClusterStatus {
  readonly term: number;
  readonly hasQuorum: boolean;
  readonly primary: { readonly id: number; readonly epoch: number } | null;
  /** How many standbys must hold a commit. */
  readonly required: number;
  readonly members: readonly DemoMemberStatus[];
}

function memberOf(member: MemberJson): DemoMemberStatus {
  return {
    id: member.id,
    role: member.role,
    state: member.state,
    isOpen: member.open === true,
    raft: member.raft,
    timeline: member.timeline ?? null,
    lagBytes: member.lag_bytes ?? null,
  };
}

/** Parses the response of `/v1/cluster`. */
export function parseDemoStatus(body: unknown): DemoClusterStatus {
  const cluster = v.parse(CLUSTER_RESPONSE, body);
  const { primary } = cluster;
  return {
    term: cluster.term,
    hasQuorum: cluster.has_quorum,
    primary: primary && { id: primary.id, epoch: primary.epoch },
    required: cluster.sync?.required ?? 0,
    members: cluster.members.map(memberOf),
  };
}

async function queryNode(
  node: DemoNodeProcess,
): Promise<DemoClusterStatus | null> {
  try {
    const response = await node.ask("/v1/cluster", {
      signal: AbortSignal.timeout(STATUS_TIMEOUT_MS),
    });
    if (response.ok) return parseDemoStatus(await response.json());
    await response.body?.cancel();
    return null;
  } catch {
    return null;
  }
}

/**
 * Queries all running nodes for the cluster status. Prefers a node with quorum, then the highest term.
 *
 * @param nodes The nodes.
 * @returns The status, or null if no node responds.
 */
export async function fetchDemoStatus(
  nodes: readonly DemoNodeProcess[],
): Promise<DemoClusterStatus | null> {
  const asked = nodes.filter((node) => node.condition() === "running");
  const views = await Promise.all(asked.map(queryNode));
  const worth = ({ hasQuorum, term }: DemoClusterStatus): number =>
    (hasQuorum ? 1e12 : 0) + term;
  return views.filter((view) => view !== null)
    .sort((a, b) => worth(b) - worth(a))[0] ?? null;
}

function isPostgres([program = "", ...args]: readonly string[]): boolean {
  // The postmaster's children replace their command line with a title.
  if (program.startsWith("postgres: ")) return true;
  const programs = LAUNCHER.test(program) ? args : [program];
  return programs.some((word) => SERVER_PROGRAM.test(word));
}

function isNodeOrGuard(words: readonly string[]): boolean {
  return words.includes("pgraft-guard") ||
    words.some((word, at) => word === "serve" && words[at + 1] === "--config");
}

function isWithin(path: string | null, directory: string): boolean {
  return path === directory || (path?.startsWith(`${directory}/`) ?? false);
}

/**
 * Returns a process's start time. Together with the PID it identifies the process.
 *
 * @param pid The process.
 * @returns The start time in ticks, or null if the process is gone or a zombie.
 */
export function processStartTime(pid: number): string | null {
  const stat = readProcessStat(pid);
  return stat === null || stat.state === "Z" ? null : stat.startTime;
}

/**
 * Finds PostgreSQL's processes whose working directory is in or below a directory.
 *
 * @param directory The directory, by its real path.
 * @returns Their PIDs.
 */
export function demoProcessesIn(directory: string): number[] {
  return listPids().filter((pid) =>
    isWithin(cwdOf(pid), directory) && isPostgres(readCommandLine(pid))
  );
}

/**
 * Finds the nodes, guards and PostgreSQL processes of a directory. The user's own processes, such as a shell in the
 * directory or `tail -f` on a log, are not among them.
 *
 * @param directory The directory, by its real path.
 * @returns Their PIDs.
 */
export function processesUsing(directory: string): number[] {
  return listPids().filter((pid) => {
    const words = readCommandLine(pid);
    const isNamed = words.some((word) => isWithin(word, directory));
    return isPostgres(words)
      ? isNamed || isWithin(cwdOf(pid), directory)
      : isNamed && isNodeOrGuard(words);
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
