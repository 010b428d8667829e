// Tests the derivation of PostgreSQL parameters from a machine's resources and the parameters that are configured
// already. Unless a test says otherwise, the machine has 16 GB of memory, 8 GB of /dev/shm, 8 cores, a 500 GB SSD, and
// pg_stat_statements (`hasStatements`).
import { assertEquals } from "@std/assert";
import {
  findResourceConflict,
  type MachineResources,
  smallestOf,
  type TunedParameter,
  tuneFor,
  tuneUnsetParameters,
  wasTuned,
} from "./tuning.ts";

const MB = 1024 ** 2;
const GB = 1024 ** 3;

function machine(change: Partial<MachineResources> = {}): MachineResources {
  const sizes = { memoryBytes: 16 * GB, diskBytes: 500 * GB, shmBytes: 8 * GB };
  return { ...sizes, cores: 8, isRotating: false, hasStatements: true, ...change };
}

function byName(parameters: readonly TunedParameter[]): Record<string, string> {
  return Object.fromEntries(parameters.map(({ name, value }) => [name, value]));
}

Deno.test("tuneFor() sizes the parameters of a typical machine", () => {
  const values = byName(tuneFor(machine({ memoryBytes: 16 * GB }), {}));

  assertEquals(values["shared_buffers"], "4GB"); // A quarter of the memory.
  assertEquals(values["work_mem"], "20MB"); // An eighth, shared by 100 connections.
  assertEquals(values["maintenance_work_mem"], "1GB"); // A sixteenth.
  assertEquals(values["max_wal_size"], "8GB"); // The maximum.
});

Deno.test("tuneFor() rounds sizes down, so that similar machines get equal values", () => {
  const values = byName(tuneFor(machine({ memoryBytes: 15.6 * GB }), {}));

  assertEquals(values["shared_buffers"], "3968MB"); // A quarter is 3994 MB, and the step at that size is 128 MB.
  assertEquals(values["effective_cache_size"], "11776MB"); // Three quarters are 11,981 MB, in steps of 512 MB.
});

Deno.test("tuneFor() scales down for a machine with little memory", () => {
  const values = byName(tuneFor(machine({ memoryBytes: 256 * MB }), {}));

  assertEquals(values["shared_buffers"], "64MB"); // A quarter of the memory.
  assertEquals(values["work_mem"], "4MB"); // The minimum.
  assertEquals(values["max_wal_size"], "512MB"); // Twice the memory.
});

Deno.test("tuneFor() keeps the working memory within a small /dev/shm", () => {
  const values = byName(tuneFor(machine({ shmBytes: 64 * MB }), {}));

  assertEquals(values["work_mem"], "4MB"); // A sixteenth of /dev/shm.
  assertEquals(values["maintenance_work_mem"], "32MB"); // Half of it.
});

Deno.test("tuneFor() proposes the minimum max_wal_size for a small disk", () => {
  const values = byName(tuneFor(machine({ diskBytes: GB }), {}));

  assertEquals(values["max_wal_size"], "256MB"); // A tenth of the disk would be less.
});

Deno.test("tuneFor() disables parallel queries on a single core", () => {
  const values = byName(tuneFor(machine({ cores: 1 }), {}));

  assertEquals(values["max_parallel_workers_per_gather"], "0");
});

Deno.test("tuneFor() allows at least 8 worker processes", () => {
  const values = byName(tuneFor(machine({ cores: 1 }), {}));

  assertEquals(values["max_worker_processes"], "8");
});

Deno.test("tuneFor() caps the workers on many cores", () => {
  const values = byName(tuneFor(machine({ cores: 64 }), {}));

  assertEquals(values["max_parallel_workers_per_gather"], "4"); // Instead of half of the cores.
  assertEquals(values["autovacuum_max_workers"], "6"); // Instead of a quarter.
});

Deno.test("tuneFor() makes random reads expensive on a rotating disk", () => {
  const values = byName(tuneFor(machine({ isRotating: true }), {}));

  assertEquals(values["random_page_cost"], "4"); // An SSD gets 1.1.
});

Deno.test("tuneFor() divides work_mem among the configured max_connections", () => {
  const values = byName(tuneFor(machine({ memoryBytes: 16 * GB }), { max_connections: "400" }));

  assertEquals(values["work_mem"], "5MB"); // An eighth of the memory, divided by 400.
});

Deno.test("tuneFor() appends pg_stat_statements to the preloaded libraries", () => {
  const values = byName(tuneFor(machine(), { shared_preload_libraries: "a, b" }));

  assertEquals(values["shared_preload_libraries"], "a,b,pg_stat_statements");
});

Deno.test("tuneFor() keeps preloaded libraries that include pg_stat_statements", () => {
  const values = byName(tuneFor(machine(), { shared_preload_libraries: "pg_stat_statements, b" }));

  assertEquals(values["shared_preload_libraries"], "pg_stat_statements, b");
});

Deno.test("tuneFor() preloads pg_stat_statements only if it is known to be installed", () => {
  assertEquals(byName(tuneFor(machine({ hasStatements: false }), {}))["shared_preload_libraries"], undefined);
  assertEquals(byName(tuneFor(machine({ hasStatements: null }), {}))["shared_preload_libraries"], undefined);
});

Deno.test("tuneUnsetParameters() skips a configured parameter in any letter case", () => {
  const names = tuneUnsetParameters(machine(), new Map([["Work_Mem", "1MB"]])).map(({ name }) => name);

  assertEquals(names.includes("work_mem"), false);
  assertEquals(names.includes("shared_buffers"), true);
});

Deno.test("smallestOf() takes the minimum of each resource", () => {
  const machines = [machine({ memoryBytes: GB, isRotating: true }), machine({ cores: 2, hasStatements: false })];

  const smallest = smallestOf(machines);

  assertEquals(smallest, machine({ memoryBytes: GB, cores: 2, isRotating: true, hasStatements: false }));
});

Deno.test("findResourceConflict() accepts the parameters that were tuned for the same machine", () => {
  for (const memoryBytes of [200 * MB, 256 * MB, GB, 3.7 * GB, 2048 * GB]) {
    assertEquals(findResourceConflict(machine({ memoryBytes }), byName(tuneFor(machine({ memoryBytes }), {}))), null);
  }
});

/** These have shared_buffers = 4GB, and preload pg_stat_statements. */
const TUNED_FOR_16_GB = byName(tuneFor(machine({ memoryBytes: 16 * GB }), {}));

Deno.test("findResourceConflict() accepts a slightly smaller machine", () => {
  assertEquals(findResourceConflict(machine({ memoryBytes: 15 * GB }), TUNED_FOR_16_GB), null);
});

// A conflict's `setting` is the proposed fix: for shared_buffers, a quarter of the memory.
Deno.test("findResourceConflict() warns if shared_buffers takes half of the memory", () => {
  const conflict = findResourceConflict(machine({ memoryBytes: 8 * GB }), TUNED_FOR_16_GB);

  assertEquals(conflict?.isFatal, false);
  assertEquals(conflict?.setting, "shared_buffers=2GB");
});

Deno.test("findResourceConflict() is fatal if shared_buffers takes all of the memory", () => {
  const conflict = findResourceConflict(machine({ memoryBytes: 4 * GB }), TUNED_FOR_16_GB);

  assertEquals(conflict?.isFatal, true);
  assertEquals(conflict?.setting, "shared_buffers=1GB");
});

Deno.test("findResourceConflict() reads shared_buffers without a unit as blocks of 8 kB", () => {
  const conflict = findResourceConflict(machine({ memoryBytes: GB }), { shared_buffers: String(GB / 8192) });

  assertEquals(conflict?.isFatal, true);
  assertEquals(conflict?.setting, "shared_buffers=256MB");
});

Deno.test("findResourceConflict() accepts PostgreSQL's default shared_buffers on a small machine", () => {
  // The default of 128 MB is more than the 30% of this memory that would otherwise cause a warning.
  assertEquals(findResourceConflict(machine({ memoryBytes: 400 * MB }), {}), null);
});

Deno.test("findResourceConflict() accepts pg_stat_statements while it is unknown whether it is installed", () => {
  assertEquals(findResourceConflict(machine({ hasStatements: null }), TUNED_FOR_16_GB), null);
});

Deno.test("findResourceConflict() is fatal if pg_stat_statements is preloaded but not installed", () => {
  const parameters = { shared_preload_libraries: "a,pg_stat_statements" };

  const conflict = findResourceConflict(machine({ hasStatements: false }), parameters);

  assertEquals(conflict?.isFatal, true);
  assertEquals(conflict?.setting, "shared_preload_libraries=a");
});

// Three successive versions of a configuration. `tuned` lists the changes that tuning made, and not an operator.
const FIRST = { parameters: { a: "1", b: "1", c: "1", d: "1" }, tuned: ["a", "b"] };
const B_CHANGED = { parameters: { a: "1", b: "2", c: "1", d: "1" }, tuned: [] };
const D_TUNED = { parameters: { a: "1", b: "2", c: "1", d: "2" }, tuned: ["d"] };

Deno.test("wasTuned() is true if tuning made the last change to a parameter", () => {
  assertEquals(wasTuned("a", [FIRST, B_CHANGED, D_TUNED]), true);
  assertEquals(wasTuned("d", [FIRST, B_CHANGED, D_TUNED]), true);
});

Deno.test("wasTuned() is false if an operator made the last change to a parameter", () => {
  assertEquals(wasTuned("b", [FIRST, B_CHANGED, D_TUNED]), false);
  assertEquals(wasTuned("c", [FIRST, B_CHANGED, D_TUNED]), false);
});

Deno.test("wasTuned() is false if the history no longer has the change", () => {
  assertEquals(wasTuned("a", [B_CHANGED, D_TUNED]), false);
});
