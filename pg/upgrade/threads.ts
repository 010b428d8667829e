/**
 * Keeps the steps of an upgrade that list all files off the thread that runs Raft.
 *
 * @module
 */
import { WorkerThreads } from "../../base/mod.ts";
import type { UpgradeFunctions } from "./thread_main.ts";

/** Runs one function in a new thread. */
export async function runInThread<Name extends keyof UpgradeFunctions>(
  name: Name,
  input: Parameters<UpgradeFunctions[Name]>[0],
): Promise<Awaited<ReturnType<UpgradeFunctions[Name]>>> {
  await using threads = new WorkerThreads<UpgradeFunctions>("upgrade.js");
  return await threads.call(name, input);
}
