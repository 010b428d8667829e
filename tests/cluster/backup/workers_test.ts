/**
 * Tests jobs that are interrupted while their worker processes run. A job is a backup or a test restore, which restores
 * the newest backup into a scratch directory and starts a server on it. The steps run in order on one node.
 *
 * `runCtl()` runs `pgraft ctl` and `runBackupCtl()` runs `pgraft ctl backup`. Both fail unless the command succeeds.
 *
 * @module
 */
import { assertEquals, assertGreater, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, listPids, parseProcessStat, pathExists, present, sendSignal } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  commandWithWorkers,
  createTestRepository,
  onPrimary,
  runBackupCtl,
  type TestRepository,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { commandLineOf, pidsInDirectory, postmasterIn, readOrEmpty } from "../../kits/postgres/processes.ts";
import { LONG_TIMEOUT_FLAGS, post } from "../../kits/postgres/scenario_kit.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { NO_SCHEDULED_VERIFY, restorableArchiveId } from "./support.ts";

/** Counts the sessions that a running base backup holds. Their last query mentions `block_size`. */
const COUNT_BACKUP_SESSIONS =
  "select count(*) from pg_stat_activity where query ~ 'block_size' and pid <> pg_backend_pid()";

function killWorkers(cluster: PgCluster): void {
  const { pid: nodePid } = cluster.node(1).agent.process();
  const workers = listPids().filter((pid) =>
    commandLineOf(pid).includes("backup-worker") &&
    parseProcessStat(readOrEmpty(`/proc/${pid}/stat`)).parent === nodePid
  );
  assertGreater(workers.length, 0);
  for (const worker of workers) sendSignal(worker, "SIGKILL");
}

/** Waits until the newest job has failed, and returns its reason. */
async function untilJobFails(cluster: PgCluster): Promise<string> {
  const { jobs } = await untilBackups(cluster, "the job has failed", ({ jobs }) => jobs.at(-1)?.state === "failed");
  return present(jobs.at(-1), "a job").text;
}

async function runBackupSteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  const backupsDir = join(repository.path, await restorableArchiveId(cluster), "base");

  /** Starts a full backup, and returns its directory once it has stored a part and holds a session. */
  const startBackup = async (): Promise<string> => {
    await post(cluster.node(1), "/v1/backup-job", { kind: "full" });
    const { jobs } = await untilBackups(cluster, "the job runs", ({ jobs }) => jobs.at(-1)?.state === "running");
    const backupDir = join(backupsDir, present(jobs.at(-1), "a job").id);
    await until(async () => (await listNames(backupDir))[0] ?? null, { what: "a part is stored" });
    assertEquals(await onPrimary(cluster, COUNT_BACKUP_SESSIONS), "1");
    return backupDir;
  };
  const untilCleanedUp = async (backupDir: string): Promise<void> => {
    await until(async () => assertEquals(await onPrimary(cluster, COUNT_BACKUP_SESSIONS), "0"), {
      what: "its session ends",
    });
    await until(async () => assertEquals(await listNames(backupDir), []), { what: "its parts are removed" });
  };

  // The rate limit keeps a backup running long enough to interrupt it.
  await runCtl(cluster, "config set backup.max_rate=1MB");

  await t.step("a canceled backup leaves no object and no session", async () => {
    const backupDir = await startBackup();

    await runCtl(cluster, "backup cancel");

    assertMatch(await untilJobFails(cluster), /The job was canceled/);
    await untilCleanedUp(backupDir);
  });

  await t.step("a backup whose workers are killed leaves no object and no session", async () => {
    const backupDir = await startBackup();

    killWorkers(cluster);

    assertMatch(await untilJobFails(cluster), /SIGKILL/);
    await untilCleanedUp(backupDir);
  });

  await runCtl(cluster, "config set backup.max_rate=0");
}

/** Takes a backup whose restored server stays in recovery, at the first commit after the backup. */
async function createStallingBackup(cluster: PgCluster): Promise<void> {
  await onPrimary(cluster, "alter system set recovery_min_apply_delay = '1h'");
  await runBackupCtl(cluster, "create");
  await onPrimary(cluster, "alter system reset recovery_min_apply_delay", "create table later ()");
  await untilRestorable(cluster);
}

/** An inconclusive test restore says nothing about the backup, so it is a warning and not a problem. */
async function assertInconclusive(cluster: PgCluster): Promise<void> {
  const { health, warnings } = await untilRestorable(cluster);
  assertMatch(warnings.join(), BACKUP.testInconclusive);
  assertEquals(health?.problems, []);
}

async function runTestRestoreSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const node = cluster.node(1);
  // A test restore of this backup keeps running until it is interrupted.
  await createStallingBackup(cluster);
  const scratchDir = `${await Deno.realPath(node.dataDir)}.pgraft-test`;

  /** Starts a test restore, and returns the PIDs of its server's processes. */
  const startTestRestore = async (): Promise<number[]> => {
    await post(node, "/v1/backup-job", { kind: "test" });
    await until(() => postmasterIn(scratchDir), { what: "the restored server runs", timeoutMs: BACKUP_WAIT_MS });
    return pidsInDirectory(scratchDir);
  };
  /** Waits until the restored server replays WAL, and returns the PID of the process that does. */
  const untilStartupProcess = (): Promise<number> =>
    until(() => pidsInDirectory(scratchDir).find((pid) => commandLineOf(pid).includes("startup")) ?? null, {
      what: "the restored server replays",
      timeoutMs: BACKUP_WAIT_MS,
    });
  const untilCleanedUp = async (serverPids: readonly number[]): Promise<void> => {
    await until(async () => !await pathExists(scratchDir) || null, { what: "its files are removed" });
    const stillRunning = serverPids.filter((pid) => commandLineOf(pid) !== "");
    assertEquals(stillRunning, []);
  };

  await t.step("a canceled test restore leaves no file and no server", async () => {
    const serverPids = await startTestRestore();

    await runCtl(cluster, "backup cancel");

    assertMatch(await untilJobFails(cluster), /The job was canceled/);
    await untilCleanedUp(serverPids);
  });

  await t.step("a test restore whose workers are killed leaves no file and no server", async () => {
    const serverPids = await startTestRestore();

    killWorkers(cluster);

    assertMatch(await untilJobFails(cluster), /SIGKILL/);
    await untilCleanedUp(serverPids);
  });

  await t.step("a test restore whose postmaster is killed is inconclusive", async () => {
    await startTestRestore();
    await untilStartupProcess();

    sendSignal(present(postmasterIn(scratchDir), "a postmaster"), "SIGKILL");

    assertMatch(await untilJobFails(cluster), /SIGKILL/);
    await assertInconclusive(cluster);
  });

  await t.step("a test restore whose startup process is killed is inconclusive", async () => {
    await startTestRestore();
    const startupPid = await untilStartupProcess();

    sendSignal(startupPid, "SIGKILL");

    assertMatch(await untilJobFails(cluster), /SIGKILL/);
    await assertInconclusive(cluster);
  });
}

Deno.test("interrupted backup jobs", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };
  // With this command the node can start worker processes, instead of doing their work itself.
  const command = await commandWithWorkers(repository.root);
  await withPgCluster({ size: 1, command, flags }, async (cluster) => {
    await runBackupSteps(t, cluster, repository);
    await runTestRestoreSteps(t, cluster);

    await t.step("the next backup passes its test restore", async () => {
      await runBackupCtl(cluster, "create");
      await runBackupCtl(cluster, "verify");
    });
  });
});
