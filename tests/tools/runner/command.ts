/**
 * The `deno test` command line of a job. The test runner and the gate share it.
 *
 * @module
 */
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { readTextFileIfExists } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import type { TestJob } from "./jobs.ts";
import { readReport, type TestCase } from "./report.ts";

export interface TestCommand {
  readonly argv: readonly string[];
  /** Reads the results after the command has exited. There are none if a file failed to load. */
  readCases(): Promise<TestCase[]>;
}

/** Builds a job's command, whose temporary files are in `directory`. `args` are passed to `deno test`. */
export async function testCommand(job: TestJob, directory: string, args: readonly string[]): Promise<TestCommand> {
  const stem = join(directory, crypto.randomUUID());
  const argv = job.kind === "postgres" ? asNodeUser() : [];
  argv.push(Deno.execPath(), "test", "-A", "--no-check", "--config=deno.json", `--junit-path=${stem}.xml`, ...args);
  if (job.kind === "examples") argv.push("--doc", ...job.files);
  else if (job.kind === "cluster") argv.push(...job.files);
  else argv.push(await joinTests(`${stem}.ts`, job.files));

  const onlyFile = job.files.length === 1 ? job.files[0] : undefined;
  return { argv, readCases: async () => readReport(await readTextFileIfExists(`${stem}.xml`) ?? "", onlyFile) };
}

/** PostgreSQL refuses to run as root. In a user namespace, root's process appears as an ordinary user. */
function asNodeUser(): string[] {
  const user = nodeAccount();
  return user === null ? [] : ["unshare", "--user", `--map-user=${user.uid}`, `--map-group=${user.gid}`];
}

/** Writes a module that imports the test files. Loading their shared imports only once saves minutes. */
async function joinTests(path: string, files: readonly string[]): Promise<string> {
  const lines = files.map((file) => `import ${JSON.stringify(pathToFileURL(join(REPOSITORY_ROOT, file)).href)};\n`);
  await Deno.writeTextFile(path, lines.join(""));
  return path;
}
