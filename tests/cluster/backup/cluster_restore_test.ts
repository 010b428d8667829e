/**
 * Tests the restore of a whole cluster on empty machines, with the shell commands that an operator would type.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { dirname, join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { generateBackupKey } from "../../../server/backup/key_files.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, type InitShell, openInitShell } from "../../kits/nodes/init_kit.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { BACKUP_WAIT_MS, createTestRepository } from "../../kits/postgres/backup_kit.ts";
import { findProgram, needing } from "../../kits/programs.ts";
import { startS3Server } from "../../kits/s3/mod.ts";
import { followBackupGuide } from "./guide.ts";
import { installProgram, runWithoutNode } from "./without_node.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { RESTORE } from "../../wording/patterns/restore.ts";

interface ShellHelpers {
  ctl(node: InitMachine, args: string): Promise<string>;
  /** Retries until `probe` succeeds and its output matches. */
  eventually(what: string, probe: () => Promise<string>, pattern?: RegExp): Promise<void>;
}

function helpersOf({ run, failure }: InitShell): ShellHelpers {
  const limits = { timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 2000, abortIf: failure };
  return {
    ctl: (node, args) => run(`pgraft ctl --config ${node.config} ${args}`),
    eventually: (what, probe, pattern = /^/) =>
      until(async () => assertMatch(await probe(), pattern), { what, ...limits }),
  };
}

Deno.test("a cluster created by init is restored from the repository and the key alone", async (t) => {
  await using target = await createTestRepository();
  await using shell = await openInitShell();
  const { run, serve, machine, root } = shell;
  const [old, first, second, third] = [machine("old"), machine("a"), machine("b"), machine("c")];
  const { ctl, eventually } = helpersOf(shell);
  const asApp = (node: InitMachine, sql: string): Promise<string> =>
    run(
      `PGPASSWORD=$(cat password) ${findProgram("psql")} -Atc "${sql}" ` +
        `"host=127.0.0.1 port=${node.routerPort} user=app sslmode=verify-full sslrootcert=${node.directory}/ca.crt"`,
    );
  const untilArchived = (node: InitMachine, afterMs: number): Promise<void> =>
    eventually("the archive has the present", async () => {
      const { archive }: BackupsJson = JSON.parse(await ctl(node, "backup list --json"));
      return String(Boolean(archive?.restorable_from_ms) && (archive?.archived_at_ms ?? 0) > afterMs);
    }, /true/);
  /** Waits until the repository has this version of the cluster's configuration. */
  const untilRecorded = (number: number): Promise<void> =>
    eventually(`record ${number} is there`, () => run(`ls ${target.path}/*/cluster/*${number}-*.b`));
  /** Runs the runbook's restore command on the first new machine, with `changes` substituted. */
  const restore = (changes: Record<string, string>, code = 0): Promise<string> => {
    const command = docBlock("docs/runbooks/point-in-time-recovery.md#restore", {
      "s3://backups/shop": target.path,
      "/media/safe": root,
      ...changes,
    });
    return run(`${command.trim()} ${first.flags}`, code);
  };

  await run(
    `pgraft init ${old.flags} --cluster-name shop --postgresql-superuser boss --backup-repository ${target.path} ` +
      "--backup-encrypt --backup-interval 0 --backup-test-interval 0 --set 'postgresql.hba.door=host all all all trust'",
  );
  const firstNode = serve(old);
  await run(`cp ${old.directory}/first_user.password password`);
  await eventually(
    "it writes",
    () => asApp(old, "create table if not exists ledger as select generate_series(1, 5) as n"),
  );

  // One key is written before the base backup, and one after it. The rest precedes the recovery target too.
  await ctl(old, "kv put early 1");
  await eventually("a backup is made", () => ctl(old, "backup create"));
  await ctl(old, "kv put late 2");
  await asApp(old, "insert into ledger values (6)");
  const [token] = /pgraft_\S+/.exec(await ctl(old, "token create grafana --permission read")) ?? [];
  await ctl(old, "config set work_mem=7MB synchronous_mode=strict failover_timeout=20s");
  await ctl(old, "config set --unset hba.door");
  const recoveryTarget = new Date();
  await untilRecorded(4);

  // The restore must undo these changes.
  await ctl(old, "token revoke grafana");
  await ctl(old, "config set work_mem=9MB synchronous_mode=quorum");
  await asApp(old, "delete from ledger");
  await untilArchived(old, Date.now());
  await untilRecorded(6);

  // Keep only the backup key, and the old secret for comparison.
  await run(`cp ${old.directory}/data/backup_keys .; cp ${old.directory}/secret old_secret`);
  await run(`pgraft stop --postgres --config ${old.config}`);
  await firstNode.ended;
  await Deno.remove(old.directory, { recursive: true });

  await t.step("a wrong key or time leaves the machine empty", async () => {
    await Deno.writeTextFile(join(root, "wrong"), generateBackupKey().secret, { mode: 0o600 });
    assertMatch(await restore({ backup_keys: "wrong" }, 1), /unknown key/);
    assertMatch(await restore({ latest: "2020-01-01T00:00Z" }, 1), /Cannot restore 2020/);
    assertEquals(await pathExists(first.directory), false);
  });

  await t.step(
    "a restore under another name reports that backups are disabled, and suggests no backup setup",
    async () => {
      const rehearsal = machine("rehearsal");

      const output = await run(
        `pgraft restore --repository ${target.path} --backup-key-file backup_keys --to latest ` +
          `--cluster-name rehearsal ${rehearsal.flags}`,
      );

      assertMatch(output, BACKUP.none);
      assertEquals(output.match(/.*backup setup.*/), null);
    },
  );

  const printed = await restore({ latest: recoveryTarget.toISOString() });

  await t.step("the restore reports what was restored and what was not", async () => {
    for (
      const expected of [
        /with synchronous mode strict/,
        /revoked after the recovery target.*: grafana/,
        /keys: 1$/m,
        /^Not restored: /m,
      ]
    ) {
      assertMatch(printed, expected);
    }
    assertNotEquals(await run(`cat ${first.directory}/secret`), await run("cat old_secret"));
    assertMatch(await Deno.readTextFile(first.config), /^name = shop$[^]*^encrypt = true$/m);
  });

  await t.step("two nodes join with the printed commands, and the application finds its ledger", async () => {
    serve(first);
    const tokens = printed.match(/(?<=--join )\S+/g) ?? [];
    for (const [index, other] of [second, third].entries()) {
      await run(`pgraft init --join ${tokens[index]} ${other.flags}`);
      serve(other);
    }

    await eventually("two standbys stream", () => ctl(first, "status"), / {2}streaming[^]* {2}streaming/);
    await eventually(
      "it reads",
      () => asApp(third, "select sum(n), current_setting('work_mem') from ledger"),
      /^21\|7MB/,
    );
    await asApp(second, "insert into ledger values (7)");
  });

  await t.step(
    "settings and tokens are those of the recovery target, and key-value data is that of the backup",
    async () => {
      const config = await ctl(second, "config show");
      assertMatch(config, /synchronous_mode\W+strict/);
      assertMatch(config, /failover_timeout\W+20 ?s/);
      assertEquals(config.includes("hba.door"), false);

      await run(`umask 077; echo ${token} > token`);
      const api = `--api https://${third.api} --ca-file ${third.directory}/ca.crt --token-file token`;
      assertMatch(await run(`pgraft ctl ${api} status`), /shop/);

      assertEquals((await ctl(third, "kv get early")).trim(), "1");
      assertMatch(await ctl(third, "kv get late || true"), /does not exist/);
    },
  );

  await t.step("the restored cluster takes backups", async () => {
    await eventually("a backup is made", () => ctl(first, "backup create"));
  });
});

Deno.test(needing("the backup guide works on a cluster created by init", "minio"), async (t) => {
  await using target = await createTestRepository();
  await using s3 = await startS3Server();
  await using shell = await openInitShell();
  const { root } = target;
  await Deno.writeTextFile(
    join(root, "s3-credentials"),
    `aws_access_key_id = ${s3.accessKeyId}\naws_secret_access_key = ${s3.secretAccessKey}\n`,
    { mode: 0o600 },
  );
  await installProgram(target);

  let member = shell.machine("old");
  await shell.run(`pgraft init ${member.flags} --postgresql-first-database shop`);
  await shell.run(`cp ${member.directory}/first_user.password password`);
  const firstNode = shell.serve(member);
  /** Replaces the guide's paths and addresses with this test's. */
  const localized = (script: string): string =>
    Object.entries({
      "/mnt/backups/shop": target.path,
      "/media/safe": root,
      "/var/lib/pgraft": `${member.directory}/data`,
      "-h db1 -p 7432": `-h 127.0.0.1 -p ${member.routerPort}`,
      "/srv/copy start": `copy -o "-h '' -k ${root} -p 5432" start`,
      "/srv/copy": "copy",
    }).reduce((text, [from, to]) => text.replaceAll(from, to), script);
  const programs = dirname(findProgram("pg_dump"));

  await followBackupGuide(t, {
    async onMember(script): Promise<string> {
      const variables = `export PGRAFT_CONFIG=${member.config} PGPASSWORD=$(cat password) PATH=${programs}:$PATH`;
      return (await shell.run(`${variables}\n${localized(script)}`)).trim();
    },
    async elsewhere(script): Promise<string> {
      await chownToNodeUser(join(root, "backup_keys"));
      return await runWithoutNode(
        target,
        `unset PGRAFT_BACKUP_REPOSITORY PGRAFT_BACKUP_KEY_FILE\n${localized(script)}`,
      );
    },
    s3: { endpoint: s3.directEndpoint, region: s3.region },
    nodeFlags: `${shell.machine("unverified").settings} --address 127.0.0.1 --dir ${root}/unverified`,
    async destroy(): Promise<void> {
      await shell.run(`pgraft stop --postgres --config ${member.config}`);
      await firstNode.ended;
      await Deno.remove(member.directory, { recursive: true });
    },
    async comeBack(line): Promise<void> {
      member = shell.machine("new");
      // Root trusts no key that another user can change.
      await shell.run(`chown $(id -u) ${root}/backup_keys\n${localized(line)} ${member.flags}`);
      shell.serve(member);
    },
  });
});

Deno.test(
  needing("the examples of restore --help work as printed, from S3 on an empty machine", "minio"),
  async () => {
    await using s3 = await startS3Server();
    await using shell = await openInitShell();
    const { run, serve, machine } = shell;
    const [old, first, second] = [machine("old"), machine("a"), machine("b")];
    const repository = `s3://${s3.bucket}/shop`;
    const flags =
      `--backup-s3-endpoint ${s3.directEndpoint} --backup-s3-region ${s3.region} --backup-s3-credentials-file credentials`;
    const { ctl, eventually } = helpersOf(shell);

    await run(
      `printf 'aws_access_key_id = %s\\naws_secret_access_key = %s\\n' ${s3.accessKeyId} ${s3.secretAccessKey} >credentials`,
    );
    await run(`chmod 600 credentials; pgraft init ${old.flags}`);
    const firstNode = serve(old);
    await eventually("it writes", () => ctl(old, "sql query 'create table if not exists ledger as select 7 as n'"));
    await ctl(old, `backup setup ${repository} ${flags.replaceAll("--backup-", "--").replace("-file", "")} --yes`);
    await eventually("it has a backup", () => ctl(old, "backup list"), BACKUP.restorable);

    // The help has exactly two examples. Try the preview while the cluster still runs.
    const [restore = "", preview = "", ...others] = [
      ...(await run("pgraft restore --help")).matchAll(/\$ (pgraft .*)/g),
    ].map(([, line]) => line);
    assertEquals(others, []);
    const line = `${preview.replace("14:05:30", new Date().toISOString())} --dry-run --config ${old.config}`;
    await ctl(old, "sql query 'create table later ()'");
    await eventually("the preview works", () => run(line), RESTORE.possible);

    // Copy the key as if to a USB stick, whose files are world-writable.
    await run(
      `install -m 666 -o nobody ${old.directory}/data/backup_keys .; pgraft stop --postgres --config ${old.config}`,
    );
    await firstNode.ended;

    const printed = await run(`${restore.replace("s3://backups/shop", repository)} ${first.flags} ${flags}`);
    await run("rm credentials backup_keys");
    serve(first);
    await eventually("it has the row", () => ctl(first, "sql query 'table ledger'"), /7/);

    const [token] = /--join (\S+)/.exec(printed)?.slice(1) ?? [];
    await run(`pgraft init --join ${token} ${second.flags}`);
    serve(second);
    await eventually("the second node is a standby", () => ctl(second, "status"), /standby|replica/);
    await eventually("a backup is made", () => ctl(second, "backup create"));
    await eventually("backups are healthy", () => ctl(second, "backup list --json"), /"problems": \[\]/);
  },
);
