/**
 * The entry point of a worker thread. In a single-file bundle, workers run the same file as the main thread. The
 * module that owns the worker detects this when it is loaded.
 */
export async function runThread(): Promise<void> {
  await import("../server/mod.ts");
}
