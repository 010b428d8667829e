/**
 * Keeps the inspection of a large data directory off the thread that runs Raft.
 *
 * @module
 */
import { WorkerThreads } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { type FileInspection, inspectEntries } from "./listing.ts";
import type { CloneFunctions } from "./thread_main.ts";

/** A new cluster has about 1,000 directory entries. Reading this many costs about as much as starting a thread. */
export const MAX_INLINE_ENTRIES = 10_000;

/** Finds what would fail a backup or a clone of a data directory. A large one is read in a worker thread. */
export async function inspectFiles({ path, options }: DataDir): Promise<FileInspection> {
  const directory = { path, secretPaths: options.secretPaths ?? [] };
  const inline = await inspectEntries({ ...directory, maxEntries: MAX_INLINE_ENTRIES });
  if (inline.isComplete) return inline;
  await using threads = new WorkerThreads<CloneFunctions>("clone.js");
  return await threads.call("inspectEntries", { ...directory, maxEntries: Infinity });
}
