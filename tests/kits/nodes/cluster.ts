import { RUN_PGRAFT } from "./program.ts";
import { present } from "../../../base/mod.ts";
import { join, resolve } from "node:path";
import { createNodeClient, type NodeClient } from "./client.ts";
import { diagnoseProcesses } from "./diagnose.ts";
import type { Host } from "./network.ts";
import { allocatePorts } from "../base/ports.ts";
import { type ManagedProcess, startProcess } from "./process.ts";
import { until, UNTIL_TIMEOUT_MS } from "./until.ts";
import { giveToNodes } from "./user.ts";

const HOST = "127.0.0.1";
const PROBE_TIMEOUT_MS = 1000;

/** Options for {@linkcode startCluster}. */
export interface ClusterOptions {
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
   * Whether only root can create and replace the node directories, as in `/var/lib`. Applies only when run as root.
   *
   * @default {false: the nodes' user can}
   */
  readonly isRoots?: boolean;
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
   * Called with each node's flags before the first node starts.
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
  /** The data directory. Tests may create sibling directories. */
  readonly directory: string;
}

/** A node of a test cluster. */
export interface ClusterNode {
  readonly id: number;
  /** The API listen address, as `host:port`. */
  readonly api: string;
  /** The Raft listen address, as `host:port`. */
  readonly raft: string;
  /** The admin token for the API. */
  readonly token: string;
  /** The data directory, kept across restarts. */
  readonly directory: string;
  /** A client for the node's API. */
  readonly client: NodeClient;
  /** Returns the current process. */
  process(): ManagedProcess;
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
  /** Returns a node. */
  node(id: number): ClusterNode;
  /**
   * Starts another node and adds it to `nodes`, without waiting for it. `flags` overrides the common flags, and null
   * omits a flag.
   */
  add(id: number, flags: Readonly<Record<string, string | null>>): ClusterNode;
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
export async function startCluster(
  options: ClusterOptions = {},
): Promise<NodeCluster> {
  const root = await Deno.makeTempDir({
    prefix: "pgraft-nodes-",
    ...(options.directory === undefined
      ? {}
      : { dir: resolve(options.directory) }),
  });
  const nodes: ClusterNode[] = [];
  const cluster = createCluster(nodes, root, options);
  try {
    for (const path of [secretIn(root), tokenIn(root)]) {
      await Deno.writeTextFile(path, crypto.randomUUID(), { mode: 0o600 });
    }
    await options.prepare?.(root);
    if (options.isRoots) {
      await Deno.chmod(root, 0o755);
      for (const path of [secretIn(root), tokenIn(root)]) {
        await giveToNodes(path);
      }
    } else await giveToNodes(root);
    nodes.push(...await createNodes(root, options));
    await cluster.ready(options.readyTimeoutMs);
    return cluster;
  } catch (error) {
    const seen = await diagnoseProcesses(cluster.up());
    await cluster[Symbol.asyncDispose]();
    throw new Error(`The cluster did not start\n${seen}${cluster.output()}`, {
      cause: error,
    });
  }
}

/**
 * Runs a function against a new cluster. On failure, the error includes the output of all nodes.
 *
 * @param options The cluster's size, flags and location.
 * @param run The function.
 * @returns The result of `run`.
 * @throws {Error} When the cluster does not start, or `run` throws (which is then the cause).
 */
export async function withCluster<T>(
  options: ClusterOptions,
  run: (cluster: NodeCluster) => Promise<T>,
): Promise<T> {
  await using cluster = await startCluster(options);
  try {
    return await run(cluster);
  } catch (error) {
    throw new Error(`It failed; the nodes wrote\n${cluster.output()}`, {
      cause: error,
    });
  }
}

function createCluster(
  nodes: ClusterNode[],
  root: string,
  options: ClusterOptions,
): NodeCluster {
  const up = (): ClusterNode[] => nodes.filter((node) => node.isUp());
  return {
    nodes,
    node: (id) => present(nodes.find((node) => node.id === id), `node ${id}`),
    add: (id, flags) => {
      const [raft = 0, api = 0] = allocatePorts(2);
      const place = placeOf(root, options, id, raft, api);
      const node = createNode(place, wordsOf(root, options, place, flags));
      nodes.push(node);
      return node;
    },
    up,
    ready: async (timeoutMs) => {
      await Promise.all(up().map((node) => node.ready(timeoutMs)));
    },
    leader: (timeoutMs = UNTIL_TIMEOUT_MS) =>
      until(() => agreedLeader(up()), {
        what: "all nodes know one leader",
        timeoutMs,
      }),
    output: () =>
      nodes.map((node) => `--- node ${node.id}\n${node.output()}`).join("\n"),
    [Symbol.asyncDispose]: async () => {
      await Promise.all(nodes.map((node) => node.kill()));
      for (const { client } of nodes) client[Symbol.dispose]();
      await options.clear?.(root);
      await Deno.remove(root, { recursive: true });
    },
  };
}

async function agreedLeader(
  up: readonly ClusterNode[],
): Promise<ClusterNode | null> {
  const options = { timeoutMs: PROBE_TIMEOUT_MS };
  const ids = await Promise.all(
    up.map(({ client }) => client.leaderId(options)),
  );
  if (new Set(ids).size !== 1) return null;
  return up.find((node) => node.id === ids[0]) ?? null;
}

async function createNodes(
  root: string,
  options: ClusterOptions,
): Promise<ClusterNode[]> {
  const size = options.size ?? 3;
  const ports = allocatePorts(2 * size);
  const places = Array.from(
    { length: size },
    (_, at) =>
      placeOf(
        ...[root, options, at + 1] as const,
        ...[ports[2 * at] ?? 0, ports[2 * at + 1] ?? 0] as const,
      ),
  );
  const members = places.map(({ id, raft }) => `${id}@${raft}`).join(",");
  const planned = places.map((place) => ({
    place,
    words: wordsOf(root, options, place, { "cluster-members": members }),
  }));
  for (const { words } of planned) {
    await options.beforeStart?.(words.slice(words.indexOf("serve") + 1));
  }
  return planned.map(({ place, words }) => createNode(place, words));
}

function placeOf(
  root: string,
  { hosts }: ClusterOptions,
  id: number,
  raft: number,
  api: number,
): NodeLocation {
  const host = hosts?.[id - 1];
  const address = host?.address ?? HOST;
  return {
    id,
    raft: `${address}:${raft}`,
    api: `${address}:${api}`,
    token: Deno.readTextFileSync(tokenIn(root)),
    directory: join(root, `node${id}`),
  };
}

function tokenIn(root: string): string {
  return join(root, "token");
}

function secretIn(root: string): string {
  return join(root, "secret");
}

function wordsOf(
  root: string,
  options: ClusterOptions,
  place: NodeLocation,
  own: Readonly<Record<string, string | null>>,
): string[] {
  return [
    ...options.hosts?.[place.id - 1]?.enter ?? [],
    ...options.areServices ? ["setsid"] : [],
    ...options.command ?? [Deno.execPath(), ...RUN_PGRAFT],
    "serve",
    ...flagsOf({
      "node-id": String(place.id),
      "node-data-dir": place.directory,
      "cluster-secret-file": secretIn(root),
      "raft-listen": place.raft,
      "api-listen": place.api,
      "postgresql-managed": "false",
      "api-token-file": tokenIn(root),
      ...options.flags,
      ...options.ownFlags?.(place),
      ...own,
    }),
  ];
}

function flagsOf(flags: Readonly<Record<string, string | null>>): string[] {
  return Object.entries(flags).flatMap(([name, value]) =>
    value === null ? [] : [`--${name}=${value}`]
  );
}

function createNode(
  place: NodeLocation,
  words: readonly string[],
): ClusterNode {
  const name = `node ${place.id}`;
  const client = createNodeClient({ api: place.api, token: place.token });
  const start = (): ManagedProcess => {
    const [command = "", ...args] = words;
    return startProcess({ name, command, args });
  };
  let current = start();
  let before = "";
  let isFrozen = false;

  const signal = (one: Deno.Signal): void => current.signal(one);
  return {
    ...place,
    client,
    process: () => current,
    isUp: () => current.status() === null && !isFrozen,
    kill: async () => {
      await current.kill();
    },
    terminate: (timeoutMs) => terminate(current, timeoutMs),
    freeze: () => {
      signal("SIGSTOP");
      isFrozen = true;
    },
    thaw: () => {
      signal("SIGCONT");
      isFrozen = false;
    },
    restart: () => {
      if (current.status() === null) throw new Error(`${name} runs already`);
      before = current.output();
      current = start();
      isFrozen = false;
    },
    ready: (timeoutMs) => ready(current, client, timeoutMs),
    output: () => `${before}${current.output()}`,
  };
}

async function terminate(
  process: ManagedProcess,
  timeoutMs = UNTIL_TIMEOUT_MS,
): Promise<number> {
  process.signal("SIGTERM");
  const { code } = await until(() => process.status(), {
    what: `${process.name} stops after SIGTERM`,
    timeoutMs,
  });
  await process.ended;
  return code;
}

async function ready(
  process: ManagedProcess,
  client: NodeClient,
  timeoutMs = UNTIL_TIMEOUT_MS,
): Promise<void> {
  const look = async (): Promise<true | null> =>
    await client.isReady({ timeoutMs: PROBE_TIMEOUT_MS }) || null;
  await until(look, {
    what: `${process.name} is ready`,
    timeoutMs,
    vain: () => {
      const status = process.status();
      return status === null
        ? null
        : new Error(`${process.name} ended with code ${status.code}`);
    },
  });
}
