import { dirname, join } from "node:path";
import { present } from "../../../base/mod.ts";
import { killProcesses } from "../../../cli/lab/processes.ts";
import { findBinaries } from "../../../pg/instance/mod.ts";
import type { ClusterJson, ExplainJson, HistoryRecordJson } from "../../../server/status/schemas.ts";
import { allocatePorts } from "../base/ports.ts";
import {
  chownToNodeUser,
  type ClusterNode,
  type ClusterOptions,
  type NodeCluster,
  okValue,
  startCluster,
  until,
  UNTIL_TIMEOUT_MS,
} from "../nodes/mod.ts";
import { makeInstallation, withCopyingInitdb } from "./installation.ts";
import { LEDGER_TABLE } from "./ledger.ts";
import { createPgNode, type PgLocation, type PgNode } from "./node.ts";
import { pidsInDirectory, processesNaming } from "./processes.ts";
import { noteSharedMemory, removeSharedMemory } from "./shared_memory.ts";
import { TEST_PASSWORD, trustAuthority, type WireAddress } from "./wire.ts";

export interface PgClusterOptions extends Omit<ClusterOptions, "init" | "hosts" | "ownFlags" | "clear"> {
  /**
   * Whether the nodes get their settings by hand, without TLS, and trust all loopback clients. Only for tests of such
   * clusters, and for benchmarks that compare with programs that are set up so.
   *
   * @default {false: `pgraft init` sets them up, and clients log in over TLS with a password}
   */
  readonly isHandWritten?: boolean;
  /**
   * The number of initial members with PostgreSQL.
   *
   * @default {3}
   */
  readonly size?: number;
  /**
   * Whether the initial members also include a witness.
   *
   * @default {false}
   */
  readonly witness?: boolean;
  /**
   * Returns further flags for one node with PostgreSQL.
   *
   * @default {none}
   */
  readonly flagsOf?: (id: number) => Readonly<Record<string, string>>;
  /**
   * Returns the operator's own certificate for a node's PostgreSQL. It replaces the one of `pgraft init`.
   *
   * @default {none}
   */
  readonly certificateOf?: (id: number) => OwnCertificate;
  /**
   * Returns the address at which the other nodes reach a node's PostgreSQL, such as that of a proxy.
   *
   * @default {the address at which it listens}
   */
  readonly advertise?: (id: number, listen: string) => string;
  /**
   * PostgreSQL's parameters.
   *
   * @default {{}}
   */
  readonly parameters?: Readonly<Record<string, string>>;
  /**
   * pg_hba.conf rules to put before the rule for all clients.
   *
   * @default {[]}
   */
  readonly hba?: readonly string[];
  /**
   * Whether the nodes create the extension `pgraft`. They then run a private installation that has its files.
   *
   * @default {false}
   */
  readonly extension?: boolean;
  /**
   * Whether to wait for the database as well as for the nodes.
   *
   * @default {true}
   */
  readonly settle?: boolean;
}

/** The paths of a certificate, its key and its authority. */
export type OwnCertificate = Readonly<Record<"cert" | "key" | "ca", string>>;

/** A test cluster with PostgreSQL. Disposal kills all its processes and removes its directories. */
export interface PgCluster extends AsyncDisposable {
  /** The nodes with PostgreSQL, by id. */
  readonly nodes: readonly PgNode[];
  /** The nodes, witnesses included. */
  readonly cluster: NodeCluster;
  /** The cluster's root directory. */
  readonly root: string;
  /** Returns the PostgreSQL addresses for the application's user, in node order. */
  hosts(): WireAddress[];
  /** Returns the routers' read-write addresses for that user, in node order. */
  routers(): WireAddress[];
  node(id: number): PgNode;
  /** Reads `GET /v1/cluster` from the leader. */
  view(): Promise<ClusterJson>;
  /** Reads `GET /v1/explain` from the leader. */
  explain(): Promise<ExplainJson>;
  /** The changes of primary, newest first. */
  history(): Promise<HistoryRecordJson[]>;
  /** Waits until a primary is open, in an epoch after `since`. */
  untilWritable(since?: number, timeoutMs?: number): Promise<PrimaryEpoch>;
  /** Returns all nodes with PostgreSQL except the primary. */
  standbys(): Promise<PgNode[]>;
  /** Waits until a primary is open, all standbys stream, and the only sync rule requires the default quorum. */
  settled(timeoutMs?: number): Promise<PrimaryEpoch>;
  /** Moves Raft's leadership to a node. */
  transferLeadership(node: ClusterNode): Promise<void>;
  /** Starts another node with PostgreSQL, which joins the cluster, and adds it to `nodes`. */
  add(id: number): Promise<PgNode>;
  /** Removes a standby from the cluster and kills it. */
  remove(node: PgNode): Promise<void>;
  /** Returns the logs of the nodes and their PostgreSQL servers. */
  output(): string;
}

export interface PrimaryEpoch {
  readonly primary: PgNode;
  readonly epoch: number;
}

/** The timeout for a bootstrap, clone or failover. Not a performance target. */
const SETTLE_TIMEOUT_MS = 90_000;
const READ = { timeoutMs: 1000 };
const HOST = "127.0.0.1";
const HAND_WRITTEN = "[postgresql.hba]\nclients1 = host all all 127.0.0.1/32 trust\n";
/** The user that `pgraft init` makes. */
const APP_USER = "app";

/**
 * Starts nodes with PostgreSQL, and waits until all standbys stream.
 *
 * @param options The cluster's size and settings.
 * @returns The cluster. The caller must dispose of it.
 */
export async function startPgCluster(options: PgClusterOptions = {}): Promise<PgCluster> {
  const size = options.size ?? 3;
  const ports = new Map(allocatePorts(size).map((port, at): [number, number] => [at + 1, port]));
  const places = new Map<number, PgLocation>();
  let top = "";
  const { isHandWritten = false } = options;
  const edit = (text: string, id: number): string =>
    editCertificate(id === 1 ? editConfiguration(text, options) : text, options.certificateOf?.(id));
  let binDir = "";
  const cluster = await startCluster({
    ...options,
    size: size + (options.witness ? 1 : 0),
    ...isHandWritten ? {} : { init: { edit } },
    flags: {
      "bridge-create-extension": String(options.extension ?? false),
      "postgresql-public-socket": "false",
      // Tests must not depend on the size of the machine.
      "postgresql-tune": "false",
      ...options.flags,
    },
    ownFlags: ({ id, directory, configFile }) => {
      const port = ports.get(id);
      if (port === undefined) return {};
      const dataDir = isHandWritten ? `${directory}.pg` : join(directory, "pg");
      const [readWrite = 0, readOnly = 0] = allocatePorts(2);
      places.set(id, { port, dataDir, router: { readWrite, readOnly } });
      return {
        ...isHandWritten ? { config: configFile } : id === 1 ? passwordFlags(top, options) : {},
        "postgresql-managed": "true",
        "postgresql-data-dir": dataDir,
        "postgresql-listen": `${HOST}:${port}`,
        "postgresql-advertise": options.advertise?.(id, `${HOST}:${port}`) ?? `${HOST}:${port}`,
        "router-read-write": `${HOST}:${readWrite}`,
        "router-read-only": `${HOST}:${readOnly}`,
        ...binDir && { "postgresql-bin-dir": binDir },
        ...options.flagsOf?.(id),
      };
    },
    prepare: async (root) => {
      top = root;
      // PostgreSQL's user must be able to traverse the directory.
      await Deno.chmod(root, 0o755);
      if (isHandWritten) {
        await Deno.writeTextFile(join(root, "pgraft.conf"), editConfiguration(HAND_WRITTEN, options));
      } else {
        await Deno.writeTextFile(join(root, "password"), TEST_PASSWORD, { mode: 0o600 });
        await chownToNodeUser(join(root, "password"));
      }
      binDir = await prepareBinDir(root, options);
      await options.prepare?.(root);
    },
    clear: endAllIn,
  });
  if (!isHandWritten) {
    const file = options.certificateOf?.(1).ca ?? authorityFileOf(cluster.node(1));
    trustAuthority(await Deno.readTextFile(file));
  }
  const nodes = [...places].map(([id, place]) => createPgNode(cluster.node(id), place));
  const user = isHandWritten ? "postgres" : APP_USER;
  const made = createPgCluster(cluster, nodes, top, user, async (id) => {
    const [port = 0] = allocatePorts(1);
    ports.set(id, port);
    const agent = await cluster.join(id);
    return createPgNode(agent, present(places.get(id), "its place"));
  });
  if (options.settle === false) return made;
  try {
    const { primary } = await made.settled();
    await primary.query(
      `create table ${LEDGER_TABLE} (writer int, number int); grant all on ${LEDGER_TABLE} to ${user}`,
    );
    return made;
  } catch (error) {
    const text = `No database was bootstrapped\n${made.output()}`;
    await made[Symbol.asyncDispose]();
    throw new Error(text, { cause: error });
  }
}

/**
 * Runs a function against a new cluster. On failure, the error includes all logs.
 *
 * @param options The cluster's size and settings.
 * @returns The result of `run`.
 */
export async function withPgCluster<T>(options: PgClusterOptions, run: (cluster: PgCluster) => Promise<T>): Promise<T> {
  await using cluster = await startPgCluster(options);
  try {
    return await run(cluster);
  } catch (error) {
    throw new Error(`It failed; the nodes wrote\n${cluster.output()}`, { cause: error });
  }
}

/** Returns the nodes' `bin_dir`; empty if they choose their PostgreSQL themselves. */
async function prepareBinDir(root: string, { extension, flags = {} }: PgClusterOptions): Promise<string> {
  if ("postgresql-version" in flags || "postgresql-bin-dir" in flags) return "";
  const from = extension
    ? await makeInstallation(join(root, "installation"), { extension })
    : (await findBinaries(null)).dir;
  return await withCopyingInitdb(join(root, "bin"), from);
}

/** The `ca.crt` of a node that `pgraft init` has set up. */
export function authorityFileOf({ configFile }: ClusterNode): string {
  return join(dirname(configFile), "ca.crt");
}

/** Puts the test's pg_hba rules first, and adds its parameters. */
function editConfiguration(text: string, { parameters = {}, hba = [] }: PgClusterOptions): string {
  const title = "[postgresql.hba]\n";
  const rules = hba.map((rule, at) => `rule${at} = ${rule}\n`).join("");
  const lines = Object.entries(parameters).map(([name, value]) => `${name} = ${value}\n`).join("");
  return `${text.replace(title, () => title + rules)}[postgresql.parameters]\n${lines}`;
}

function editCertificate(text: string, files?: OwnCertificate): string {
  return Object.entries(files ?? {}).reduce(
    (edited, [name, path]) =>
      edited.replace(
        new RegExp(String.raw`^(\[postgresql\]$[^]*?^tls_${name} = ).*`, "m"),
        (_, before) => before + path,
      ),
    text,
  );
}

/** Gives the superuser and the application's user the password that the clients of the tests know. */
function passwordFlags(root: string, { flags }: PgClusterOptions): Record<string, string> {
  const names = ["postgresql-superuser-password-file", "postgresql-first-user-password-file"];
  return Object.fromEntries(names.map((name) => [name, flags?.[name] ?? join(root, "password")]));
}

/** PostgreSQL, its guards and its tools outlive an agent that was killed. */
export async function endAllIn(root: string): Promise<void> {
  const real = await Deno.realPath(root);
  await killProcesses(real, () => {
    const left = [...pidsInDirectory(real), ...processesNaming(`${real}/`)];
    noteSharedMemory(left);
    return left;
  }, UNTIL_TIMEOUT_MS);
  await removeSharedMemory();
}

function createPgCluster(
  cluster: NodeCluster,
  nodes: PgNode[],
  root: string,
  user: string,
  join: (id: number) => Promise<PgNode>,
): PgCluster {
  const node = (id: number): PgNode => nodeIn(nodes, id);
  const leader = (): Promise<ClusterNode> => leaderOf(cluster);
  const read = async <T>(path: string): Promise<T> => await (await leader()).client.read<T>(path, READ);
  const view = (): Promise<ClusterJson> => read("/v1/cluster");

  async function untilWritable(since = 0, timeoutMs = SETTLE_TIMEOUT_MS): Promise<PrimaryEpoch> {
    return await until(async () => {
      const { primary, members } = await view();
      if (!primary || primary.epoch <= since) return null;
      // A new primary reloads pg_hba only after its opening is committed (R1).
      const isAccepting = members.some(({ id, open }) => id === primary.id && open);
      if (since > 0 && !isAccepting) return null;
      return { primary: node(primary.id), epoch: primary.epoch };
    }, { what: `a primary opens in an epoch after ${since}`, timeoutMs });
  }

  return {
    nodes,
    cluster,
    root,
    hosts: () => nodes.map(({ port }) => ({ host: HOST, port, user })),
    routers: () => nodes.map(({ router }) => ({ host: HOST, port: router.readWrite, user })),
    node,
    view,
    explain: () => read("/v1/explain"),
    history: async () => (await read<{ history: HistoryRecordJson[] }>("/v1/failover/history")).history,
    untilWritable,
    standbys: async () => {
      const { primary } = await untilWritable();
      return nodes.filter((one) => one !== primary);
    },
    settled: (timeoutMs = SETTLE_TIMEOUT_MS) =>
      until(() => settledPrimary(cluster, nodes), { what: "all members stream", timeoutMs }),
    transferLeadership: (to) => moveLeadership(cluster, to),
    add: async (id) => {
      const node = await join(id);
      nodes.push(node);
      return node;
    },
    remove: async (node) => {
      const from = await leader();
      const path = `/v1/nodes/${node.id}`;
      okValue(await from.client.request("DELETE", path, undefined, { timeoutMs: SETTLE_TIMEOUT_MS }));
      nodes.splice(nodes.indexOf(node), 1);
      await node.kill();
    },
    output: () => [cluster.output(), ...nodes.map((one) => `--- server ${one.id}\n${one.serverLog()}`)].join("\n"),
    [Symbol.asyncDispose]: () => cluster[Symbol.asyncDispose](),
  };
}

async function moveLeadership(cluster: NodeCluster, to: ClusterNode): Promise<void> {
  const from = await leaderOf(cluster);
  if (from.id === to.id) return;
  okValue(await from.client.request("POST", "/v1/transfer", { target: to.id }));
  await until(async () => (await leaderOf(cluster)).id === to.id || null, { what: `node ${to.id} leads` });
}

/** Waits until a node reports itself as the leader. After a failure, that may take an election. */
async function leaderOf(cluster: NodeCluster): Promise<ClusterNode> {
  return await until(async () => {
    for (const one of cluster.up()) {
      const options = { timeoutMs: 3000 };
      if (await one.client.leaderId(options) === one.id) return one;
    }
    return null;
  }, { what: "a node leads" });
}

/**
 * Returns the primary if all standbys stream and only the default sync rule is in force. Otherwise throws the reason.
 */
async function settledPrimary(cluster: NodeCluster, nodes: readonly PgNode[]): Promise<PrimaryEpoch> {
  const { client } = await leaderOf(cluster);
  const { primary, members, sync, layout } = await client.read<ClusterJson>("/v1/cluster", READ);
  const isRemote = (id: number): boolean =>
    layout?.sites.some((site) => !site.active && site.members.includes(id)) ?? false;
  const { sync_rules } = await client.read<ExplainJson>("/v1/explain", READ);
  const data = members.filter(({ kind }) => kind === "database");
  if (!primary || data.length !== nodes.length) {
    throw new Error("no primary is open");
  }
  const learner = members.find(({ id, raft }) => (raft === "learner") !== isRemote(id));
  if (learner) throw new Error(`node ${learner.id} is still a ${learner.raft}`);
  for (const { id, role, state, open } of data) {
    const isRight = id === primary.id
      ? role === "primary" && open === true
      : role === "standby" && state === "streaming";
    if (!isRight) throw new Error(`node ${id} is ${role}, ${state}`);
  }
  const count = nodes.filter(({ id }) => !isRemote(id)).length;
  const isWhole = layout?.survive === "zone"
    ? layout.zones?.survives
    : sync?.required === Math.floor(count / 2) && sync.standbys.length === count - 1;
  if (!isWhole || sync_rules.length !== 1) {
    throw new Error(`rules: ${sync_rules.join("; ")}`);
  }
  return { primary: nodeIn(nodes, primary.id), epoch: primary.epoch };
}

function nodeIn(nodes: readonly PgNode[], id: number): PgNode {
  return present(nodes.find((one) => one.id === id), `node ${id} with PostgreSQL`);
}
