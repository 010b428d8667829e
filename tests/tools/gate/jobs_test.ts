/**
 * The release gate runs all checks of the repository as named jobs. A job runs either test files or a program.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { listFiles } from "../runner/jobs.ts";
import { discoverJobs } from "./jobs.ts";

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
