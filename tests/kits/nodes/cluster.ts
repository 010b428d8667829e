import { assert, assertStringIncludes } from "@std/assert";
import { tmpdir } from "node:os";
import { basename, dirname, join, resolve } from "node:path";
import { present } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { LabNode } from "../../../cli/lab/node.ts";
import { allocatePorts } from "../base/ports.ts";
import { tryTool } from "../programs.ts";
import { NodeClient } from "./client.ts";
import { joinTokensIn } from "./init_kit.ts";
import type { Host } from "./network.ts";
import { type ManagedProcess, startProcess } from "./process.ts";
import { IS_IN_LANE, RUN_PGRAFT } from "./program.ts";
import { until, UNTIL_TIMEOUT_MS } from "./until.ts";
import { chownToNodeUser, userVariable } from "./user.ts";

const configuredMessage = (nodeId: number): string => `(ID ${nodeId}) of`;

const HOST = "127.0.0.1";
const PROBE_TIMEOUT_MS = 3000;
const OUTPUT_BYTES = 65_536;

/** Options for {@linkcode startCluster}. */
export interface ClusterOptions {
  /**
   * Sets the nodes up with `pgraft init`, with TLS and join tokens. `edit` changes each node's file.
   *
   * @default {every setting is a flag of serve, and there is no TLS}
   */
  readonly init?: { edit(text: string, id: number): string };
  /** The host name that `pgraft init` gets for a node, instead of the loopback address. */
  readonly hostNameOf?: (id: number) => string;
  /**
   * The number of initial members.
   *
   * @default {3}
   */
  readonly size?: number;
  /**
   * Further flags of `serve`, by setting, such as `raft-election-timeout`.
   *
   * @default {{}}
   */
  readonly flags?: Readonly<Record<string, string>>;
  /**
   * The parent of the cluster's temporary directory.
   *
   * @default {the system's temporary directory}
   */
  readonly directory?: string;
  /**
   * The program and its first arguments, up to and without `serve`.
   *
   * @default {deno run -A main.ts, as the binary runs}
   */
  readonly command?: readonly string[];
  /**
   * Whether each node is a session leader, like a system service.
   *
   * @default {false}
   */
  readonly areServices?: boolean;
  /**
   * The nodes' hosts, in order of node id.
   *
   * @default {all of them on loopback}
   */
  readonly hosts?: readonly Host[];
  /**
   * How long the nodes have to become ready.
   *
   * @default {UNTIL_TIMEOUT_MS}
   */
  readonly readyTimeoutMs?: number;
  /**
   * Returns flags for one node. They override the common flags.
   *
   * @default {() => ({})}
   */
  readonly ownFlags?: (place: NodeLocation) => Readonly<Record<string, string>>;
  /**
   * Called with the cluster's root directory before the first node starts.
   *
   * @default {nothing}
   */
  readonly prepare?: (root: string) => Promise<void>;
  /**
   * Called with each initial member's flags before the first node starts. With `init`, the other nodes join later.
   *
   * @default {nothing}
   */
  readonly beforeStart?: (flags: readonly string[]) => Promise<void>;
  /**
   * Called with the cluster's root directory after the nodes exit and before it is removed. Use it to stop processes
   * that outlive their node.
   *
   * @default {nothing}
   */
  readonly clear?: (root: string) => Promise<void>;
}

/** A node's addresses, token and directory. */
export interface NodeLocation {
  readonly id: number;
  /** The Raft listen address, as `host:port`. */
  readonly raft: string;
  /** The API listen address, as `host:port`. */
  readonly api: string;
  /** The admin token for the API. */
  readonly token: string;
  /** The data directory. */
  readonly directory: string;
  /** The configuration file, if the node has one. */
  readonly configFile: string;
  /** The file with the cluster's secret. */
  readonly secretFile: string;
}

/** One run of a node. */
type NodeProcess = Pick<ManagedProcess, "pid" | "ended" | "status" | "signal" | "output">;

/** A node of a test cluster. */
export interface ClusterNode extends NodeLocation {
  /** A client for the node's API. */
  readonly client: NodeClient;
  /** Returns the current process. */
  process(): NodeProcess;
  /** Returns whether the process is running and not frozen. */
  isUp(): boolean;
  /** Kills the node with SIGKILL. */
  kill(): Promise<void>;
  /** Sends SIGTERM, waits for the exit and returns the exit code. */
  terminate(timeoutMs?: number): Promise<number>;
  /** Freezes the node with SIGSTOP. Connections stay open but get no response. */
  freeze(): void;
  /** Resumes a frozen node. */
  thaw(): void;
  /** Starts the node again with the same directory and ports. */
  restart(): void;
  /** Waits until the node reports ready. */
  ready(timeoutMs?: number): Promise<void>;
  /** Returns the output tails of the previous and the current process. */
  output(): string;
}

/** A test cluster. Disposal kills the nodes and removes their directories. */
export interface NodeCluster extends AsyncDisposable {
  /** The nodes, by id. */
  readonly nodes: readonly ClusterNode[];
  node(id: number): ClusterNode;
  /**
   * Starts another node and adds it to `nodes`, without waiting for it. `flags` overrides the common flags, and null
   * omits a flag.
   */
  add(id: number, flags: Readonly<Record<string, string | null>>): ClusterNode;
  /** Like `add`, but the node is set up as the first ones were. With `init` it must be the next that the cluster counts. */
  join(id: number): Promise<ClusterNode>;
  /** Returns the nodes whose processes run and are not frozen. */
  up(): ClusterNode[];
  /** Waits until every node that is up is ready. */
  ready(timeoutMs?: number): Promise<void>;
  /** Waits until all nodes that are up know one of them as the leader. */
  leader(timeoutMs?: number): Promise<ClusterNode>;
  /** Returns the output tails of all nodes. */
  output(): string;
}

/**
 * Starts a cluster and waits until all of its nodes are ready.
 *
 * @param options The cluster's size, flags and location.
 * @returns The cluster. The caller must dispose of it.
 * @throws {Error} When a node does not become ready. The message includes the output of all nodes.
 */
export async function startCluster(options: ClusterOptions = {}): Promise<NodeCluster> {
  const root = await Deno.makeTempDir({
    prefix: "pgraft-nodes-",
    dir: resolve(options.directory ?? tmpdir()),
  });
  await Deno.mkdir(logsOf(root));
  const nodes: ClusterNode[] = [];
  const cluster = createCluster(nodes, root, options);
  try {
    for (const path of [secretIn(root), tokenIn(root)]) {
      await Deno.writeTextFile(path, crypto.randomUUID(), { mode: 0o600 });
    }
    await options.prepare?.(root);
    if (options.init) {
      await Deno.chmod(root, 0o755);
      for (const path of [secretIn(root), tokenIn(root)]) {
        await chownToNodeUser(path);
      }
    } else await chownToNodeUser(root);
    if (options.init) await initNodes(nodes, root, options);
    else nodes.push(...await createNodes(root, options));
    await cluster.ready(options.readyTimeoutMs);
    return cluster;
  } catch (error) {
    const seen = [...await Promise.all(cluster.up().map(diagnose)), cluster.output()].join("\n");
    await cluster[Symbol.asyncDispose]();
    throw new Error(`The cluster did not start\n${seen}`, { cause: error });
  }
}

/**
 * Runs a function against a new cluster. On failure, the error includes the output of all nodes.
 *
 * @param options The cluster's size, flags and location.
 * @returns The result of `run`.
 * @throws {Error} When the cluster does not start, or `run` throws (which is then the cause).
 */
export async function withCluster<T>(options: ClusterOptions, run: (cluster: NodeCluster) => Promise<T>): Promise<T> {
  await using cluster = await startCluster(options);
  try {
    return await run(cluster);
  } catch (error) {
    throw new Error(`It failed; the nodes wrote\n${cluster.output()}`, { cause: error });
  }
}

/** Says whether a node that seems stuck responds and, if not, the state and kernel wait channel of each thread. */
async function diagnose({ id, client, process }: ClusterNode): Promise<string> {
  const { status } = await client.request("GET", "/livez", undefined, { timeoutMs: PROBE_TIMEOUT_MS });
  if (status !== 0) return `node ${id} answers ${status}`;
  const script = `for at in /proc/${process().pid}/task/*; do cut -d" " -f2,3 $at/stat $at/wchan; done`;
  return `node ${id} does not answer; its threads:\n${(await tryTool(["sh", "-c", script])).stdout}`;
}

function createCluster(nodes: ClusterNode[], root: string, options: ClusterOptions): NodeCluster {
  const up = (): ClusterNode[] => nodes.filter((node) => node.isUp());
  const add: NodeCluster["add"] = (id, flags) => {
    const place = placeOf(root, options, id);
    const own = { ...options.init && tlsFlags(root, place), ...flags };
    const node = startNode(root, options, place, serveFlags(root, options, place, own));
    nodes.push(node);
    return node;
  };
  return {
    nodes,
    node: (id) => present(nodes.find((node) => node.id === id), `node ${id}`),
    add,
    join: async (id) => {
      if (!options.init) {
        return add(id, { "cluster-join": up().map(({ raft }) => raft).join(",") });
      }
      const node = await initJoiningNode(root, options, id, await createJoinToken(up()));
      nodes.push(node);
      return node;
    },
    up,
    ready: async (timeoutMs) => {
      await Promise.all(up().map((node) => node.ready(timeoutMs)));
    },
    leader: (timeoutMs = UNTIL_TIMEOUT_MS) =>
      until(() => agreedLeader(up()), { what: "all nodes know one leader", timeoutMs }),
    output: () => nodes.map((node) => `--- node ${node.id}\n${node.output()}`).join("\n"),
    [Symbol.asyncDispose]: async () => {
      await Promise.all(nodes.map((node) => node.kill()));
      for (const { client } of nodes) client[Symbol.dispose]();
      await options.clear?.(root);
      for (const path of [root, logsOf(root)]) await Deno.remove(path, { recursive: true });
    },
  };
}

async function agreedLeader(up: readonly ClusterNode[]): Promise<ClusterNode | null> {
  const options = { timeoutMs: PROBE_TIMEOUT_MS };
  const ids = await Promise.all(up.map(({ client }) => client.leaderId(options)));
  if (new Set(ids).size !== 1) return null;
  return up.find((node) => node.id === ids[0]) ?? null;
}

async function createNodes(root: string, options: ClusterOptions): Promise<ClusterNode[]> {
  const places = Array.from({ length: options.size ?? 3 }, (_, at) => placeOf(root, options, at + 1));
  const members = places.map(({ id, raft }) => `${id}@${raft}`).join(",");
  const planned = places.map((place) => ({
    place,
    flags: serveFlags(root, options, place, { "cluster-members": members }),
  }));
  for (const { flags } of planned) await options.beforeStart?.(flags);
  return planned.map(({ place, flags }) => startNode(root, options, place, flags));
}

/** Does what docs/operate/node-setup.md says. Each node starts as soon as it is set up. */
async function initNodes(nodes: ClusterNode[], root: string, options: ClusterOptions): Promise<void> {
  const place = placeOf(root, options, 1);
  const output = await runInit(root, options, place, []);
  // A restore in `beforeStart` rotates the secret, which revokes the tokens that init has printed.
  const printed = options.beforeStart ? [] : joinTokensIn(output);
  const first = await serveInitialized(root, options, place);
  nodes.push(first);
  await first.ready(options.readyTimeoutMs);
  for (let id = 2; id <= (options.size ?? 3); id++) {
    const token = printed.shift() ?? await createJoinToken([first]);
    nodes.push(await initJoiningNode(root, options, id, token));
  }
}

async function initJoiningNode(root: string, options: ClusterOptions, id: number, token: string): Promise<ClusterNode> {
  const place = placeOf(root, options, id);
  assertStringIncludes(await runInit(root, options, place, ["--join", token]), configuredMessage(id));
  return await serveInitialized(root, options, place);
}

function createJoinToken(members: readonly ClusterNode[]): Promise<string> {
  const { client } = present(members[0], "a running member");
  return until(
    async () => joinTokensIn(JSON.stringify(await client.request("POST", "/v1/join-tokens", {})))[0] ?? null,
    { what: "a member makes a join token" },
  );
}

/** Runs `pgraft init` and returns its output. */
async function runInit(
  root: string,
  options: ClusterOptions,
  place: NodeLocation,
  words: readonly string[],
): Promise<string> {
  const [command = "", ...args] = [
    ...programOf(options),
    ...[
      "init",
      "--yes",
      "--address",
      options.hostNameOf?.(place.id) ?? HOST,
      "--dir",
      dirname(place.configFile),
      ...words,
      ...options.hostNameOf ? ["--node-name", `node${place.id}`] : [],
    ],
    ...flagsOf({ "postgresql-os-user": nodeAccount()?.name ?? null, ...settingsOf(root, options, place) }),
  ];
  await using init = startProcess({ name: "init", command, args });
  assert((await init.ended).success, init.output());
  return init.output();
}

async function serveInitialized(root: string, options: ClusterOptions, place: NodeLocation): Promise<ClusterNode> {
  const { id, configFile } = place;
  const text = await Deno.readTextFile(configFile);
  await Deno.writeTextFile(configFile, options.init?.edit(text, id) ?? text);
  const flags = [`--config=${configFile}`];
  if (id === 1) await options.beforeStart?.(flags);
  return startNode(root, options, place, flags);
}

/** The directory that `pgraft init` writes for a node. */
function initDirectory(root: string, id: number): string {
  return join(root, `node${id}`);
}

/** What a node needs to join a cluster of `pgraft init` with the secret instead of a token. */
function tlsFlags(root: string, { directory }: NodeLocation): Record<string, string> {
  const first = initDirectory(root, 1);
  return {
    "cluster-secret-file": join(first, "secret"),
    "raft-tls-ca-key": join(first, "ca.key"),
    ...Object.fromEntries(["raft", "api"].flatMap((section) => [
      [`${section}-tls-ca`, join(first, "ca.crt")],
      [`${section}-tls-key`, join(first, "node.key")],
      [`${section}-tls-cert`, join(directory, "node.crt")],
    ])),
  };
}

function placeOf(root: string, { hosts, init }: ClusterOptions, id: number): NodeLocation {
  const [raft, api] = allocatePorts(2);
  const address = hosts?.[id - 1]?.address ?? HOST;
  const own = initDirectory(root, id);
  return {
    id,
    raft: `${address}:${raft}`,
    api: `${address}:${api}`,
    token: Deno.readTextFileSync(tokenIn(root)),
    directory: init ? join(own, "data") : own,
    configFile: join(init ? own : root, "pgraft.conf"),
    secretFile: secretIn(init ? own : root),
  };
}

/** The nodes' output is kept outside the cluster's directory, since tests check its files and fill its disk. */
function logsOf(root: string): string {
  return join(tmpdir(), `${basename(root)}.logs`);
}

function tokenIn(root: string): string {
  return join(root, "token");
}

function secretIn(root: string): string {
  return join(root, "secret");
}

function serveFlags(
  root: string,
  options: ClusterOptions,
  place: NodeLocation,
  own: Readonly<Record<string, string | null>>,
): string[] {
  return flagsOf({
    "node-id": String(place.id),
    "cluster-secret-file": secretIn(root),
    ...settingsOf(root, options, place),
    ...own,
  });
}

function programOf({ command }: ClusterOptions): readonly string[] {
  return command ?? [Deno.execPath(), ...RUN_PGRAFT];
}

/** The words before `serve`. The launcher drops all PGRAFT_* variables, but those of the test runner are meant. */
function commandOf(options: ClusterOptions, id: number): string[] {
  const variables = Object.entries({ ...Deno.env.toObject(), ...userVariable() });
  return [
    "env",
    ...variables.filter(([name]) => name.startsWith("PGRAFT_")).map((variable) => variable.join("=")),
    ...options.hosts?.[id - 1]?.enter ?? [],
    ...programOf(options),
  ];
}

/** The settings that both `serve` and `init` take as flags. */
function settingsOf(root: string, options: ClusterOptions, place: NodeLocation): Record<string, string> {
  return {
    "node-data-dir": place.directory,
    "raft-listen": place.raft,
    "api-listen": place.api,
    "postgresql-managed": "false",
    "api-token-file": tokenIn(root),
    ...options.flags,
    ...options.ownFlags?.(place),
  };
}

function flagsOf(flags: Readonly<Record<string, string | null>>): string[] {
  return Object.entries(flags).flatMap(([name, value]) => value === null ? [] : [`--${name}=${value}`]);
}

/** Starts a node with the launcher of the demo and the stand. Its faults hit only the agent, and not PostgreSQL. */
function startNode(root: string, options: ClusterOptions, place: NodeLocation, flags: readonly string[]): ClusterNode {
  const { id, api, token } = place;
  const ca = options.init && Deno.readTextFileSync(join(initDirectory(root, 1), "ca.crt"));
  const client = new NodeClient({ api, token, ca });
  // Two nodes may have one ID, so each has a directory for its log.
  const node = new LabNode(Deno.makeTempDirSync({ dir: logsOf(root) }), { ...place, host: HOST, ports: {} });
  node.command = commandOf(options, id);
  Deno.writeTextFileSync(node.logFile, "");

  function start(): NodeProcess {
    const from = Deno.statSync(node.logFile).size;
    const child = node.start(flags, { detached: options.areServices || IS_IN_LANE });
    let status: Deno.CommandStatus | null = null;
    let lastOutput: string | null = null;
    return {
      pid: child.pid,
      ended: child.status.then((ended) => {
        lastOutput = tailOf(node.logFile, from);
        return status = ended;
      }),
      status: () => status,
      signal: (signal) => status ?? node.signalAgent(signal),
      output: () => lastOutput ?? tailOf(node.logFile, from),
    };
  }

  let current = start();
  let before = "";
  return {
    ...place,
    client,
    process: () => current,
    isUp: () => node.condition === "running",
    kill: async () => {
      node.signalAgent("SIGKILL");
      await current.ended;
    },
    terminate: async (timeoutMs = UNTIL_TIMEOUT_MS) => {
      node.signalAgent("SIGTERM");
      return (await until(current.status, { what: `node ${id} stops after SIGTERM`, timeoutMs })).code;
    },
    freeze: () => {
      node.signalAgent("SIGSTOP");
      if (node.pid) node.condition = "frozen";
    },
    thaw: () => {
      node.signalAgent("SIGCONT");
      if (node.pid) node.condition = "running";
    },
    restart: () => {
      if (current.status() === null) throw new Error(`node ${id} runs already`);
      before = current.output();
      current = start();
    },
    ready: async (timeoutMs = UNTIL_TIMEOUT_MS) => {
      const { status } = current;
      await until(async () => await client.isReady({ timeoutMs: PROBE_TIMEOUT_MS }) || null, {
        what: `node ${id} is ready`,
        timeoutMs,
        abortIf: () => status() && new Error(`node ${id} ended with code ${status()?.code}`),
      });
    },
    output: () => `${before}${current.output()}`,
  };
}

/** The end of what a file has after an offset. */
function tailOf(path: string, from: number): string {
  using file = Deno.openSync(path);
  const start = file.seekSync(Math.max(from, file.statSync().size - OUTPUT_BYTES), Deno.SeekMode.Start);
  const bytes = new Uint8Array(OUTPUT_BYTES);
  const text = new TextDecoder().decode(bytes.subarray(0, file.readSync(bytes) ?? 0));
  return start === from ? text : `(${start - from} bytes before it are not kept)\n${text}`;
}
