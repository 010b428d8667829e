/**
 * Verifies the page checksums of a restored database, as the last step of a test restore.
 *
 * @module
 */
import { forEachInParallel } from "../../../base/mod.ts";
import { firstCheckedBlock, listBackup, totalBytesOf } from "../../instance/mod.ts";
import type { RestorePlan } from "../archive/mod.ts";
import { requireRestoreSpace, type RestoreDestination } from "./destination.ts";
import { startProgress } from "./progress.ts";
import { concurrencyOf, runDataTask } from "./tasks.ts";

/** During verification, free space is checked before each file that is larger than this. */
const LARGE_FILE_BYTES = 1024 * 1024;

/** Checks every page of a stopped database that has checksums. Returns their number, or throws at a damaged one. */
export async function verifyPageChecksums({ store }: RestorePlan, destination: RestoreDestination): Promise<number> {
  const { dataDir, signal } = destination;
  const files = (await listBackup(dataDir)).files.filter(({ path, bytes }) =>
    bytes > 0 && firstCheckedBlock(path) !== null
  );
  const advance = startProgress("Verifying page checksums", totalBytesOf(files), destination.onProgress);
  let pages = 0;
  await forEachInParallel(files, concurrencyOf(store), async ({ path, bytes }) => {
    if (bytes > LARGE_FILE_BYTES) await requireRestoreSpace(destination, 0);
    const checked = await runDataTask(store, { kind: "check_pages", dataDir, path }, signal);
    pages += checked;
    advance(bytes);
  });
  return pages;
}
