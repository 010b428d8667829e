/**
 * The release gate runs all checks of the repository as jobs, several at a time. `nextJob(queue, running, machine)`
 * returns the queued job that may start now, or undefined if all must wait.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { discoverJobs, priorityOf } from "./jobs.ts";
import { type Capacity, currentSlowdown, type Demand, nextJob } from "./schedule.ts";

/** `busy` is the share of CPU time in use, and `seconds` the time that remains. Jobs may use 90% of the CPUs: 1.8. */
const MACHINE: Capacity = { cpus: 2, busy: 0, slowdown: 1, seconds: 600 };
/** A job that fits beside any other. `cpus` is its mean use of CPUs. */
const SMALL_JOB: Demand = { cpus: 0.1, seconds: 60, lock: null, priority: null };

Deno.test("nextJob() starts a job if all jobs together use at most 1.8 of two CPUs", () => {
  const job = { ...SMALL_JOB, cpus: 0.5 };
  const running = [{ ...SMALL_JOB, cpus: 0.5 }, { ...SMALL_JOB, cpus: 0.5 }];

  assertEquals(nextJob([job], running, { ...MACHINE, busy: 0.5 }), job);
});

Deno.test("nextJob() holds a job back if all jobs together would use more than 1.8 of two CPUs", () => {
  const job = { ...SMALL_JOB, cpus: 0.7 };
  const running = [{ ...SMALL_JOB, cpus: 0.6 }, { ...SMALL_JOB, cpus: 0.6 }];

  assertEquals(nextJob([job], running, { ...MACHINE, busy: 0.5 }), undefined);
});

Deno.test("nextJob() counts a single-threaded job as 0.9 CPUs, so that two share two CPUs", () => {
  const job = { ...SMALL_JOB, cpus: 1 };
  const running = [{ ...SMALL_JOB, cpus: 1 }];

  assertEquals(nextJob([job], running, { ...MACHINE, busy: 0.5 }), job);
});

Deno.test("nextJob() starts a job that needs more than 1.8 CPUs if nothing else runs", () => {
  const job = { ...SMALL_JOB, cpus: 2 };

  assertEquals(nextJob([job], [], MACHINE), job);
});

Deno.test("nextJob() holds even a small job back while the machine is more than 75% busy", () => {
  assertEquals(nextJob([SMALL_JOB], [SMALL_JOB], { ...MACHINE, busy: 0.9 }), undefined);
});

Deno.test("nextJob() holds nodes back that would fit only if the CPUs had their recorded speed", () => {
  const job: Demand = { ...SMALL_JOB, cpus: 0.5, priority: "normal" };
  const running: Demand[] = [{ ...SMALL_JOB, cpus: 0.3, priority: "normal" }];

  assertEquals(nextJob([job], running, { ...MACHINE, slowdown: 2 }), job);
  assertEquals(nextJob([job], running, { ...MACHINE, slowdown: 3 }), undefined);
});

Deno.test("nextJob() starts two single-threaded jobs without nodes, however slow the CPUs are", () => {
  const job = { ...SMALL_JOB, cpus: 1 };
  const running = [{ ...SMALL_JOB, cpus: 1 }];

  assertEquals(nextJob([job], running, { ...MACHINE, slowdown: 3 }), job);
});

Deno.test("currentSlowdown() is the median ratio of the last five jobs", () => {
  const older = [1, 1, 1, 1];

  assertEquals(currentSlowdown([...older, 1.6, 3.7, 5.2, 5.5, 1.5]), 3.7);
});

Deno.test("currentSlowdown() is 1 before any job has finished, and if jobs need less CPU time than recorded", () => {
  assertEquals(currentSlowdown([]), 1);
  assertEquals(currentSlowdown([0.5, 0.4, 0.6]), 1);
});

Deno.test("nextJob() holds a job back that would take longer than the remaining time", () => {
  const job = { ...SMALL_JOB, seconds: MACHINE.seconds + 1 };

  assertEquals(nextJob([job], [], MACHINE), undefined);
});

Deno.test("nextJob() starts a job that uses containers beside one that does not", () => {
  const job: Demand = { ...SMALL_JOB, cpus: 0.5, lock: "containers" };
  const running = [{ ...SMALL_JOB, cpus: 0.5 }];

  assertEquals(nextJob([job], running, { ...MACHINE, busy: 0.3 }), job);
});

Deno.test("nextJob() holds a job that uses containers back while another does", () => {
  const job: Demand = { ...SMALL_JOB, lock: "containers" };
  const running: Demand[] = [{ ...SMALL_JOB, lock: "containers" }];

  assertEquals(nextJob([job], running, MACHINE), undefined);
});

Deno.test("nextJob() holds a job that needs the whole machine back while another runs", () => {
  const job: Demand = { ...SMALL_JOB, lock: "machine" };

  assertEquals(nextJob([job], [SMALL_JOB], MACHINE), undefined);
});

Deno.test("nextJob() starts nothing beside a job that needs the whole machine", () => {
  const running: Demand[] = [{ ...SMALL_JOB, lock: "machine" }];

  assertEquals(nextJob([SMALL_JOB], running, MACHINE), undefined);
});

// The remaining tests use the CPU priorities of real jobs. A pgraft node raises its priority, except in a container or
// on the testbed of the incidents. Nodes of raised priority would starve those of normal priority.
const JOBS = await discoverJobs();

/** A small job whose nodes have the priority of those of a real job. */
function withPriorityOf(name: string): Demand {
  const job = present(JOBS.find((job) => job.name === name), name);
  return { ...SMALL_JOB, priority: priorityOf(job) };
}

const NORMAL = {
  compose: withPriorityOf("install/compose"),
  guides: withPriorityOf("install/docs/guides"),
  incident: withPriorityOf("incidents/network/packet-loss"),
};
const RAISED = {
  cluster: withPriorityOf("cluster/faults/stalls"),
  s3: withPriorityOf("install/s3"),
};
const WITHOUT_NODES = withPriorityOf("sim/search");

Deno.test("nextJob() holds nodes of normal priority back while nodes of raised priority run", () => {
  assertEquals(nextJob([NORMAL.compose], [RAISED.cluster], MACHINE), undefined);
  assertEquals(nextJob([NORMAL.guides], [RAISED.cluster], MACHINE), undefined);
  assertEquals(nextJob([NORMAL.incident], [RAISED.s3], MACHINE), undefined);
});

Deno.test("nextJob() holds nodes of raised priority back while nodes of normal priority run", () => {
  assertEquals(nextJob([RAISED.cluster], [NORMAL.incident], MACHINE), undefined);
});

Deno.test("nextJob() starts nodes beside others of the same priority", () => {
  assertEquals(nextJob([NORMAL.compose], [NORMAL.incident], MACHINE), NORMAL.compose);
  assertEquals(nextJob([RAISED.s3], [RAISED.cluster], MACHINE), RAISED.s3);
});

Deno.test("nextJob() starts nodes of normal priority beside a job without nodes", () => {
  assertEquals(nextJob([NORMAL.compose], [WITHOUT_NODES], MACHINE), NORMAL.compose);
});
