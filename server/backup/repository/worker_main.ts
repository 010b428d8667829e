/**
 * The entry point of the backup worker's bundle.
 *
 * @module
 */
import { runBackupWorker } from "./worker.ts";

await runBackupWorker();
Deno.exit();
