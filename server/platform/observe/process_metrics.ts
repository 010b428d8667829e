/**
 * The memory, CPU time and file descriptors of this process, read at scrape time.
 *
 * @module
 */
import { type CollectedMetric, counterOf, gaugeOf } from "./metrics.ts";

/** The names that every exporter uses, so that ready-made dashboards find them. */
export const PROCESS_METRICS: readonly CollectedMetric<Deno.MemoryUsage>[] = [
  gaugeOf("process_resident_memory_bytes", "Resident memory of the process", ({ rss }) => rss),
  gaugeOf("pgraft_heap_total_bytes", "Memory allocated for the JavaScript heap", ({ heapTotal }) => heapTotal),
  gaugeOf("pgraft_heap_used_bytes", "Memory of the JavaScript heap that is in use", ({ heapUsed }) => heapUsed),
  gaugeOf(
    "pgraft_external_memory_bytes",
    "Memory of buffers outside of the JavaScript heap",
    ({ external }) => external,
  ),
  gaugeOf("process_open_fds", "Open file descriptors", countOpenFiles),
  counterOf("process_cpu_seconds_total", "CPU time that the process has used, user and system", () => {
    const { user, system } = process.cpuUsage();
    return (user + system) / 1e6;
  }),
  gaugeOf(
    "process_start_time_seconds",
    "Start time of the process, in seconds since the Unix epoch",
    () => performance.timeOrigin / 1000,
  ),
];

function countOpenFiles(): number | null {
  try {
    // Exclude the descriptor of the directory listing itself.
    return [...Deno.readDirSync("/proc/self/fd")].length - 1;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}
