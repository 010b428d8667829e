/**
 * CPU quotas like those of Kubernetes pods, and clients that use them up, for `quota_test.ts`.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import type { PgCluster } from "../../kits/postgres/cluster.ts";
import { connectToWritable } from "../../kits/postgres/ledger.ts";
import { WireError } from "../../kits/postgres/wire.ts";

const IS_CGROUP_V1 = existsSync("/sys/fs/cgroup/cpu/cpu.cfs_quota_us");
/** A quota is the CPU time that a cgroup may use in each period. */
const PERIOD_US = 100_000;
const NODE_IDS = [1, 2, 3];
const INITIAL_CORES = 0.5;

const CONNECT_TIMEOUT_MS = 30_000;
const LOAD_TIMEOUT_MS = 600_000;
/** Loops until its client disconnects. */
const SPIN = "set client_connection_check_interval = '1s'; do $$ begin loop end loop; end $$";

/** Each node's cgroup with a CPU quota, as a pod has. Dispose of them after their processes have ended. */
export class Pods implements AsyncDisposable {
  readonly #path = join("/sys/fs/cgroup", IS_CGROUP_V1 ? "cpu" : "", `pgraft-pods-${crypto.randomUUID()}`);
  readonly #paths = NODE_IDS.map((id) => `${this.#path}/node${id}`);

  /** Returns null if this user may not make cgroups with a quota. */
  static async make(): Promise<Pods | null> {
    const pods = new Pods();
    try {
      await Deno.mkdir(pods.#path);
      if (!IS_CGROUP_V1) await Deno.writeTextFile(join(pods.#path, "cgroup.subtree_control"), "+cpu");
      for (const path of pods.#paths) await Deno.mkdir(path);
      pods.limit(INITIAL_CORES);
      return pods;
    } catch {
      await pods[Symbol.asyncDispose]();
      return null;
    }
  }

  /** The cluster's `command`, which starts each node in its cgroup. */
  get command(): string[] {
    // The shell finds "/nodeN/" in the node's arguments, moves itself into that cgroup, and becomes the node.
    const script = 'echo $$ >"$0/$(echo "$*" | grep -o "/node[0-9]/" | head -n 1)cgroup.procs" && exec "$@"';
    return ["sh", "-c", script, this.#path, Deno.execPath(), ...RUN_PGRAFT];
  }

  /** Gives each of these nodes a quota of its own. */
  limit(cores: number, ids: readonly number[] = NODE_IDS): void {
    for (const id of ids) setQuota(`${this.#path}/node${id}`, cores);
  }

  /** Sets one quota for all nodes together. Version 1 refuses a child with a higher one, so theirs are lifted. */
  limitTogether(cores: number): void {
    this.limit(Infinity);
    setQuota(this.#path, cores);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const path of [...this.#paths, this.#path].filter((path) => existsSync(path))) {
      await until(() => Deno.remove(path).then(() => true), { what: "the cgroup is empty" });
    }
  }
}

function setQuota(path: string, cores: number): void {
  const noLimit = IS_CGROUP_V1 ? "-1" : "max";
  const quota = cores === Infinity ? noLimit : Math.round(cores * PERIOD_US);
  if (IS_CGROUP_V1) Deno.writeTextFileSync(join(path, "cpu.cfs_quota_us"), String(quota));
  else Deno.writeTextFileSync(join(path, "cpu.max"), `${quota} ${PERIOD_US}`);
}

/** Keeps `count` backends busy on the current primary. The clients reconnect through the routers after a failover. */
export function startBusyClients(cluster: PgCluster, count: number): AsyncDisposable & { busy(): number } {
  const busyConnections = new Set<Disposable>();
  let isStopped = false;

  /** Connects, and keeps the backend busy until the connection breaks. */
  const spinOnce = async (hosts: Parameters<typeof connectToWritable>[0]): Promise<void> => {
    using connection = await connectToWritable(hosts, CONNECT_TIMEOUT_MS);
    if (!connection || isStopped) return;
    busyConnections.add(connection);
    try {
      await connection.query(SPIN, LOAD_TIMEOUT_MS);
    } catch (error) {
      if (!(error instanceof WireError)) throw error;
    } finally {
      busyConnections.delete(connection);
    }
  };

  const clients = Array.from({ length: count }, async (_, index) => {
    // The clients take turns at which router they try first.
    const routers = cluster.routers();
    const hosts = [...routers.slice(index % routers.length), ...routers];
    await until(async () => {
      await spinOnce(hosts);
      return isStopped || null;
    }, { what: "the load ends", timeoutMs: LOAD_TIMEOUT_MS });
  });

  return {
    busy: () => busyConnections.size,
    [Symbol.asyncDispose]: async () => {
      isStopped = true;
      for (const connection of busyConnections) connection[Symbol.dispose]();
      await Promise.all(clients);
    },
  };
}
