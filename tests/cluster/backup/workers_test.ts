/**
 * Tests jobs that are interrupted while their worker processes run.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, listPids, parseProcessStat, pathExists, present, sendSignal } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  commandWithWorkers,
  createTestRepository,
  onPrimary,
  runBackupCtl,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { commandLineOf, pidsInDirectory, postmasterIn, readOrEmpty } from "../../kits/postgres/processes.ts";
import { LONG_TIMEOUT_FLAGS, post } from "../../kits/postgres/scenario_kit.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

/** Counts the sessions that a running base backup holds. */
const BACKUP_SESSIONS = "select count(*) from pg_stat_activity where query ~ 'block_size' and pid <> pg_backend_pid()";

function killWorkers(cluster: PgCluster): void {
  const { pid } = cluster.node(1).agent.process();
  const workers = listPids().filter((candidate) =>
    commandLineOf(candidate).includes("backup-worker") &&
    parseProcessStat(readOrEmpty(`/proc/${candidate}/stat`)).parent === pid
  );
  assert(workers.length > 0);
  for (const worker of workers) sendSignal(worker, "SIGKILL");
}

function cancelJob(cluster: PgCluster): Promise<string> {
  return runCtl(cluster, "backup cancel");
}

/** Each way to interrupt a job, and the reason that the job then shows. */
const INTERRUPTIONS = {
  "that is cancelled": [cancelJob, /The job was canceled/],
  "whose workers are killed": [killWorkers, /SIGKILL/],
} as const;

async function reasonOfFailure(cluster: PgCluster): Promise<string> {
  const { jobs } = await untilBackups(cluster, "the job has failed", ({ jobs }) => jobs.at(-1)?.state === "failed");
  return present(jobs.at(-1), "a job").text;
}

Deno.test("an interrupted job leaves nothing behind", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-test-interval": "0" };
  const command = await commandWithWorkers(repository.root);
  await withPgCluster({ size: 1, command, flags }, async (cluster) => {
    const node = cluster.node(1);
    const base = join(repository.path, present((await untilRestorable(cluster)).archive, "an archive").id, "base");

    // The rate limit keeps a backup running long enough to interrupt it.
    await runCtl(cluster, "config set backup.max_rate=1MB");
    for (const [name, [interrupt, reason]] of Object.entries(INTERRUPTIONS)) {
      await t.step(`a backup ${name} leaves no object and no session`, async () => {
        await post(node, "/v1/backup-job", { kind: "full" });
        const { jobs } = await untilBackups(cluster, "the job runs", ({ jobs }) => jobs.at(-1)?.state === "running");
        const folder = join(base, present(jobs.at(-1), "a job").id);
        await until(async () => (await listNames(folder))[0] ?? null, { what: "a part is stored" });
        assertEquals(await onPrimary(cluster, BACKUP_SESSIONS), "1");

        await interrupt(cluster);
        assertMatch(await reasonOfFailure(cluster), reason);
        await until(async () => await onPrimary(cluster, BACKUP_SESSIONS) === "0" || null, {
          what: "its session ends",
        });
        await until(async () => (await listNames(folder)).length === 0 || null, { what: "its parts are removed" });
      });
    }
    await runCtl(cluster, "config set backup.max_rate=0");

    // This keeps the restored server in recovery, at the first commit after the backup.
    await onPrimary(cluster, "alter system set recovery_min_apply_delay = '1h'");
    await runBackupCtl(cluster, "create");
    await onPrimary(cluster, "alter system reset recovery_min_apply_delay", "create table later ()");
    await untilRestorable(cluster);
    const scratch = `${await Deno.realPath(node.dataDir)}.pgraft-test`;
    for (const [name, [interrupt, reason]] of Object.entries(INTERRUPTIONS)) {
      await t.step(`a test restore ${name} leaves no file and no server`, async () => {
        await post(node, "/v1/backup-job", { kind: "test" });
        await until(() => postmasterIn(scratch), { what: "the restored server runs", timeoutMs: BACKUP_WAIT_MS });
        const processes = pidsInDirectory(scratch);

        await interrupt(cluster);
        assertMatch(await reasonOfFailure(cluster), reason);
        await until(async () => !await pathExists(scratch) || null, { what: "its files are removed" });
        assertEquals(processes.filter((pid) => commandLineOf(pid) !== ""), []);
      });
    }

    for (const victim of ["postmaster", "startup"]) {
      await t.step(`a test restore whose ${victim} process is killed is inconclusive`, async () => {
        await post(node, "/v1/backup-job", { kind: "test" });
        const findStartup = (): number | null =>
          pidsInDirectory(scratch).find((pid) => commandLineOf(pid).includes("startup")) ?? null;
        const startup = await until(findStartup, { what: "the restored server replays", timeoutMs: BACKUP_WAIT_MS });

        sendSignal(victim === "startup" ? startup : present(await postmasterIn(scratch), "a postmaster"), "SIGKILL");

        assertMatch(await reasonOfFailure(cluster), /SIGKILL/);
        const { health, warnings } = await untilRestorable(cluster);
        assertMatch(warnings.join(), BACKUP.testInconclusive);
        assertEquals(health?.problems, []);
      });
    }

    await t.step("the next backup and its test succeed", async () => {
      await runBackupCtl(cluster, "create");
      await runBackupCtl(cluster, "verify");
    });
  });
});
