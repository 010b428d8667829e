import * as v from "valibot";
import { present } from "../../../base/mod.ts";
import { BACKUPS_RESPONSE } from "../../../server/backup/schemas.ts";
import { runStandLine } from "../../stand/run.ts";
import type { Stand } from "../../stand/stand.ts";

/** Throws unless the archive has no gap, and the present can be restored from it. */
export async function checkChaosArchive(stand: Stand): Promise<void> {
  const { node } = present(stand.machines[0], "a machine");
  const nowMs = Date.now();
  const { gaps } = await stand.expect("the archive has caught up, and no job runs", async () => {
    const { archive, jobs, health } = v.parse(BACKUPS_RESPONSE, await (await node.fetchApi("/v1/backups", {})).json());
    const isIdle = jobs.every(({ state }) => state === "done" || state === "failed");
    if (isIdle && archive && (archive.archived_at_ms ?? 0) > nowMs) return archive;
    throw new Error(JSON.stringify([health, jobs.at(-1)]));
  });
  if (gaps.length > 0) {
    throw new Error(`The archive has gaps: ${JSON.stringify(gaps)}`);
  }
  await runStandLine(stand, "ctl backup list");
  await runStandLine(stand, "ctl backup verify -t 10min");
}

/** Waits for the first backup, so that all faults fall into its WAL. */
export async function awaitFirstBackup(stand: Stand): Promise<void> {
  await runStandLine(stand, "ctl health --wait -t 5min");
}
