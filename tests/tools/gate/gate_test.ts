/**
 * Tests the release gate, which runs all tests as jobs and records each result with three hashes: of the shipped code
 * ("product"), of the job's own files, and of the harness. A job is repeated only if its result no longer applies.
 *
 * @module
 */
import { assert, assertEquals, assertNotEquals, assertThrows } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { needing } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { listFiles } from "../runner/jobs.ts";
import type { TestCase } from "../runner/report.ts";
import { firstFailure, judge, type Outcome } from "./execute.ts";
import { seedOf } from "./gate.ts";
import { discoverJobs, type GateJob, priorityOf } from "./jobs.ts";
import { decidingRun, elapsedMs, type Inputs, parseRecord, type Run, withRun } from "./record.ts";
import { type Demand, nextJob } from "./schedule.ts";
import { readWorkingTree, Sources } from "./sources.ts";

const JOBS = await discoverJobs();

Deno.test("every test file belongs to a job, and job names are unique", async () => {
  const covered = JOBS.flatMap(({ work }) => work.kind === "tests" ? work.tests.files : []);
  assertEquals((await listFiles("", "_test.ts")).filter((file) => !covered.includes(file)), []);
  assertEquals(new Set(JOBS.map((job) => job.name)).size, JOBS.length);
});

const INPUTS: Inputs = { product: "p", files: "f", harness: "h" };

/** A recorded run of the job "j" with `INPUTS`. */
function run(result: Run["result"], fields: Partial<Run> = {}): Run {
  return { job: "j", result, seconds: 1, cpus: 1, load: 1, seed: null, started: "", ...INPUTS, ...fields };
}

Deno.test("decidingRun() keeps a failure until the product, the job's files or the harness change", () => {
  // Undefined means that the job must run again.
  const cases: [results: Run["result"][], change: Partial<Inputs>, expected: Run["result"] | undefined][] = [
    [["passed"], {}, "passed"],
    [["failed", "passed"], {}, "failed"],
    [["passed", "failed"], {}, "failed"],
    [["passed"], { product: "new" }, undefined],
    [["passed"], { files: "new" }, undefined],
    [["passed"], { harness: "new" }, "passed"],
    [["failed"], { product: "new" }, undefined],
    [["failed"], { files: "new" }, undefined],
    [["failed"], { harness: "new" }, undefined],
  ];

  for (const [results, change, expected] of cases) {
    const record = results.map((result) => run(result));
    assertEquals(
      decidingRun(record, "j", { ...INPUTS, ...change })?.result,
      expected,
      JSON.stringify([results, change]),
    );
  }
});

Deno.test("withRun() keeps each job's latest run, and the failures of the newest product", () => {
  const [other, failure, fixed] = [run("passed", { job: "k" }), run("failed"), run("passed", { files: "fixed" })];
  assertEquals(withRun([run("passed", { product: "old" }), other, failure], fixed), [other, failure, fixed]);

  const next = run("passed", { product: "next" });
  assertEquals(withRun([other, failure, fixed], next), [other, next]);
});

Deno.test("elapsedMs() counts concurrent jobs once, and omits the pauses between passes", () => {
  const between = (startSeconds: number, endSeconds: number): Run =>
    run("passed", { started: new Date(startSeconds * 1000).toISOString(), seconds: endSeconds - startSeconds });
  const cases: [name: string, runs: Run[], seconds: number][] = [
    ["no job", [], 0],
    ["overlapping jobs, in any order", [between(5, 20), between(0, 10)], 20],
    ["short jobs beside a long one", [between(0, 30), between(5, 10), between(20, 25)], 30],
    ["two passes", [between(0, 10), between(100, 110)], 20],
  ];

  for (const [name, runs, seconds] of cases) assertEquals(elapsedMs(runs), seconds * 1000, name);
});

Deno.test("parseRecord() ignores lines of the old format with one warning", () => {
  const old = JSON.stringify({ hash: "a", job: "j", result: "passed" });
  const warnings: string[] = [];

  const record = parseRecord([old, JSON.stringify(run("passed")), old].join("\n"), (text) => warnings.push(text));
  assertEquals([record, warnings.length], [[run("passed")], 1]);
});

Deno.test("parseRecord() rejects a damaged line", () => {
  assertThrows(() => parseRecord("{}", () => {}), Error, "Line 1");
});

Deno.test("judge() passes a job only if all of its tests ran, and a missing program hides no other failure", () => {
  const job = present(JOBS.find(({ work }) => work.kind === "tests"), "a job with tests");
  const passed: TestCase = { file: "", name: "test", outcome: "passed", seconds: 1, error: "", command: "" };
  const skipped: TestCase = { ...passed, outcome: "skipped" };
  const failed: TestCase = { ...passed, outcome: "failed" };
  const missing: TestCase = { ...failed, error: "NotFound: Failed to spawn 'java': entity not found" };
  const cases: [isSuccess: boolean, tests: TestCase[], result: Outcome["result"]][] = [
    [true, [passed], "passed"],
    [true, [], "failed"],
    [true, [passed, skipped], "skipped"],
    [false, [passed, missing], "skipped"],
    [false, [failed, missing], "failed"],
    [false, [skipped], "failed"],
  ];

  for (const [isSuccess, tests, result] of cases) assertEquals(judge(job, isSuccess, tests).result, result);
});

Deno.test("firstFailure() returns one line, without a stack or local paths", () => {
  const assertion = `Failed: a test\n    AssertionError: 1 is not 2 in ${REPOSITORY_ROOT}/a.ts\n      at b.ts:1`;
  const cases: [details: string[], log: string, expected: string][] = [
    [["Skipped: b", assertion, "Failed: c"], "", "Failed: a test AssertionError: 1 is not 2 in a.ts"],
    [[], "ready\n  12.5 Error: no /tmp/pgraft-0123abcd/x\n    at y\nlog", "12.5 Error: no TMPDIR/x"],
    [[], "seed 61586233: Violation: no leader\n    at y\n90 seeds", "seed 61586233: Violation: no leader"],
    [[], "seed 1\nseed 2 lost a commit\n", "seed 2 lost a commit"],
  ];

  for (const [details, log, expected] of cases) assertEquals(firstFailure(details, log), expected);
});

Deno.test("nextJob() starts a job only if the CPUs, the locks and the remaining time allow it", () => {
  const job = (cpus: number, lock: Demand["lock"] = null, seconds = 60): Demand => ({
    cpus,
    lock,
    seconds,
    priority: null,
  });
  const cases: [name: string, next: Demand, running: Demand[], busy: number, starts: boolean][] = [
    ["three light jobs", job(0.5), [job(0.5), job(0.5)], 0.5, true],
    ["two single-threaded jobs", job(1), [job(1)], 0.5, true],
    ["too much recorded CPU use", job(0.7), [job(0.6), job(0.6)], 0.5, false],
    ["a busy machine", job(0.1), [job(0.1)], 0.9, false],
    ["a heavy job on its own", job(2), [], 0, true],
    ["an installation beside another kind of job", job(0.5, "containers"), [job(0.5)], 0.3, true],
    ["two installations", job(0.1, "containers"), [job(0.1, "containers")], 0, false],
    ["an exclusive job beside another", job(0.1, "machine"), [job(0.1)], 0, false],
    ["a job beside an exclusive one", job(0.1), [job(0.1, "machine")], 0, false],
    ["a job that would miss the deadline", job(0.1, null, 601), [], 0, false],
  ];

  for (const [name, next, running, busy, starts] of cases) {
    assertEquals(nextJob([next], running, { cpus: 2, busy, seconds: 600 }) !== undefined, starts, name);
  }
});

Deno.test("nextJob() never runs nodes of normal priority beside nodes of raised priority, which would starve them", () => {
  const demandOf = (name: string): Demand => {
    const job = present(JOBS.find((candidate) => candidate.name === name), name);
    return { cpus: 0.1, lock: null, seconds: 1, priority: priorityOf(job) };
  };
  const cases: [next: string, running: string, starts: boolean][] = [
    ["install/compose", "cluster/faults/stalls", false],
    ["install/docs/guides", "cluster/faults/stalls", false],
    ["cluster/faults/stalls", "incidents/network/packet-loss", false],
    ["incidents/network/packet-loss", "install/s3", false],
    ["install/compose", "incidents/network/packet-loss", true],
    ["install/compose", "sim/search", true],
    ["install/s3", "cluster/faults/stalls", true],
  ];

  for (const [next, running, starts] of cases) {
    const started = nextJob([demandOf(next)], [demandOf(running)], { cpus: 2, busy: 0, seconds: 600 });
    assertEquals(started !== undefined, starts, `${next} beside ${running}`);
  }
});

Deno.test(needing("an edit repeats exactly the jobs that depend on it", "git"), async (t) => {
  const tree = await readWorkingTree(REPOSITORY_ROOT);
  const keyOf = (sources: Sources, job: GateJob): string => {
    const { product, files } = sources.inputsOf(job);
    return product + files;
  };
  const before = new Sources(tree);
  const keys = new Map(JOBS.map((job) => [job, keyOf(before, job)]));
  /** The sources after an edit of one file, which by default appends a space. */
  const edit = (path: string, text: string | RegExp = /$/, replacement = "$& "): Sources => {
    const edited = present(tree.get(path), path).replace(text, replacement);
    assertNotEquals(edited, tree.get(path));
    return new Sources(new Map([...tree, [path, edited]]));
  };
  const repeatedBy = (after: Sources): string[] =>
    JOBS.filter((job) => keyOf(after, job) !== keys.get(job)).map(({ name }) => name);
  // These paths are assembled, so that this test does not depend on the files that it edits.
  const inTests = (path: string): string => ["tests", path].join("/");

  await t.step("an edit of shipped code repeats every job, with new seeds", () => {
    const after = edit("raft/mod.ts");
    assertEquals(repeatedBy(after).length, JOBS.length);
    assert(JOBS.some((job) => seedOf(job, after.product) !== seedOf(job, before.product)));
  });
  await t.step("an edit of a test repeats only its job", () => {
    assertEquals(repeatedBy(edit(inTests("cluster/failover/failover_test.ts"))), ["cluster/failover/failover"]);
    assertEquals(repeatedBy(edit("base/bytes_test.ts")).length, 1);
  });
  await t.step("an edit of a script or a snapshot repeats the job that reads it", () => {
    assertEquals(repeatedBy(edit(inTests("cluster/setup/timer_spy.ts"))), ["cluster/setup/idle"]);
    assertEquals(repeatedBy(edit(inTests("wording/snapshots/cli/patronictl.snap"))).length, 1);
  });
  await t.step("an edit of an incident's replay or expected outcome repeats that incident", () => {
    const replay = edit(inTests("incidents/replays/network.ts"), '"network/packet-loss": {');
    assertEquals(repeatedBy(replay), ["incidents/network/packet-loss"]);
    const outcome = edit(inTests("incidents/catalog/hosts.ts"), 'id: "hosts/frozen-manager",');
    assertEquals(repeatedBy(outcome), ["incidents/hosts/frozen-manager"]);
  });
  await t.step("an edit of a kit repeats the jobs that import it", () => {
    const repeated = repeatedBy(edit(inTests("kits/postgres/session_kit.ts")));
    assertEquals(["cluster/router/full", "sim/search"].map((name) => repeated.includes(name)), [true, false]);
  });
  await t.step("an edit of a page repeats the jobs that run its blocks, unless only its prose changes", () => {
    const page = ["docs", "start", "docker.md"].join("/");
    assert(repeatedBy(edit(page, "```sh up\n")).includes("install/compose"));
    assert(!repeatedBy(edit(page)).includes("install/compose"));
  });
  await t.step("a new version number repeats no job", () => {
    const { version } = JSON.parse(tree.get("deno.json") ?? "{}");
    const released = new Map(tree);
    for (const [path, text] of tree) {
      if (/^deno\.json$|Chart\.yaml$|\.md$/.test(path)) released.set(path, text.replaceAll(version, "9.9.9"));
    }
    assertEquals(repeatedBy(new Sources(released)), []);
  });
});
