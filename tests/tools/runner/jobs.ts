/**
 * Discovers test files, and groups them into processes.
 *
 * @module
 */
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { requirementOf } from "./levels.ts";

/** What one `deno test` process runs. */
export interface TestJob {
  readonly name: string;
  /** `cluster` starts nodes, `postgres` a server without a node, and `examples` runs the documentation's code. */
  readonly kind: "cluster" | "postgres" | "unit" | "examples";
  /** Paths relative to the repository. */
  readonly files: readonly string[];
}

/** Each process loads most of the program, so small test files share a few processes. */
const SHARDS = { unit: 6, postgres: 2 };

/** Lists the files below a folder of the repository whose names have this suffix. */
export async function listFiles(folder: string, suffix: string): Promise<string[]> {
  const files: string[] = [];
  for await (const { name, isDirectory } of Deno.readDir(join(REPOSITORY_ROOT, folder))) {
    const path = join(folder, name);
    if (name.endsWith(suffix)) files.push(path);
    else if (isDirectory && !/^(\.|node_modules$|dist$)/.test(name)) files.push(...await listFiles(path, suffix));
  }
  return files.sort();
}

function shard(kind: keyof typeof SHARDS, files: readonly string[]): TestJob[] {
  const shards = Map.groupBy(files, (_, index) => index % SHARDS[kind]);
  return Array.from(shards, ([index, files]) => ({ name: `${kind}/${index + 1}`, kind, files }));
}

/** Groups test files into jobs. A file that starts nodes is a job of its own, named as in `cluster/backup/faults`. */
export function planJobs(files: readonly string[]): TestJob[] {
  const { nothing = [], postgres = [], cluster = [] } = Object.groupBy(files, requirementOf);
  const clusterJobs = cluster.map((file): TestJob => ({
    name: file.replace(/^tests\/|_test\.ts$/g, ""),
    kind: "cluster",
    files: [file],
  }));
  return [...shard("postgres", postgres), ...shard("unit", nothing), ...clusterJobs];
}

/** The job that runs the examples in JSDoc comments and in the documentation. */
export async function examplesJob(): Promise<TestJob> {
  const sources = [...await listFiles("", ".ts"), ...await listFiles("docs", ".md")];
  const files = sources.filter((file) =>
    !file.endsWith("_test.ts") && /^( \* )?```ts$/m.test(Deno.readTextFileSync(join(REPOSITORY_ROOT, file)))
  );
  return { name: "examples", kind: "examples", files };
}
