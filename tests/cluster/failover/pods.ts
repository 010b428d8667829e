import { existsSync } from "node:fs";
import { join } from "node:path";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import type { PgCluster } from "../../kits/postgres/cluster.ts";
import { connectToWritable } from "../../kits/postgres/ledger.ts";
import { WireError } from "../../kits/postgres/wire.ts";

const IS_CGROUP_V1 = existsSync("/sys/fs/cgroup/cpu/cpu.cfs_quota_us");
const PERIOD_US = 100_000;
const TIMEOUT_MS = 600_000;

/** Each node's cgroup with a CPU quota, as a pod has. Dispose of them after their processes have ended. */
export class Pods implements AsyncDisposable {
  readonly #path = join("/sys/fs/cgroup", IS_CGROUP_V1 ? "cpu" : "", `pgraft-pods-${crypto.randomUUID()}`);
  readonly #paths = [1, 2, 3].map((id) => `${this.#path}/node${id}`);

  /** Returns null if this user may not make cgroups with a quota. */
  static async make(): Promise<Pods | null> {
    const pods = new Pods();
    try {
      Deno.mkdirSync(pods.#path);
      if (!IS_CGROUP_V1) Deno.writeTextFileSync(join(pods.#path, "cgroup.subtree_control"), "+cpu");
      for (const path of pods.#paths) Deno.mkdirSync(path);
      pods.limit(0.5);
      return pods;
    } catch {
      await pods[Symbol.asyncDispose]();
      return null;
    }
  }

  /** The cluster's `command`, which starts each node in its cgroup. */
  get command(): string[] {
    const script = 'echo $$ >"$0/$(echo "$*" | grep -o "/node[0-9]/" | head -n 1)cgroup.procs" && exec "$@"';
    return ["sh", "-c", script, this.#path, Deno.execPath(), ...RUN_PGRAFT];
  }

  /** Sets the quota of each of some nodes. */
  limit(cores: number, ids: readonly number[] = [1, 2, 3]): void {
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
  // cgroup v1 and v2 spell "no limit" differently.
  const quota = cores < Infinity ? Math.round(cores * PERIOD_US) : IS_CGROUP_V1 ? -1 : "max";
  if (IS_CGROUP_V1) Deno.writeTextFileSync(join(path, "cpu.cfs_quota_us"), String(quota));
  else Deno.writeTextFileSync(join(path, "cpu.max"), `${quota} ${PERIOD_US}`);
}

/** Keeps `count` backends busy on the current primary. The clients reconnect through the routers after a failover. */
export function startBusyClients(cluster: PgCluster, count: number): AsyncDisposable & { busy(): number } {
  const open = new Set<Disposable>();
  let isStopped = false;

  const clients = Array.from({ length: count }, async (_, index) => {
    const routers = cluster.routers();
    const hosts = [...routers.slice(index % routers.length), ...routers];
    await until(async () => {
      using connection = await connectToWritable(hosts, 30_000);
      if (!connection || isStopped) return isStopped || null;

      open.add(connection);
      const sql = "set client_connection_check_interval = '1s'; do $$ begin loop end loop; end $$";
      await connection.query(sql, TIMEOUT_MS).catch((error) => {
        if (!(error instanceof WireError)) throw error;
      }).finally(() => open.delete(connection));
      return isStopped || null;
    }, { what: "the load ends", timeoutMs: TIMEOUT_MS });
  });

  return {
    busy: () => open.size,
    [Symbol.asyncDispose]: async () => {
      isStopped = true;
      for (const connection of open) connection[Symbol.dispose]();
      await Promise.all(clients);
    },
  };
}
