import { assertEquals } from "@std/assert";
import * as v from "valibot";
import { present } from "../../../base/mod.ts";
import { LabSession } from "../../../cli/lab/session.ts";
import { BACKUPS_RESPONSE } from "../../../server/backup/schemas.ts";
import { startProcess, until } from "../../kits/nodes/mod.ts";
import { runStandLine } from "../../stand/run.ts";
import type { Stand } from "../../stand/stand.ts";

const RESTORE_TIMEOUT_MS = 15 * 60_000;

/** Restores the latest state in a temporary instance, and throws unless it has every acknowledged row. */
async function checkRestoredRows(stand: Stand, configFile: string): Promise<void> {
  const [command = "", ...flags] = stand.options.program;
  const args = [...flags, "ctl", "--config", configFile, "backup", "restore", "--time", "latest"];
  await using restore = startProcess({ name: "restore", command, args });
  const [, directory, port] = await until(() => /psql -h (\S+) -p (\d+)/.exec(restore.output()), {
    what: "the temporary instance is running",
    timeoutMs: RESTORE_TIMEOUT_MS,
    abortIf: () => restore.status() && new Error(restore.output()),
  });
  using session = new LabSession({ path: `${directory}/.s.PGSQL.${port}` });
  assertEquals(await stand.findViolations(session), [], "the restored database");
  await stand.printLine("The restored database has every acknowledged row");
  restore.signal("SIGINT");
  await restore.ended;
}

/** Stops the clients. Throws unless the archive has no gap, and all their rows can be restored from it. */
export async function checkChaosArchive(stand: Stand): Promise<void> {
  const { node } = present(stand.machines[0], "a machine");
  await Promise.all(stand.clients.map((client) => client.stop()));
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
  await checkRestoredRows(stand, node.configFile);
}

/** Waits for the first backup, so that all faults fall into its WAL. */
export async function awaitFirstBackup(stand: Stand): Promise<void> {
  await runStandLine(stand, "ctl health --wait -t 5min");
}
