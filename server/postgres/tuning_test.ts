// Tests the derivation of PostgreSQL parameters from a machine's resources. Unless a test says otherwise, the machine
// has 16 GB of memory, 8 GB of /dev/shm, 8 cores, a 500 GB SSD, and pg_stat_statements (`hasStatements`).
import { assertEquals } from "@std/assert";
import {
  findResourceConflict,
  type MachineResources,
  smallestOf,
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

function tunedValues(
  change: Partial<MachineResources>,
  configured: Record<string, string> = {},
): Record<string, string> {
  return Object.fromEntries(tuneFor(machine(change), configured).map(({ name, value }) => [name, value]));
}

Deno.test("tuneFor() sizes the parameters of a typical machine", () => {
  const values = tunedValues({});

  assertEquals(values["shared_buffers"], "4GB"); // A quarter of the memory.
  assertEquals(values["work_mem"], "20MB"); // An eighth, shared by 100 connections.
  assertEquals(values["maintenance_work_mem"], "1GB"); // A sixteenth.
  assertEquals(values["max_wal_size"], "8GB"); // The maximum.
});

Deno.test("tuneFor() rounds sizes down, so that similar machines get equal values", () => {
  const values = tunedValues({ memoryBytes: 15.6 * GB });

  assertEquals(values["shared_buffers"], "3968MB");
  assertEquals(values["effective_cache_size"], "11776MB");
});

Deno.test("tuneFor() scales down for a machine with little memory", () => {
  const values = tunedValues({ memoryBytes: 256 * MB });

  assertEquals(values["shared_buffers"], "64MB");
  assertEquals(values["work_mem"], "4MB"); // The minimum.
  assertEquals(values["max_wal_size"], "512MB"); // Twice the memory.
});

Deno.test("tuneFor() keeps the working memory within a small /dev/shm", () => {
  const values = tunedValues({ shmBytes: 64 * MB });

  assertEquals(values["work_mem"], "4MB");
  assertEquals(values["maintenance_work_mem"], "32MB");
});

Deno.test("tuneFor() proposes the minimum max_wal_size for a small disk", () => {
  assertEquals(tunedValues({ diskBytes: GB })["max_wal_size"], "256MB");
});

Deno.test("tuneFor() disables parallel queries on a single core", () => {
  assertEquals(tunedValues({ cores: 1 })["max_parallel_workers_per_gather"], "0");
});

Deno.test("tuneFor() allows at least 8 worker processes", () => {
  assertEquals(tunedValues({ cores: 1 })["max_worker_processes"], "8");
});

Deno.test("tuneFor() caps the workers on many cores", () => {
  const values = tunedValues({ cores: 64 });

  assertEquals(values["max_parallel_workers_per_gather"], "4");
  assertEquals(values["autovacuum_max_workers"], "6");
});

Deno.test("tuneFor() makes random reads expensive on a rotating disk", () => {
  assertEquals(tunedValues({ isRotating: true })["random_page_cost"], "4");
});

Deno.test("tuneFor() divides work_mem among the configured max_connections", () => {
  assertEquals(tunedValues({}, { max_connections: "400" })["work_mem"], "5MB");
});

Deno.test("tuneFor() appends pg_stat_statements to the preloaded libraries", () => {
  const values = tunedValues({}, { shared_preload_libraries: "a, b" });

  assertEquals(values["shared_preload_libraries"], "a,b,pg_stat_statements");
});

Deno.test("tuneFor() keeps preloaded libraries that include pg_stat_statements", () => {
  const values = tunedValues({}, { shared_preload_libraries: "pg_stat_statements, b" });

  assertEquals(values["shared_preload_libraries"], "pg_stat_statements, b");
});

Deno.test("tuneFor() preloads pg_stat_statements only if it is known to be installed", () => {
  assertEquals(tunedValues({ hasStatements: false })["shared_preload_libraries"], undefined);
  assertEquals(tunedValues({ hasStatements: null })["shared_preload_libraries"], undefined);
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
    assertEquals(findResourceConflict(machine({ memoryBytes }), tunedValues({ memoryBytes })), null);
  }
});

const TUNED_FOR_16_GB = tunedValues({});

Deno.test("findResourceConflict() accepts a slightly smaller machine", () => {
  assertEquals(findResourceConflict(machine({ memoryBytes: 15 * GB }), TUNED_FOR_16_GB), null);
});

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
