/**
 * The release gate runs all checks of the repository as jobs. It repeats a job only if one of two hashes has changed:
 * that of the shipped code (`product`), or that of the job's own files (`files`). These tests edit a copy of the real
 * working tree in memory, and check which jobs that repeats.
 *
 * @module
 */
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { hasProgram, needing } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { seedOf } from "./gate.ts";
import { discoverJobs, type GateJob } from "./jobs.ts";
import { readWorkingTree, Sources } from "./sources.ts";

const JOBS = await discoverJobs();
/** The text of each file, by its path. Only Git can list them. */
const TREE = hasProgram("git") ? await readWorkingTree(REPOSITORY_ROOT) : new Map<string, string>();
const UNEDITED = new Sources(TREE);
const UNEDITED_HASHES = new Map(JOBS.map((job) => [job, hashesOf(job, UNEDITED)]));

function hashesOf(job: GateJob, sources: Sources): string {
  const { product, files } = sources.inputsOf(job);
  return product + files;
}

function jobsRepeatedBy(edited: Sources): string[] {
  return JOBS.filter((job) => hashesOf(job, edited) !== UNEDITED_HASHES.get(job)).map(({ name }) => name);
}

/** Adds a space to one file: after the text `after`, or else at its end. */
function edit(path: string, { after }: { after?: string } = {}): Sources {
  const original = present(TREE.get(path), path);
  const edited = original.replace(after ?? /$/, "$& ");
  assertNotEquals(edited, original);
  return new Sources(new Map([...TREE, [path, edited]]));
}

// A job depends on each file whose whole path occurs in its tests. This test's own job must not, so it joins the paths.
function inFolder(folder: "tests" | "docs", path: string): string {
  return `${folder}/${path}`;
}

Deno.test(needing("an edit of shipped code repeats every job", "git"), () => {
  const edited = edit("raft/mod.ts");

  assertEquals(jobsRepeatedBy(edited).length, JOBS.length);
});

Deno.test(needing("an edit of shipped code gives randomized jobs new seeds", "git"), () => {
  const edited = edit("raft/mod.ts");

  assert(JOBS.some((job) => seedOf(job, edited.product) !== seedOf(job, UNEDITED.product)));
});

Deno.test(needing("an edit of a cluster test repeats only the job of that file", "git"), () => {
  const edited = edit(inFolder("tests", "cluster/failover/failover_test.ts"));

  assertEquals(jobsRepeatedBy(edited), ["cluster/failover/failover"]);
});

Deno.test(needing("an edit of a unit test repeats only one of the jobs that share the unit tests", "git"), () => {
  const edited = edit("base/bytes_test.ts");

  assertEquals(jobsRepeatedBy(edited).length, 1);
});

Deno.test(needing("an edit of a script repeats the job whose test names it", "git"), () => {
  // Only idle_test.ts, in the same folder, names this script.
  const edited = edit(inFolder("tests", "cluster/setup/timer_spy.ts"));

  assertEquals(jobsRepeatedBy(edited), ["cluster/setup/idle"]);
});

Deno.test(needing("an edit of a snapshot repeats only one job, that of its test", "git"), () => {
  const edited = edit(inFolder("tests", "wording/snapshots/cli/patronictl.snap"));

  assertEquals(jobsRepeatedBy(edited).length, 1);
});

// An incident is an outage that a job replays. Many incidents share each of these two files.
Deno.test(needing("an edit of an incident's replay repeats only that incident", "git"), () => {
  const edited = edit(inFolder("tests", "incidents/replays/network.ts"), { after: '"network/packet-loss": {' });

  assertEquals(jobsRepeatedBy(edited), ["incidents/network/packet-loss"]);
});

Deno.test(needing("an edit of an incident's expected outcome repeats only that incident", "git"), () => {
  const edited = edit(inFolder("tests", "incidents/catalog/hosts.ts"), { after: 'id: "hosts/frozen-manager",' });

  assertEquals(jobsRepeatedBy(edited), ["incidents/hosts/frozen-manager"]);
});

Deno.test(needing("an edit of a test kit repeats only the jobs that import it", "git"), () => {
  const edited = edit(inFolder("tests", "kits/postgres/session_kit.ts"));

  const repeated = jobsRepeatedBy(edited);

  assert(repeated.includes("cluster/router/full"), "this job imports the kit");
  assert(!repeated.includes("sim/search"), "this job does not import the kit");
});

/** The job install/compose runs this page's code blocks, one of which is named "up". */
const DOCKER_PAGE = inFolder("docs", "start/docker.md");

Deno.test(needing("an edit of a page's code block repeats the job that runs it", "git"), () => {
  const edited = edit(DOCKER_PAGE, { after: "```sh up\n" });

  assert(jobsRepeatedBy(edited).includes("install/compose"));
});

Deno.test(needing("an edit of a page's prose does not repeat the job that runs its code blocks", "git"), () => {
  const edited = edit(DOCKER_PAGE);

  assert(!jobsRepeatedBy(edited).includes("install/compose"));
});

Deno.test(needing("a new version number repeats no job", "git"), () => {
  const { version } = JSON.parse(TREE.get("deno.json") ?? "{}");
  const filesWithVersion = /^deno\.json$|Chart\.yaml$|\.md$/;
  const released = new Map(TREE);
  for (const [path, text] of TREE) {
    if (filesWithVersion.test(path)) released.set(path, text.replaceAll(version, "9.9.9"));
  }

  assertEquals(jobsRepeatedBy(new Sources(released)), []);
});
