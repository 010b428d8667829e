import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { existsSync } from "node:fs";
import { basename } from "node:path";
import { present } from "../../../base/mod.ts";
import {
  backupKeys,
  encodeWalHistory,
  historyKey,
  type ObjectStore,
  parseWalHistory,
  readHistories,
  storeOfArchive,
} from "../../../pg/backup/archive/mod.ts";
import { readStoredKeys } from "../../../server/backup/key_files.ts";
import { withEncoding } from "../../../server/backup/repository/encoding.ts";
import { Envelopes } from "../../../server/backup/repository/envelope.ts";
import { MARKER_KEY } from "../../../server/backup/repository/marker.ts";
import { createDirectoryStore } from "../../../server/backup/storage/directory.ts";
import { xmlTexts } from "../../../server/backup/storage/s3_responses.ts";
import { TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import type { S3Server } from "../../kits/s3/mod.ts";
import { addFirewallRule, clearFirewall, hasFirewallMatched, switchOver } from "../faults.ts";
import { note } from "../observer.ts";
import type { Replays } from "../replay.ts";
import { asPostgres, type Host, PGDATA, PORTS, SHARED_DIR } from "../testbed/host.ts";
import { GATEWAY, type Testbed, waitFor } from "../testbed/testbed.ts";
import {
  backUpToDirectory,
  backUpToS3,
  expectCompleteRestore,
  readBackups,
  sharedPath,
  withRepository,
} from "./repository.ts";

const SWITCH_WAL = "select pg_logical_emit_message(true, 'load', 'x'); select pg_switch_wal()";
const SELECT_TIMELINE = "select ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int";
const BACKLOG_SEGMENTS = 4;
/** Archiving is reported as late after 70 s, which is longer than `expectFinding()` waits. */
const HANG_MS = 40_000;
const TIMED_OUT_EXIT_CODE = 124;

/** Starts the WAL ten 32 MB segments before 1/0, where the segment names roll over. */
const WRAP_INITDB = `
cd /opt/testbed/postgresql
mv initdb initdb.real
cat >initdb <<'END'
#!/bin/sh -e
"$0.real" "$@"
[ "$1" != -D ] || "$(dirname "$0")/pg_resetwal" -l 000000010000000000000076 "$2"
END
chmod 755 initdb`;

function blockS3(host: Host, { endpoint }: S3Server): Promise<void> {
  return addFirewallRule(host, `ip saddr ${GATEWAY} tcp sport ${new URL(endpoint).port}`);
}

async function listObjects(s3: S3Server): Promise<string[]> {
  const response = await s3.request("GET", `${s3.bucket}?list-type=2`);
  assert(response.ok, "the bucket is listed");
  return xmlTexts(await response.text(), "Key");
}

/** Opens an archive in a directory of the shared disk, with the operator's copy of the key. */
async function openArchive(testbed: Testbed, directory: string, id: string): Promise<ObjectStore> {
  const keys = await readStoredKeys(testbed.sharedDisk.path);
  const envelopes = new Envelopes(() => ({ keys, encrypts: false, waivers: null }));
  const files = createDirectoryStore(sharedPath(testbed, directory), new AbortController().signal);
  return storeOfArchive(withEncoding(files, { compress: true, envelopes }), id);
}

export const REPLAYS: Replays = {
  "backups/externally-restored-standby": {
    setUp: (testbed) => testbed.ctl("config set hba.backup='host replication postgres all scram-sha-256' --yes"),
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await standby.sh("systemctl stop pgraft");
      await standby.shAsPostgres(`
        rm -r ${PGDATA}
        PGPASSWORD='${TEST_PASSWORD}' pg_basebackup -h ${primary.address} -U postgres -D ${PGDATA} --checkpoint=fast`);
      await scene.verifyFault(
        "the data directory is a backup of a running primary",
        () => standby.sh(`test -e ${PGDATA}/backup_label; pg_controldata ${PGDATA} | grep 'in production'`),
      );
      await standby.sh("systemctl start pgraft");
      await scene.expectWrites();
      await waitFor(
        "the standby is streaming",
        async () => await standby.sql("select status from pg_stat_wal_receiver") === "streaming",
      );
      await testbed.untilHealthy();
    },
  },

  "backups/unarchived-wal-at-failover": withRepository(backUpToS3, async (scene, repository) => {
    const { testbed, primary } = scene;
    await blockS3(primary, repository.s3);
    for (let count = 0; count < BACKLOG_SEGMENTS; count++) {
      await scene.expectWrites();
      await primary.sql(`${SWITCH_WAL}; checkpoint`);
    }
    await scene.verifyFault("several segments are not archived", async () => {
      const { lsn } = present((await readBackups(testbed)).archive, "an archive");
      const isBehind = await primary.sql(`select pg_current_wal_lsn() - '${lsn}'::pg_lsn > pg_size_bytes('32MB')`);
      return isBehind === "t" && await hasFirewallMatched(primary);
    });
    await primary.kill();
    await scene.expectNewPrimary();
    await primary.powerOn();
    await clearFirewall(primary);
    await testbed.untilHealthy();
    await expectCompleteRestore(scene, repository, repository.firstBackup);
  }),

  "backups/orphaned-timeline-history": withRepository(backUpToDirectory, async (scene, repository) => {
    const { testbed, primary, standby } = scene;
    const id = basename(repository.archivePath);
    const timeline = Number(await primary.sql(SELECT_TIMELINE));
    const forkLsn = await primary.sql("select pg_current_wal_flush_lsn()");
    const history = parseWalHistory(timeline + 1, `${timeline}\t${forkLsn}\tno recovery target specified\n`);
    const key = historyKey(timeline + 1);
    // This is what a promoted copy would archive. It is staged, so that the repository gets no file that root owns.
    await (await openArchive(testbed, SHARED_DIR, id)).create(key, encodeWalHistory(history));
    await primary.sh(`cd ${SHARED_DIR}/${id}; chown postgres: ${key}; mv ${key} ${repository.archivePath}/${key}`);
    await scene.verifyFault(
      "the archive has a higher timeline than the primary",
      async () => (await readHistories(await openArchive(testbed, repository.location, id))).has(timeline + 1),
    );

    await standby.sh("systemctl stop pgraft; systemctl start pgraft");
    await scene.expectWrites();
    await testbed.untilHealthy();
    await expectCompleteRestore(scene, repository);

    await primary.kill();
    await scene.expectNewPrimary();
    await primary.powerOn();
    await testbed.untilHealthy();
    await expectCompleteRestore(scene, repository);
  }),

  "backups/restore-across-timelines": withRepository(backUpToDirectory, async (scene, repository) => {
    const { firstBackup } = repository;
    for (const [index, target] of scene.standbys.entries()) {
      await switchOver(scene.testbed, target);
      await scene.verifyFault(
        `${target.name} has started a timeline after the backup`,
        async () => Number(await target.sql(SELECT_TIMELINE)) > firstBackup.timeline + index,
      );
      await scene.expectWrites();
    }
    await expectCompleteRestore(scene, repository, firstBackup);
  }),

  "backups/nondefault-wal-segment-size": {
    initFlags: () => "--postgresql-initdb-options=--wal-segsize=32",
    prepare: (host) => host.sh(WRAP_INITDB),
    ...withRepository(backUpToDirectory, async (scene, repository) => {
      const { primary } = scene;
      const { firstBackup } = repository;
      assertEquals(await primary.sql("show wal_segment_size"), "32MB");
      assert(/^0\/[EF]\w{7}$/.test(firstBackup.start_lsn), `${firstBackup.start_lsn} is shortly before 1/0`);
      await scene.verifyFault(
        "the segment names have rolled over since the backup",
        async () => (await primary.sql(SWITCH_WAL)).startsWith("1/"),
      );
      await scene.expectWrites();
      await expectCompleteRestore(scene, repository, firstBackup);
    }),
  },

  "backups/space-in-backup-path": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      const path = `${SHARED_DIR}/database backups`;
      await primary.sh(`mkdir '${path}'`);
      await scene.verifyFault("the directory's name has a space", () => existsSync(sharedPath(testbed, path)));
      const repository = await backUpToDirectory(testbed, path);
      await primary.sh(`test -e '${repository.archivePath}/${backupKeys(repository.firstBackup.id).manifest}'`);
      await scene.expectWrites();
      await expectCompleteRestore(scene, repository);
    },
  },

  "backups/hung-backup-directory": withRepository(backUpToDirectory, async (scene, repository) => {
    const { testbed, primary } = scene;
    await testbed.sharedDisk.set("hang");
    const pid = await primary.spawn(`exec touch ${SHARED_DIR}/test-write`);
    await scene.verifyFault("a write hangs", async () => await primary.sh(`ps -o state= ${pid}`) === "D");
    await scene.hold(HANG_MS);
    await scene.expectFinding(/^backup_(behind|upload) /);
    await scene.expectWrites();
    await testbed.sharedDisk.set("ok");
    await expectCompleteRestore(scene, repository, repository.firstBackup);
  }),

  "backups/s3-throttling": withRepository(backUpToS3, async (scene, repository) => {
    const rejected = new Set<string>();
    repository.s3.throttle((line) => {
      const folder = /^PUT \S+\/(wal|base)\//.exec(line)?.[1];
      if (folder) rejected.add(folder);
      return folder !== undefined;
    });
    const backup = scene.primary.trySh("pgraft ctl backup create --full 2>&1");
    await scene.verifyFault("uploads of WAL and of the backup are rejected", () => rejected.size === 2);
    await scene.hold();
    await scene.expectWrites();
    repository.s3.throttle(() => false);
    note((await backup).stdout);
    // The first restore needs the throttled backup, if it succeeded. The second needs all throttled WAL.
    await expectCompleteRestore(scene, repository);
    await expectCompleteRestore(scene, repository, repository.firstBackup);
  }),

  "backups/crash-during-backup": withRepository(backUpToDirectory, async (scene, repository) => {
    const { testbed, primary } = scene;
    await testbed.ctl("backup setup --max-rate 1MB");
    await primary.spawn("pgraft ctl backup create --full");
    const job = await waitFor(
      "the backup has started",
      async () => (await readBackups(testbed)).jobs.find(({ state }) => state === "assigned" || state === "running"),
    );
    const { part, manifest } = backupKeys(job.id);
    const isStored = (key: string): boolean => existsSync(sharedPath(testbed, `${repository.archivePath}/${key}`));
    await waitFor("the first data is stored", () => isStored(part(0)));
    await primary.kill();
    await scene.verifyFault("the backup is incomplete", () => !isStored(manifest));

    await scene.expectNewPrimary();
    await waitFor(
      "the backup has failed",
      async () => (await readBackups(testbed)).jobs.some(({ id, state }) => id === job.id && state === "failed"),
    );
    await testbed.ctl("backup setup --max-rate 0");
    await testbed.ctl("backup create");
    const next = present((await readBackups(testbed)).backups.at(-1), "a backup");
    assertNotEquals(next.id, repository.firstBackup.id);
    await expectCompleteRestore(scene, repository, next);
    await primary.powerOn();
  }),

  "backups/bucket-lifecycle-expiry": withRepository(backUpToS3, async (scene, repository) => {
    const { testbed } = scene;
    const { s3 } = repository;
    // A claim is written every minute, so a lifecycle rule never reaches the current one.
    const expired = (await listObjects(s3)).filter((key) => !key.includes("/claims/"));
    const marker = present(expired.find((key) => key.endsWith(MARKER_KEY)), "the repository's marker");
    await testbed.ctl("backup create");
    const { backups } = await readBackups(testbed);
    for (const key of expired) assert((await s3.request("DELETE", `${s3.bucket}/${key}`)).ok, `${key} is deleted`);
    await scene.verifyFault(
      "the only full backup is deleted",
      async () => !(await listObjects(s3)).some((key) => key.includes(backupKeys(repository.firstBackup.id).folder)),
    );

    await waitFor("pgraft has noticed and replaced the marker", async () => (await listObjects(s3)).includes(marker));
    await scene.handle(/^backup_history_damaged .*missing/, /delete the older backups/, async () => {
      for (const { id } of backups.toReversed()) await testbed.ctl(`backup delete ${id} --yes`);
    });
    await expectCompleteRestore(scene, repository);
  }),

  "backups/failover-without-repository": withRepository(backUpToS3, async (scene, repository) => {
    const { testbed, primary, standby } = scene;
    for (const host of testbed.nodes) await blockS3(host, repository.s3);
    const connect = `timeout 2 bash -c ': </dev/tcp/${GATEWAY}/${new URL(repository.s3.endpoint).port}'`;
    await scene.verifyFault(
      "connections to the repository time out",
      async () => (await standby.trySh(connect)).code === TIMED_OUT_EXIT_CODE,
    );
    await primary.kill();
    await scene.expectNewPrimary();
    await primary.powerOn();
    for (const host of testbed.nodes) await clearFirewall(host);
    await expectCompleteRestore(scene, repository, repository.firstBackup);
  }),

  "backups/repository-out-of-space": withRepository(backUpToDirectory, async (scene, repository) => {
    const { testbed, primary } = scene;
    await testbed.sharedDisk.set("full");
    const write = asPostgres(`head -c 1M /dev/zero >>${SHARED_DIR}/test-write`);
    await scene.verifyFault(
      "the disk is full",
      async () => (await primary.trySh(write)).stderr.includes("No space left"),
    );
    for (let count = 0; count < BACKLOG_SEGMENTS; count++) {
      await scene.expectWrites();
      await primary.sql(`${SWITCH_WAL}; checkpoint`);
    }
    await scene.hold();
    await scene.expectFinding(/^backup_upload /);
    await scene.expectWrites();
    await testbed.sharedDisk.set("ok");
    await expectCompleteRestore(scene, repository, repository.firstBackup);
  }),

  "backups/migration-truncates-tables": withRepository(backUpToDirectory, async (scene) => {
    const { testbed, primary } = scene;
    await primary.sql(`
      create table teams (id int primary key);
      create table tickets (team int references teams, title text);
      grant all on teams, tickets to app;
      insert into teams select generate_series(1, 100);
      insert into tickets select id, md5(id::text) from teams`);
    const selectTickets = "select string_agg(id || title, ' ' order by id) from teams join tickets on team = id";
    const tickets = await primary.sql(selectTickets);
    await scene.expectWrites();
    const time = new Date().toISOString();
    await scene.expectWrites();
    await primary.sql("truncate teams cascade");
    for (const host of testbed.nodes) {
      await scene.verifyFault(
        `${host.name} has lost the rows`,
        async () => await host.sql("select count(*) from tickets") === "0",
      );
    }
    await scene.expectWrites();

    const pid = await primary.spawn(`exec pgraft ctl backup restore --time ${time}`);
    const dump = await waitFor("the copy is ready", () => /pg_dump -h \S+ -p \d+ -U postgres/.exec(primary.log())?.[0]);
    await primary.sh(`
      set -o pipefail
      export PGPASSWORD='${TEST_PASSWORD}'
      ${dump} --data-only -t teams -t tickets postgres |
        psql -v ON_ERROR_STOP=1 -h ${primary.address} -p ${PORTS.readWrite} -U app postgres`);
    assertEquals(await primary.sql(selectTickets), tickets);
    await scene.expectWrites();
    await primary.sh(`kill -INT ${pid}`);
  }),
};
