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

function valuesFor(change: Partial<MachineResources>, given: Record<string, string> = {}): Record<string, string> {
  return Object.fromEntries(tuneFor(machine(change), given).map(({ name, value }) => [name, value]));
}

Deno.test("parameters follow the machine", () => {
  const cases: [Partial<MachineResources>, Record<string, string>, Record<string, string>][] = [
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
  for (const [change, given, expected] of cases) {
    const values = valuesFor(change, given);
    assertEquals(values, { ...values, ...expected });
  }
  for (const hasStatements of [false, null]) {
    assertEquals("shared_preload_libraries" in valuesFor({ hasStatements }), false);
  }
});

Deno.test("a new cluster keeps the operator's parameters, however they are spelled", () => {
  const names = tuneUnsetParameters(machine(), new Map([["Work_Mem", "1MB"]])).map(({ name }) => name);
  assertEquals([names.includes("work_mem"), names.includes("shared_buffers")], [false, true]);
});

Deno.test("the smallest machine has the least of each", () => {
  const least = { memoryBytes: GB, cores: 2, isRotating: true, hasStatements: false };
  assertEquals(
    smallestOf([machine({ memoryBytes: GB, isRotating: true }), machine({ cores: 2, hasStatements: false })]),
    machine(least),
  );
});

Deno.test("a machine fits its own parameters, and a smaller one is warned or refused", () => {
  for (const memoryBytes of [200 * MB, 256 * MB, GB, 3.7 * GB, 2048 * GB]) {
    assertEquals(findResourceConflict(machine({ memoryBytes }), valuesFor({ memoryBytes })), null);
  }
  const cases: [Partial<MachineResources>, Record<string, string>, [boolean, string] | null][] = [
    [{ memoryBytes: 15 * GB }, valuesFor({}), null],
    [{ memoryBytes: 8 * GB }, valuesFor({}), [false, "shared_buffers=2GB"]],
    [{ memoryBytes: 4 * GB }, valuesFor({}), [true, "shared_buffers=1GB"]],
    [{ memoryBytes: GB }, { shared_buffers: "131072" }, [true, "shared_buffers=256MB"]],
    [{ memoryBytes: 400 * MB }, {}, null],
    [{ hasStatements: null }, valuesFor({}), null],
    [{ hasStatements: false }, { shared_preload_libraries: "a,pg_stat_statements" }, [
      true,
      "shared_preload_libraries=a",
    ]],
  ];
  for (const [change, parameters, expected] of cases) {
    const misfit = findResourceConflict(machine(change), parameters);
    assertEquals(misfit && [misfit.isFatal, misfit.setting], expected);
  }
});

Deno.test("a value is an operator's unless tuning was the last to change it", () => {
  const versions = [
    { parameters: { a: "1", b: "1", c: "1", d: "1" }, tuned: ["a", "b"] },
    { parameters: { a: "1", b: "2", c: "1", d: "1" }, tuned: [] },
    { parameters: { a: "1", b: "2", c: "1", d: "2" }, tuned: ["d"] },
  ];
  assertEquals(["a", "b", "c", "d"].filter((name) => wasTuned(name, versions)), ["a", "d"]);
  assertEquals(wasTuned("a", versions.slice(1)), false);
});
