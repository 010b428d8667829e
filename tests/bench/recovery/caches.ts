import { join } from "node:path";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, completeMemberTask } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";

/** The table that the workload reads, and its index. */
const RELATIONS = "unnest('{pgbench_accounts,pgbench_accounts_pkey}'::regclass[]) relation";
/** The share of them that a cold cache may hold. */
const MAX_COLD_SHARE = 0.01;

async function relationFiles({ dataDir, query }: PgNode): Promise<string[]> {
  // A relation has one file for each gigabyte.
  const { rows } = await query(
    `select concat_ws('.', pg_relation_filepath(relation), nullif(segment, 0))
     from ${RELATIONS}, generate_series(0, (pg_relation_size(relation) - 1) >> 30) segment`,
  );
  return rows.map(([path]) => join(dataDir, path ?? ""));
}

/** Loads the workload's data into shared buffers. */
export async function warmCaches({ query }: PgNode): Promise<void> {
  await query(`select pg_prewarm(relation) from ${RELATIONS}`, CHANGE_TIMEOUT_MS);
}

async function readBufferedShare({ query }: PgNode): Promise<number> {
  const { rows } = await query(
    `select count(*) * current_setting('block_size')::int / (select sum(pg_relation_size(relation)) from ${RELATIONS})
     from pg_buffercache where relfilenode = any (array(select pg_relation_filenode(relation) from ${RELATIONS}))`,
  );
  return Number(rows[0]?.[0]);
}

async function readPageCacheShare(node: PgNode): Promise<number> {
  const output = await runTool(["fincore", "-bnr", "--output=RES,SIZE", ...await relationFiles(node)]);
  const total = (column: number): number =>
    output.split("\n").reduce((sum, line) => sum + Number(line.split(" ")[column]), 0);
  return total(0) / total(1);
}

/** Evicts the workload's data from a standby's shared buffers and from the kernel's page cache. */
export async function coolCaches(cluster: PgCluster, standby: PgNode): Promise<void> {
  if (await readBufferedShare(standby) > 0) await completeMemberTask(cluster, standby, "restart");
  for (const file of await relationFiles(standby)) {
    // The kernel does not drop dirty pages.
    await runTool(["sync", file]);
    await runTool(["dd", `if=${file}`, "iflag=nocache", "count=0"]);
  }
}

/** Returns the largest share of the workload's data that a cache of these nodes holds. Throws unless all are cold. */
export async function requireColdCaches(nodes: readonly PgNode[]): Promise<number> {
  const shares = await Promise.all(nodes.flatMap((node) => [readBufferedShare(node), readPageCacheShare(node)]));
  const share = Math.max(...shares);
  if (share <= MAX_COLD_SHARE) return share;
  throw new Error(`A standby still caches ${Math.round(share * 100)}% of the data: check that TMPDIR is on a disk`);
}
