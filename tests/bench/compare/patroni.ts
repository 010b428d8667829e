/**
 * Runs a real Patroni cluster with etcd on loopback. It needs Debian's `patroni`, `python3-etcd` and `etcd-server`.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { present } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { until } from "../../kits/nodes/mod.ts";
import { startEtcd } from "../measure/etcd.ts";
import { makeServiceRoot, type PgService, startPgService } from "./service.ts";

/** Options for {@linkcode startPatroni}. */
export interface PatroniOptions {
  /** The directory of PostgreSQL's programs. */
  readonly binDir: string;
  /**
   * Dynamic settings, such as `ttl` and `loop_wait`.
   *
   * @default {Patroni's defaults, with synchronous_mode and use_pg_rewind}
   */
  readonly settings?: Readonly<Record<string, unknown>>;
}

/** Patroni and its PostgreSQL, which trusts loopback clients. */
export interface PatroniNode extends PgService {
  /** The member's name. */
  readonly name: string;
  /** The address of the REST API. */
  readonly api: string;
  /** The path of `patroni.yml`. */
  readonly configFile: string;
}

/** Three Patroni nodes and their etcd. Disposal kills them and removes their files. */
export interface PatroniCluster extends AsyncDisposable {
  /** The members. */
  readonly nodes: readonly PatroniNode[];
  /** Waits until both standbys stream and one is synchronous. Returns the primary. */
  settled(): Promise<PatroniNode>;
  /** Switches over to the synchronous standby. */
  switchover(): Promise<void>;
}

const HOST = "127.0.0.1";
const NAMES = ["node1", "node2", "node3"];
const SETTLE_TIMEOUT_MS = 240_000;
const REQUEST_TIMEOUT_MS = 60_000;
const CLUSTER_RESPONSE = v.object({ members: v.array(v.object({ name: v.string(), role: v.string() })) });

/**
 * Starts etcd and Patroni, and waits until the cluster has settled.
 *
 * @param options PostgreSQL's programs and Patroni's settings.
 * @returns The cluster. The caller must dispose of it.
 */
export async function startPatroni(options: PatroniOptions): Promise<PatroniCluster> {
  await using stack = new AsyncDisposableStack();
  const root = await makeServiceRoot(stack);
  const { hosts } = stack.use(await startEtcd(root));
  const nodes: PatroniNode[] = [];
  for (const name of NAMES) {
    nodes.push(stack.use(await startMember(root, name, hosts, options)));
  }
  await untilRoles(nodes);
  const owned = stack.move();
  return {
    nodes,
    settled: async () => (await untilRoles(nodes)).primary,
    switchover: async () => {
      const { primary, candidate } = await untilRoles(nodes);
      const response = await fetch(`http://${primary.api}/switchover`, {
        method: "POST",
        body: JSON.stringify({ leader: primary.name, candidate }),
        signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
      });
      const text = await response.text();
      if (!response.ok) throw new Error(`Patroni did not switch over: ${text}`);
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

async function startMember(
  root: string,
  name: string,
  hosts: readonly string[],
  { binDir, settings }: PatroniOptions,
): Promise<PatroniNode> {
  const [port = 0, apiPort] = allocatePorts(2);
  const api = `${HOST}:${apiPort}`;
  const directory = join(root, name);
  const config = {
    scope: "main",
    name,
    restapi: { listen: api, connect_address: api },
    etcd3: { hosts },
    watchdog: { mode: "off" },
    bootstrap: {
      dcs: { synchronous_mode: true, postgresql: { use_pg_rewind: true }, ...settings },
      initdb: ["data-checksums", { auth: "trust" }],
    },
    postgresql: {
      listen: `${HOST}:${port}`,
      connect_address: `${HOST}:${port}`,
      data_dir: join(directory, "pg"),
      bin_dir: binDir,
      authentication: { superuser: { username: "postgres" }, replication: { username: "replicator" } },
      basebackup: { checkpoint: "fast" },
      parameters: { unix_socket_directories: directory },
    },
  };
  const configFile = join(directory, "patroni.yml");
  await Deno.mkdir(directory);
  await Deno.writeTextFile(configFile, JSON.stringify(config, null, 2));
  const service = await startPgService(directory, port, ["patroni", configFile]);
  return { ...service, name, api, configFile };
}

interface Roles {
  readonly primary: PatroniNode;
  /** The name of the synchronous standby. */
  readonly candidate: string;
}

async function untilRoles(nodes: readonly PatroniNode[]): Promise<Roles> {
  try {
    return await until(() => readRoles(nodes), {
      what: "Patroni's standbys stream",
      timeoutMs: SETTLE_TIMEOUT_MS,
      longestPauseMs: 1000,
    });
  } catch (cause) {
    const output = nodes.map((node) => node.output()).join("\n");
    throw new Error(`Patroni did not settle\n${output}`, { cause });
  }
}

async function readRoles(nodes: readonly PatroniNode[]): Promise<Roles | null> {
  const { api } = present(nodes[0], "a node");
  const response = await fetch(`http://${api}/cluster`, { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
  const { members } = v.parse(CLUSTER_RESPONSE, await response.json());
  const leader = members.find(({ role }) => role === "leader")?.name;
  const candidate = members.find(({ role }) => role === "sync_standby")?.name;
  const primary = nodes.find(({ name }) => name === leader);
  if (!primary || !candidate) return null;
  const { rows } = await primary.query(
    "select sync_state from pg_stat_replication where state = 'streaming' order by 1",
  );
  return rows.join() === "async,sync" ? { primary, candidate } : null;
}
