/**
 * Rebuilds the planner statistics that pg_upgrade does not migrate. This runs while the new primary serves clients.
 *
 * @module
 */
import type { Connections, DataDir } from "../instance/mod.ts";
import { CATALOG_TIMEOUT } from "./catalog.ts";
import { runUpgradeProgram, STEP_TIMEOUT_MS } from "./programs.ts";

/** The first version whose pg_upgrade migrates most statistics, and that has ANALYZE ONLY. */
const KEEPS_STATISTICS_MAJOR = 18;

/**
 * Analyzes the tables of all databases with vacuumdb.
 *
 * Analyzing in stages provides coarse statistics quickly. A retry must not do that, because it would overwrite good
 * statistics. Nor is it done from PostgreSQL 18 on, where a retry would take coarse statistics for complete ones.
 */
export async function analyzeAllDatabases(
  data: DataDir,
  { isFirstTry, signal }: { readonly isFirstTry: boolean; readonly signal: AbortSignal },
): Promise<void> {
  const { binaries, listen, superuser } = data.options;
  const args = [`--host=${data.socketDir}`, `--port=${listen.port}`, `--username=${superuser}`, "--all"];
  if (binaries.major >= KEEPS_STATISTICS_MAJOR) args.push("--analyze-only", "--missing-stats-only");
  else args.push(isFirstTry ? "--analyze-in-stages" : "--analyze-only");

  await runUpgradeProgram(data, { binaries, name: "vacuumdb", args, signal });
}

/** Analyzes a database's partitioned tables, which vacuumdb and autovacuum skip. */
export async function analyzePartitionedTables(
  connections: Connections,
  database: string,
  major: number,
  signal: AbortSignal,
): Promise<void> {
  // Without ONLY, ANALYZE recurses into the partitions, so the root tables are enough.
  const hasAnalyzeOnly = major >= KEEPS_STATISTICS_MAJOR;
  const only = hasAnalyzeOnly ? "only" : "";
  const filter = hasAnalyzeOnly ? "true" : "not relispartition";
  // Committing after each table releases its locks, and keeps its statistics if the run is interrupted.
  const block = `do $$
    declare name pg_catalog.regclass;
    begin
      for name in
        select oid from pg_catalog.pg_class where relkind = 'p' and relpersistence <> 't' and ${filter}
      loop
        execute pg_catalog.format('analyze ${only} %s', name);
        commit;
      end loop;
    end $$`;

  const connection = await connections.open({ ...CATALOG_TIMEOUT, database });
  // The statement takes no abort signal, so an abort closes its connection instead.
  const disconnect = (): Promise<void> => connection.end();
  signal.addEventListener("abort", disconnect);
  try {
    // The listener does not fire for an abort that came before it was added.
    signal.throwIfAborted();
    await connection.run(block, [], STEP_TIMEOUT_MS);
  } finally {
    signal.removeEventListener("abort", disconnect);
    await disconnect();
  }
}
