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

/** A machine with 16 GB of memory, 8 cores and an SSD. `hasStatements` means that pg_stat_statements is installed. */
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

Deno.test("tuneFor() derives parameters from memory, disk, cores and the configured values", () => {
  const cases: [
    machine: Partial<MachineResources>,
    configured: Record<string, string>,
    expected: Record<string, string>,
  ][] = [
    [{}, {}, { shared_buffers: "4GB", work_mem: "20MB", maintenance_work_mem: "1GB", max_wal_size: "8GB" }],
    [{ memoryBytes: 15.6 * GB }, {}, { shared_buffers: "3968MB", effective_cache_size: "11776MB" }],
    [{ memoryBytes: 256 * MB }, {}, { shared_buffers: "64MB", work_mem: "4MB", max_wal_size: "512MB" }],
    [{ shmBytes: 64 * MB }, {}, { work_mem: "4MB", maintenance_work_mem: "32MB" }],
    [{ diskBytes: GB }, {}, { max_wal_size: "256MB" }],
    [{ cores: 1 }, {}, { max_parallel_workers_per_gather: "0", max_worker_processes: "8" }],
    [{ cores: 64 }, {}, { max_parallel_workers_per_gather: "4", autovacuum_max_workers: "6" }],
    [{ isRotating: true }, {}, { random_page_cost: "4" }],
    [{}, { max_connections: "400" }, { work_mem: "5MB" }],
    [{}, { shared_preload_libraries: "a, b" }, { shared_preload_libraries: "a,b,pg_stat_statements" }],
    [{}, { shared_preload_libraries: "pg_stat_statements, b" }, { shared_preload_libraries: "pg_stat_statements, b" }],
  ];

  for (const [change, configured, expected] of cases) {
    const values = tunedValues(change, configured);
    // Only the expected parameters are compared.
    assertEquals(values, { ...values, ...expected });
  }
});

Deno.test("tuneFor() preloads pg_stat_statements only if it is known to be installed", () => {
  for (const hasStatements of [false, null]) {
    assertEquals("shared_preload_libraries" in tunedValues({ hasStatements }), false);
  }
});

Deno.test("tuneUnsetParameters() skips a configured parameter in any letter case", () => {
  const names = tuneUnsetParameters(machine(), new Map([["Work_Mem", "1MB"]])).map(({ name }) => name);
  assertEquals([names.includes("work_mem"), names.includes("shared_buffers")], [false, true]);
});

Deno.test("smallestOf() takes the minimum of each resource", () => {
  const least = { memoryBytes: GB, cores: 2, isRotating: true, hasStatements: false };
  assertEquals(
    smallestOf([machine({ memoryBytes: GB, isRotating: true }), machine({ cores: 2, hasStatements: false })]),
    machine(least),
  );
});

Deno.test("findResourceConflict() accepts the parameters that were tuned for the same machine", () => {
  for (const memoryBytes of [200 * MB, 256 * MB, GB, 3.7 * GB, 2048 * GB]) {
    assertEquals(findResourceConflict(machine({ memoryBytes }), tunedValues({ memoryBytes })), null);
  }
});

Deno.test("findResourceConflict() suggests a setting for parameters that exceed the machine", () => {
  const cases: [
    machine: Partial<MachineResources>,
    parameters: Record<string, string>,
    conflict: [isFatal: boolean, suggestion: string] | null,
  ][] = [
    [{ memoryBytes: 15 * GB }, tunedValues({}), null],
    [{ memoryBytes: 8 * GB }, tunedValues({}), [false, "shared_buffers=2GB"]],
    [{ memoryBytes: 4 * GB }, tunedValues({}), [true, "shared_buffers=1GB"]],
    [{ memoryBytes: GB }, { shared_buffers: "131072" }, [true, "shared_buffers=256MB"]],
    [{ memoryBytes: 400 * MB }, {}, null],
    [{ hasStatements: null }, tunedValues({}), null],
    [{ hasStatements: false }, { shared_preload_libraries: "a,pg_stat_statements" }, [
      true,
      "shared_preload_libraries=a",
    ]],
  ];

  for (const [change, parameters, expected] of cases) {
    const conflict = findResourceConflict(machine(change), parameters);
    assertEquals(conflict && [conflict.isFatal, conflict.setting], expected);
  }
});

Deno.test("wasTuned() is true only if tuning made the last change to a parameter", () => {
  // Oldest first. The operator set c and later changed b.
  const versions = [
    { parameters: { a: "1", b: "1", c: "1", d: "1" }, tuned: ["a", "b"] },
    { parameters: { a: "1", b: "2", c: "1", d: "1" }, tuned: [] },
    { parameters: { a: "1", b: "2", c: "1", d: "2" }, tuned: ["d"] },
  ];

  assertEquals(["a", "b", "c", "d"].filter((name) => wasTuned(name, versions)), ["a", "d"]);
  // Without the first version, nothing shows that a was tuned.
  assertEquals(wasTuned("a", versions.slice(1)), false);
});
