/**
 * The release gate runs all checks of the repository as named jobs. A job runs either test files or a program.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { listFiles } from "../runner/jobs.ts";
import { discoverJobs, matches, suiteOf } from "./jobs.ts";

Deno.test("discoverJobs() puts every test file of the repository into a job", async () => {
  const testFiles = await listFiles("", "_test.ts");

  const jobs = await discoverJobs();

  const filesOfJobs = jobs.flatMap(({ work }) => work.kind === "tests" ? work.tests.files : []);
  assertEquals(testFiles.filter((file) => !filesOfJobs.includes(file)), []);
});

Deno.test("discoverJobs() gives each job its own name", async () => {
  const jobs = await discoverJobs();

  const names = jobs.map(({ name }) => name);
  assertEquals(names, [...new Set(names)]);
});

Deno.test("the nightly workflow selects every job", async () => {
  const workflow = await Deno.readTextFile(join(REPOSITORY_ROOT, ".github/workflows/nightly.yml"));
  // Its matrix has lines such as "- soak fuzz health".
  const commands = (workflow.match(/(?<=^ +- )(?:gate|soak) .*/gm) ?? []).map((line) => line.split(" "));

  const jobs = await discoverJobs();

  const omitted = jobs.filter((job) =>
    !commands.some(([suite, ...folders]) => suite === suiteOf(job) && folders.some((name) => matches(job, name)))
  );
  assertEquals(omitted.map(({ name }) => name), []);
});
