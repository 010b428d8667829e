import { runBackupWorker } from "./worker.ts";

await runBackupWorker();
Deno.exit();
