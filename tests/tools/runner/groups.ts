import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** What one `deno test` process runs. */
export interface Job {
  readonly name: string;
  /** Paths from the root of the repository. */
  readonly files: readonly string[];
  /** `cluster` starts whole nodes, `server` PostgreSQL without a node, `examples` runs the documentation's code. */
  readonly kind: "cluster" | "server" | "unit" | "examples";
  readonly needsPostgres: boolean;
}

const SERVER_KIT = /from "[^"]*\/instance_kit\.ts"/;
/** A cluster test that starts no PostgreSQL is in here. */
const NODES_FOLDER = "tests/cluster/nodes/";
/** Into how many processes the unit tests are split. Each loads most of the program. */
const UNIT_JOBS = 3;

/** Lists the files below a folder of the repository whose names have this ending. */
export async function listFiles(folder: string, ending: string): Promise<string[]> {
  const found: string[] = [];
  for await (const { name, isDirectory } of Deno.readDir(join(REPOSITORY_ROOT, folder))) {
    const path = join(folder, name);
    if (name.endsWith(ending)) found.push(path);
    else if (isDirectory && !/^(\.|node_modules$|dist$)/.test(name)) {
      found.push(...await listFiles(path, ending));
    }
  }
  return found.sort();
}

/** A job for one file that starts whole nodes. */
export function clusterJob(file: string): Job {
  return { name: file, files: [file], kind: "cluster", needsPostgres: !file.startsWith(NODES_FOLDER) };
}

/** Groups test files into jobs. Those that take longest come first, so that the lanes end together. */
export async function planJobs(files: readonly string[]): Promise<Job[]> {
  const clusters = files.filter((file) => /^tests\/(?:cluster|install|fuzz)\//.test(file)).map(clusterJob);
  const servers: string[] = [];
  const units: string[] = [];
  for (const file of files.filter((file) => !/^tests\/(?:cluster|install|fuzz)\//.test(file))) {
    const text = await Deno.readTextFile(join(REPOSITORY_ROOT, file));
    (SERVER_KIT.test(text) ? servers : units).push(file);
  }
  const unitJobs = Array.from({ length: UNIT_JOBS }, (_, part): Job => ({
    name: `unit tests, part ${part + 1}`,
    files: units.filter((_, at) => at % UNIT_JOBS === part),
    kind: "unit",
    needsPostgres: false,
  }));
  const jobs: Job[] = [
    { name: "tests of one PostgreSQL server", files: servers, kind: "server", needsPostgres: true },
    ...clusters.filter(({ needsPostgres }) => needsPostgres),
    ...unitJobs,
    ...clusters.filter(({ needsPostgres }) => !needsPostgres),
  ];
  return jobs.filter(({ files }) => files.length > 0);
}

/** The job that runs the examples of JSDoc comments and of the documentation. */
export async function examplesJob(): Promise<Job> {
  const sources = [...await listFiles("", ".ts"), ...await listFiles("docs", ".md")];
  const files = sources.filter((file) =>
    !file.endsWith("_test.ts") && /^( \* )?```ts$/m.test(Deno.readTextFileSync(join(REPOSITORY_ROOT, file)))
  );
  return { name: "examples in the documentation", files, kind: "examples", needsPostgres: false };
}
