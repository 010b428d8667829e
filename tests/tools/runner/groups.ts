import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** The test files, by what they need. */
export interface TestGroups {
  /** Tests that start whole nodes, which are sensitive to timing. */
  readonly clusters: readonly string[];
  /** Tests that start PostgreSQL without a node. */
  readonly servers: readonly string[];
  /** All others. */
  readonly units: readonly string[];
  /** The tests from any group that need PostgreSQL. */
  readonly postgres: readonly string[];
}

/** A test's imported kits show which processes it starts. */
const SERVER_KIT = /from "[^"]*\/instance_kit\.ts"/;
const NODE_KIT =
  /from "(?:[^"]*\/kits\/(?:nodes|postgres)\/\w+|\.\/cluster)\.ts"/;
const POSTGRES_KIT = /from "[^"]*\/(?:instance_kit|kits\/postgres\/\w+)\.ts"/;

/**
 * Cluster tests that must not run beside another cluster: they fill the processors themselves, restart an agent within its
 * grace period, or change the extension's
 * files in PostgreSQL's share directory.
 */
export const RUNS_ALONE =
  /\/(?:demo|node_upgrade|pg_embedded|pg_execute\w*|pg_failover|pg_floods|pg_logical|pg_page|pg_router|pg_sessions|pg_sql|stand)_test\.ts$/;

/**
 * Finds the test files and groups them.
 *
 * @returns Their paths from the root of the repository.
 */
export async function findTests(): Promise<TestGroups> {
  const sorts = {
    clusters: [] as string[],
    servers: [] as string[],
    units: [] as string[],
    postgres: [] as string[],
  };
  for (const path of (await listTests("")).toSorted()) {
    const text = await Deno.readTextFile(join(REPOSITORY_ROOT, path));
    if (SERVER_KIT.test(text)) sorts.servers.push(path);
    else if (/^tests\//.test(path) && NODE_KIT.test(text)) {
      sorts.clusters.push(path);
    } else sorts.units.push(path);
    if (POSTGRES_KIT.test(text)) sorts.postgres.push(path);
  }
  return sorts;
}

async function listTests(folder: string): Promise<string[]> {
  const found: string[] = [];
  for await (
    const { name, isDirectory } of Deno.readDir(join(REPOSITORY_ROOT, folder))
  ) {
    const path = join(folder, name);
    if (name.endsWith("_test.ts")) found.push(path);
    else if (isDirectory && !name.startsWith(".") && name !== "node_modules") {
      found.push(...await listTests(path));
    }
  }
  return found;
}
