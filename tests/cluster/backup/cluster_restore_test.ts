/**
 * Tests the restore of a whole cluster on empty machines, with the shell commands that an operator would type.
 *
 * A machine is a directory and a set of ports. All commands run in one working directory, so files such as `password`
 * and `backup_keys` carry over between them. The steps of each test run in order, and build on each other.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertMatch, assertNotEquals, assertNotMatch } from "@std/assert";
import { dirname, join } from "node:path";
import { pathExists, present } from "../../../base/mod.ts";
import { generateBackupKey } from "../../../server/backup/key_files.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, type InitShell, openInitShell } from "../../kits/nodes/init_kit.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { BACKUP_WAIT_MS, createTestRepository, type TestRepository } from "../../kits/postgres/backup_kit.ts";
import { findProgram, needing } from "../../kits/programs.ts";
import { startS3Server } from "../../kits/s3/mod.ts";
import { step } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { RESTORE } from "../../wording/patterns/restore.ts";
import { followBackupGuide } from "./guide.ts";
import { EXIT_FAILURE } from "./support.ts";
import { installProgram, runWithoutNode } from "./without_node.ts";

Deno.test("a cluster created by init is restored from the repository and the key alone", async (t) => {
  await using repository = await createTestRepository();
  await using shell = await openInitShell();
  // The lost cluster, shop, encrypted its backups, and had this history:
  // - Before the base backup: the rows 1 to 5, and the key `early` with the value 1.
  // - Before the recovery target: the key `late`, row 6, the token grafana, work_mem=7MB, synchronous_mode=strict,
  //   failover_timeout=20s, and the removal of the pg_hba rule `door`.
  // - Afterwards: the token was revoked, work_mem and synchronous_mode changed again, and all rows were deleted.
  const { recoveryTarget, token } = await runAndLoseCluster(shell, repository);
  const first = shell.machine("a");

  /**
   * Runs the runbook's restore command on the first new machine, with the words in `replacements` replaced. It is
   * `pgraft restore --repository s3://backups/shop --to latest --backup-key-file /media/safe/backup_keys`.
   */
  const restore = (replacements: Record<string, string>, exitCode = 0): Promise<string> => {
    const command = docBlock("docs/runbooks/point-in-time-recovery.md#restore", {
      "s3://backups/shop": repository.path,
      "/media/safe": shell.root,
      ...replacements,
    });
    return shell.run(`${command.trim()} ${first.flags}`, exitCode);
  };

  await t.step("a restore with a wrong key is refused", async () => {
    await Deno.writeTextFile(join(shell.root, "wrong"), generateBackupKey().secret, { mode: 0o600 });

    const output = await restore({ backup_keys: "wrong" }, EXIT_FAILURE);

    assertMatch(output, /unknown key/);
  });

  await t.step("a restore to a time before the first backup is refused", async () => {
    const output = await restore({ latest: "2020-01-01T00:00Z" }, EXIT_FAILURE);

    assertMatch(output, /Cannot restore 2020/);
  });

  await t.step("the refused restores leave the machine empty", async () => {
    assertEquals(await pathExists(first.directory), false);
  });

  await t.step("a restore under another name says that backups are off, without suggesting a setup", async () => {
    const output = await shell.run(
      `pgraft restore --repository ${repository.path} --backup-key-file backup_keys --to latest ` +
        `--cluster-name rehearsal ${shell.machine("rehearsal").flags}`,
    );

    assertMatch(output, BACKUP.none);
    assertNotMatch(output, /backup setup/);
  });

  const restoreOutput = await restore({ latest: recoveryTarget });

  await t.step("a restore to the recovery target reports what it has and has not restored", () => {
    assertMatch(restoreOutput, /with synchronous mode strict/);
    assertMatch(restoreOutput, /revoked after the recovery target.*: grafana/);
    // The key-value store comes from the base backup, which has only `early`.
    assertMatch(restoreOutput, /keys: 1$/m);
    assertMatch(restoreOutput, /^Not restored: /m);
  });

  await t.step("the restored cluster has a new secret", async () => {
    assertNotEquals(await shell.run(`cat ${first.directory}/secret`), await shell.run("cat old_secret"));
  });

  await t.step("the configuration file is that of the lost cluster", async () => {
    assertMatch(await Deno.readTextFile(first.config), /^name = shop$[^]*^encrypt = true$/m);
  });

  await runRestoredClusterSteps(t, shell, first, { restoreOutput, token });
});

function ctl(shell: InitShell, machine: InitMachine, args: string): Promise<string> {
  return shell.run(`pgraft ctl --config ${machine.config} ${args}`);
}

/** Retries until `probe` succeeds and its output matches. By default, any output does. */
function eventually(shell: InitShell, what: string, probe: () => Promise<string>, pattern = /^/): Promise<void> {
  const limits = { timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 2000, abortIf: shell.failure };
  return until(async () => assertMatch(await probe(), pattern), { what, ...limits });
}

/** Runs SQL through a machine's router, as the application's user, over verified TLS. */
function queryAsApp(shell: InitShell, { routerPort, directory }: InitMachine, sql: string): Promise<string> {
  return shell.run(
    `PGPASSWORD=$(cat password) ${findProgram("psql")} -Atc "${sql}" ` +
      `"host=127.0.0.1 port=${routerPort} user=app sslmode=verify-full sslrootcert=${directory}/ca.crt"`,
  );
}

function untilPresentIsArchived(shell: InitShell, machine: InitMachine): Promise<void> {
  const nowMs = Date.now();
  return eventually(shell, "the archive has the present", async () => {
    const listing = await ctl(shell, machine, "backup list --json");
    const { archive }: BackupsJson = JSON.parse(listing);
    assert(archive?.restorable_from_ms, listing);
    assertGreater(archive.archived_at_ms ?? 0, nowMs);
    return listing;
  });
}

/** The repository has a numbered record of the cluster's settings and tokens for each change. Waits for one. */
function untilRecorded(shell: InitShell, { path }: TestRepository, number: number): Promise<void> {
  return eventually(shell, `record ${number} is there`, () => shell.run(`ls ${path}/*/cluster/*${number}-*.b`));
}

interface LostCluster {
  /** The time before the last changes, which a restore should undo. */
  readonly recoveryTarget: string;
  /** The API token `grafana`, which was revoked after that time. */
  readonly token: string;
}

/** Changes a new cluster before and after a recovery target, and deletes it. Saves `backup_keys` and `old_secret`. */
async function runAndLoseCluster(shell: InitShell, repository: TestRepository): Promise<LostCluster> {
  const old = shell.machine("old");
  await shell.run(
    `pgraft init ${old.flags} --cluster-name shop --postgresql-superuser boss --backup-repository ${repository.path} ` +
      "--backup-encrypt --backup-interval 0 --backup-test-interval 0 " +
      "--set 'postgresql.hba.door=host all all all trust'",
  );
  const oldNode = shell.serve(old);
  await shell.run(`cp ${old.directory}/first_user.password password`);
  const createLedger = "create table if not exists ledger as select generate_series(1, 5) as n";
  await eventually(shell, "it writes", () => queryAsApp(shell, old, createLedger));

  // Before the recovery target. The key `early` precedes the base backup too.
  await ctl(shell, old, "kv put early 1");
  await eventually(shell, "a backup is made", () => ctl(shell, old, "backup create"));
  await ctl(shell, old, "kv put late 2");
  await queryAsApp(shell, old, "insert into ledger values (6)");
  const tokenOutput = await ctl(shell, old, "token create grafana --permission read");
  await ctl(shell, old, "config set work_mem=7MB synchronous_mode=strict failover_timeout=20s");
  await ctl(shell, old, "config set --unset hba.door");
  const recoveryTarget = new Date().toISOString();
  // The first record, one for the token, and two for the settings.
  await untilRecorded(shell, repository, 4);

  // After the recovery target. This adds two more records.
  await ctl(shell, old, "token revoke grafana");
  await ctl(shell, old, "config set work_mem=9MB synchronous_mode=quorum");
  await queryAsApp(shell, old, "delete from ledger");
  await untilPresentIsArchived(shell, old);
  await untilRecorded(shell, repository, 6);

  await shell.run(`cp ${old.directory}/data/backup_keys .; cp ${old.directory}/secret old_secret`);
  await shell.run(`pgraft stop --postgres --config ${old.config}`);
  await oldNode.ended;
  await Deno.remove(old.directory, { recursive: true });
  return { recoveryTarget, token: present(/pgraft_\S+/.exec(tokenOutput)?.[0], "a token") };
}

/** Runs the steps that start a cluster that was restored on `first`, and check what it has. */
async function runRestoredClusterSteps(
  t: Deno.TestContext,
  shell: InitShell,
  first: InitMachine,
  { restoreOutput, token }: { readonly restoreOutput: string; readonly token: string },
): Promise<void> {
  const second = shell.machine("b");
  const third = shell.machine("c");

  await step(t, "two nodes join with the printed tokens", async () => {
    shell.serve(first);
    const [secondToken, thirdToken] = restoreOutput.match(/(?<=--join )\S+/g) ?? [];

    await shell.run(`pgraft init --join ${secondToken} ${second.flags}`);
    shell.serve(second);
    await shell.run(`pgraft init --join ${thirdToken} ${third.flags}`);
    shell.serve(third);

    await eventually(shell, "two standbys stream", () => ctl(shell, first, "status"), / {2}streaming[^]* {2}streaming/);
  });

  await t.step("PostgreSQL is as it was at the recovery target", async () => {
    const sql = "select sum(n), current_setting('work_mem') from ledger";

    // The rows 1 to 6 sum to 21.
    await eventually(shell, "it reads", () => queryAsApp(shell, third, sql), /^21\|7MB/);
  });

  await t.step("the application can write", async () => {
    await queryAsApp(shell, second, "insert into ledger values (7)");
  });

  await t.step("the cluster settings are those of the recovery target", async () => {
    const config = await ctl(shell, second, "config show");

    assertMatch(config, /synchronous_mode\W+strict/);
    assertMatch(config, /failover_timeout\W+20 ?s/);
    assertNotMatch(config, /hba\.door/);
  });

  await t.step("a token that was revoked after the recovery target works again", async () => {
    await shell.run(`umask 077; echo ${token} > token`);
    const apiFlags = `--api https://${third.api} --ca-file ${third.directory}/ca.crt --token-file token`;

    const status = await shell.run(`pgraft ctl ${apiFlags} status`);

    assertMatch(status, /shop/);
  });

  await t.step("the key-value data is that of the base backup", async () => {
    assertEquals((await ctl(shell, third, "kv get early")).trim(), "1");
    assertMatch(await ctl(shell, third, "kv get late || true"), /does not exist/);
  });

  await t.step("the restored cluster takes backups", async () => {
    await eventually(shell, "a backup is made", () => ctl(shell, first, "backup create"));
  });
}

Deno.test(needing("the backup guide works on a cluster created by init", "minio"), async (t) => {
  await using repository = await createTestRepository();
  await using s3 = await startS3Server();
  await using shell = await openInitShell();
  const { root } = repository;
  await Deno.writeTextFile(
    join(root, "s3-credentials"),
    `aws_access_key_id = ${s3.accessKeyId}\naws_secret_access_key = ${s3.secretAccessKey}\n`,
    { mode: 0o600 },
  );
  await installProgram(repository);

  let machine = shell.machine("old");
  await shell.run(`pgraft init ${machine.flags} --postgresql-first-database shop`);
  await shell.run(`cp ${machine.directory}/first_user.password password`);
  const oldNode = shell.serve(machine);
  const postgresBinDir = dirname(findProgram("pg_dump"));

  /** Replaces the guide's paths and addresses with this test's. */
  const localized = (script: string): string =>
    Object.entries({
      "/mnt/backups/shop": repository.path,
      "/media/safe": root,
      "/var/lib/pgraft": `${machine.directory}/data`,
      "-h db1 -p 7432": `-h 127.0.0.1 -p ${machine.routerPort}`,
      "/srv/copy start": `copy -o "-h '' -k ${root} -p 5432" start`,
      "/srv/copy": "copy",
    }).reduce((text, [from, to]) => text.replaceAll(from, to), script);

  // The guide's steps are in guide.ts. This test only says how to run their scripts on this kind of installation.
  await followBackupGuide(t, {
    async onNode(script): Promise<string> {
      const exports = `export PGRAFT_CONFIG=${machine.config} PGPASSWORD=$(cat password) PATH=${postgresBinDir}:$PATH`;
      return (await shell.run(`${exports}\n${localized(script)}`)).trim();
    },
    async onEmptyMachine(script): Promise<string> {
      await chownToNodeUser(join(root, "backup_keys"));
      return await runWithoutNode(
        repository,
        `unset PGRAFT_BACKUP_REPOSITORY PGRAFT_BACKUP_KEY_FILE\n${localized(script)}`,
      );
    },
    s3: { endpoint: s3.directEndpoint, region: s3.region },
    nodeFlags: `${shell.machine("unverified").settings} --address 127.0.0.1 --dir ${root}/unverified`,
    async destroy(): Promise<void> {
      await shell.run(`pgraft stop --postgres --config ${machine.config}`);
      await oldNode.ended;
      await Deno.remove(machine.directory, { recursive: true });
    },
    async restoreCluster(restoreCommand): Promise<void> {
      machine = shell.machine("new");
      // Root trusts no key that another user can change.
      await shell.run(`chown $(id -u) ${root}/backup_keys\n${localized(restoreCommand)} ${machine.flags}`);
      shell.serve(machine);
    },
  });
});

Deno.test(needing("the examples of restore --help work as printed, from S3", "minio"), async (t) => {
  await using s3 = await startS3Server();
  await using shell = await openInitShell();
  const old = shell.machine("old");
  const first = shell.machine("a");
  const second = shell.machine("b");
  const bucket = `s3://${s3.bucket}/shop`;

  await shell.run(
    `printf 'aws_access_key_id = %s\\naws_secret_access_key = %s\\n' ` +
      `${s3.accessKeyId} ${s3.secretAccessKey} >credentials`,
  );
  await shell.run(`chmod 600 credentials; pgraft init ${old.flags}`);
  const oldNode = shell.serve(old);
  const createLedger = "sql query 'create table if not exists ledger as select 7 as n'";
  await eventually(shell, "it writes", () => ctl(shell, old, createLedger));
  const setupFlags = `--s3-endpoint ${s3.directEndpoint} --s3-region ${s3.region} --s3-credentials credentials`;
  await ctl(shell, old, `backup setup ${bucket} ${setupFlags} --yes`);
  await eventually(shell, "it has a backup", () => ctl(shell, old, "backup list"), BACKUP.restorable);

  const help = await shell.run("pgraft restore --help");
  const [restoreExample = "", previewExample = "", ...otherExamples] = help.match(/(?<=\$ )pgraft .*/g) ?? [];

  await step(t, "the help has no example that this test leaves out", () => {
    assertEquals(otherExamples, []);
  });

  await step(t, "the preview example works beside the running cluster", async () => {
    const command = `${previewExample.replace("14:05:30", new Date().toISOString())} --dry-run --config ${old.config}`;
    // A later commit takes the archive past that time.
    await ctl(shell, old, "sql query 'create table later ()'");

    await eventually(shell, "the preview works", () => shell.run(command), RESTORE.possible);
  });

  // Copy the key as if to a USB stick, whose files are world-writable.
  await shell.run(`install -m 666 -o nobody ${old.directory}/data/backup_keys .`);
  await shell.run(`pgraft stop --postgres --config ${old.config}`);
  await oldNode.ended;

  const restoreOutput = await step(t, "the restore example brings the data back on an empty machine", async () => {
    const s3Flags = `--backup-s3-endpoint ${s3.directEndpoint} --backup-s3-region ${s3.region} ` +
      "--backup-s3-credentials-file credentials";

    const output = await shell.run(`${restoreExample.replace("s3://backups/shop", bucket)} ${first.flags} ${s3Flags}`);
    // The restored cluster must not depend on the operator's files.
    await shell.run("rm credentials backup_keys");
    shell.serve(first);

    await eventually(shell, "it has the row", () => ctl(shell, first, "sql query 'table ledger'"), /7/);
    return output;
  });

  await step(t, "a second node joins with the printed token", async () => {
    const joinToken = /--join (\S+)/.exec(restoreOutput)?.[1];

    await shell.run(`pgraft init --join ${joinToken} ${second.flags}`);
    shell.serve(second);

    await eventually(shell, "the second node is a standby", () => ctl(shell, second, "status"), /standby|replica/);
  });

  await step(t, "the restored cluster backs up to the bucket", async () => {
    await eventually(shell, "a backup is made", () => ctl(shell, second, "backup create"));

    await eventually(shell, "backups are healthy", () => ctl(shell, second, "backup list --json"), /"problems": \[\]/);
  });
});
