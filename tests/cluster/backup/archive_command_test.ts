/**
 * Tests that a user's own `archive_command` receives every WAL file across failovers and switchovers.
 *
 * Each node saves the segments that the command has not taken yet in a directory, its backlog, so that it can pass them
 * on if it becomes the primary. pgraft's own backups go to a separate repository, if there is one.
 *
 * The command first sources a file named `mode`, through which a test makes it fail or hang. A ledger, a client that
 * remembers which rows were acknowledged, writes throughout. The steps of a test share a cluster, and run in order.
 * Each leaves the command working. Most end in `untilFullyArchived()`, which fails unless the command receives every
 * segment and history file since the start of the test.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, numbersBetween, pathExists, present, removeIfExists } from "../../../base/mod.ts";
import { parseWalHistory, timelineOfSegment } from "../../../pg/backup/archive/mod.ts";
import { historyFileName, segmentOfName, walSegmentName } from "../../../pg/instance/mod.ts";
import { runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  finishSegments,
  onPrimary,
  type TestRepository,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import {
  commandLineOf,
  type Ledger,
  type PgCluster,
  type PgNode,
  startLedger,
  type WireConnection,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { configurePgBackRest, REPLICATION_RULE, withRecoveredCopy } from "../../kits/postgres/pgbackrest_kit.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { findProgram, hasProgram } from "../../kits/programs.ts";
import { orderedSteps } from "../../kits/steps.ts";

const SEGMENT_BYTES = 16 * 1024 ** 2;
/** So many new rows prove that clients can write. */
const ROWS = 5;
/** A day is longer than any test. */
const HANG = "sleep 86400";
/** Shell code that runs before the real command, for each way in which it can behave. */
const MODES = {
  works: "",
  fails: "exit 1",
  // It ignores the signals with which PostgreSQL would end it.
  hangs: `trap '' INT TERM QUIT; ${HANG}`,
  // It stores the file, but never reports success.
  hangsAfterwards: `trap '${HANG}' EXIT`,
};
/** A former primary's slots for the others would keep the WAL that the backlog is meant to keep. */
const RELEASE_SLOTS = `
select pg_replication_slot_advance(slot_name, pg_last_wal_replay_lsn()) from pg_replication_slots
where slot_name ~ '^pgraft_[0-9]+$' and not active and restart_lsn < pg_last_wal_replay_lsn()`;
const HAS_PGBACKREST = hasProgram("pgbackrest");

/** What the steps of a test share. */
interface Scene {
  readonly cluster: PgCluster;
  readonly ledger: Ledger;
  /** The command stores its files somewhere in the folder `repo` of this directory. */
  readonly root: string;
  /** The segment that was written when the test began. */
  readonly firstSegment: string;
}

type Step = readonly [name: string, run: (scene: Scene) => Promise<unknown>];

/** `buildBacklog()` makes the command fail until the standbys have an unarchived segment only in their backlogs. */
const PRIMARY_CHANGES: readonly Step[] = [
  ["the backlog is archived after a failover", async (scene) => {
    await buildBacklog(scene);

    await printDowntime(scene, "Failover, command fails", () => failOver(scene));

    await untilFullyArchived(scene);
  }],
  ["the backlog is archived after a switchover", async (scene) => {
    await buildBacklog(scene);

    await printDowntime(scene, "Switchover, command fails", () => switchOver(scene));

    await untilFullyArchived(scene);
  }],
  ["the backlog is archived after two changes of primary in a row", async (scene) => {
    await buildBacklog(scene);

    await switchOver(scene);
    await writeSegments(scene);
    await failOver(scene);

    await untilFullyArchived(scene);
  }],
  ["the backlog is archived after a switchover to a node that was cloned since", async (scene) => {
    await buildBacklog(scene);
    const clone = await recloneStandby(scene);

    await switchOver(scene, clone);

    await untilFullyArchived(scene);
  }],
  ["a switchover terminates a hanging command instead of waiting for it", async (scene) => {
    const { primary, commandPid } = await untilHanging(scene, "hangs");
    const archiver = await onPrimary(scene.cluster, "select pid from pg_stat_activity where backend_type = 'archiver'");

    await printDowntime(scene, "Switchover, command hangs", () => switchOver(scene));

    assertEquals(primary.processes().includes(commandPid), false);
    // A stop that had waited until its deadline would have killed the postmaster, which then logs nothing.
    const serverLog = await runAsNodeUser("sh", "-c", `cat ${primary.agent.directory}/run/server.log*`);
    assertMatch(serverLog, new RegExp(`archiver process \\(PID ${archiver}\\) was terminated`));
  }],
  ["the next primary archives what the hanging command has left", untilFullyArchived],
  ["a hanging command is terminated after a crash of the postmaster", async (scene) => {
    const { primary, commandPid } = await untilHanging(scene, "hangs");
    // An epoch is one primary's term of office.
    const { epoch } = await scene.cluster.untilWritable();

    await printDowntime(scene, "Crash of the postmaster, command hangs", () => {
      primary.killPostmaster();
      return scene.cluster.untilWritable(epoch);
    });
    await scene.cluster.settled();

    assertEquals(primary.processes().includes(commandPid), false);
  }],
  ["the archive is complete after that crash", untilFullyArchived],
];

async function untilBacklogsEmpty({ cluster }: Scene): Promise<void> {
  await until(async () => {
    for (const { agent } of cluster.nodes) assertEquals(await listNames(join(agent.directory, "wal_backlog")), []);
  }, { what: "the backlogs are empty" });
}

const SKIP_NOTE = HAS_PGBACKREST ? "" : " (skipped: pgbackrest is not installed)";

Deno.test({
  name: `archive_command with pgBackRest, and no pgraft repository${SKIP_NOTE}`,
  ignore: !HAS_PGBACKREST,
}, async (t) => {
  await using repository = await createTestRepository();
  const { root } = repository;
  const pgBackRest = await configurePgBackRest(root);

  await runSteps(t, { root, flags: {} }, pgBackRest.archiveCommand, [
    ["pgBackRest takes a base backup", ({ cluster }) =>
      until(async () => {
        const { primary } = await cluster.settled();
        await pgBackRest.runOn(primary, "stanza-create");
        await pgBackRest.runOn(primary, "backup");
      }, { what: "pgBackRest makes a backup", longestPauseMs: 1000 })],
    ...PRIMARY_CHANGES,
    ["no backlog is left on the nodes", untilBacklogsEmpty],
    ["pgBackRest finds its archive intact", async (scene) => {
      await scene.ledger.stop();
      await untilFullyArchived(scene);

      const report = await pgBackRest.run("verify", "--output=text", "--verbose");

      assertMatch(report, /^status: ok/m);
    }],
    ["pgBackRest restores every acknowledged row", async (scene) => {
      const copy = join(root, "copy");

      await pgBackRest.run("restore", `--pg1-path=${copy}`);

      await withRecoveredCopy(copy, (session) => assertHasLedger(scene, session));
    }],
  ]);
});

async function skipsRejectedDuplicate(scene: Scene): Promise<void> {
  // The command stores a file but never reports success, so the next primary offers that file again.
  await untilHanging(scene, "hangsAfterwards");

  await switchOver(scene);

  await untilFullyArchived(scene);
}

async function givesUpRejectedDuplicate(scene: Scene): Promise<void> {
  await until(async () => {
    await untilFullyArchived(scene);
    return /code=archive_command_file_rejected/.exec(scene.cluster.output());
  }, { what: "the duplicate is given up", timeoutMs: BACKUP_WAIT_MS });
}

async function keepsWalWhileCommandFails(scene: Scene): Promise<void> {
  await buildBacklog(scene);
  // Now the repository has these segments, and only the command lacks them.
  await untilRestorable(scene.cluster);

  await writeSegments(scene);
  await failOver(scene);

  await untilFullyArchived(scene);
}

async function keepsWalWhileRepositoryIsBlocked(scene: Scene, repository: TestRepository): Promise<void> {
  const { cluster } = scene;
  await repository.setBlocked(true);
  await untilRecycled(scene, await currentSegment(cluster), () => Promise.resolve(cluster.nodes));

  await switchOver(scene);
  await scene.ledger.stop();
  await untilFullyArchived(scene);

  await repository.setBlocked(false);
  assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
}

Deno.test("an archive_command that rejects duplicates, alongside a pgraft repository", async (t) => {
  await using repository = await createTestRepository();
  const repo = join(repository.root, "repo");
  const copy = join(repository.root, "copy");
  await runAsNodeUser("mkdir", repo);
  // Fails if the file exists. Otherwise it copies it under a temporary name, the PID of the shell, and renames it.
  const command = `test ! -f ${repo}/%f && cp %p ${repo}/$$ && mv ${repo}/$$ ${repo}/%f`;

  await runSteps(t, repository, command, [
    ["a base backup is taken for each archive", async ({ cluster }) => {
      await untilRestorable(cluster);
      const { primary } = await cluster.settled();
      await runAsNodeUser(
        findProgram("pg_basebackup"),
        `--dbname=postgres://postgres@127.0.0.1:${primary.port}`,
        `--pgdata=${copy}`,
        "--wal-method=none",
        "--checkpoint=fast",
      );
    }],
    ["archiving continues after the command rejects a duplicate", skipsRejectedDuplicate],
    ["pgraft logs that it stops offering the duplicate", givesUpRejectedDuplicate],
    ["checkpoints remove no WAL while the command fails", keepsWalWhileCommandFails],
    [
      "checkpoints remove no WAL while the repository is blocked",
      (scene) => keepsWalWhileRepositoryIsBlocked(scene, repository),
    ],
    ["the command's archive restores every acknowledged row", async (scene) => {
      await Deno.writeTextFile(join(copy, "postgresql.auto.conf"), `restore_command = 'cp ${repo}/%f %p'\n`, {
        append: true,
      });
      await runAsNodeUser("touch", join(copy, "recovery.signal"));

      await withRecoveredCopy(copy, (session) => assertHasLedger(scene, session));
    }],
    [
      "the repository restores every acknowledged row",
      (scene) =>
        withPreview(
          scene.cluster.node(1),
          "pgraft ctl backup restore --time latest",
          (session) => assertHasLedger(scene, session),
        ),
    ],
  ]);
});

/** Replaces the file atomically, since the command may be reading it. */
async function setMode(root: string, mode: keyof typeof MODES): Promise<void> {
  await Deno.writeTextFile(join(root, "mode.new"), MODES[mode]);
  await Deno.rename(join(root, "mode.new"), join(root, "mode"));
}

function currentSegment(cluster: PgCluster): Promise<string> {
  return onPrimary(cluster, "select pg_walfile_name(pg_current_wal_insert_lsn())");
}

/** Completes segments that contain acknowledged rows, and lets all nodes recycle what they can. */
async function writeSegments({ cluster, ledger }: Scene, count = 2): Promise<void> {
  for (let done = 0; done < count; done++) {
    await ledger.untilAcknowledged(ROWS);
    await finishSegments(cluster, 1);
    await onPrimary(cluster, "checkpoint");
    for (const node of await cluster.standbys()) {
      await until(() => node.queryLocally(`${RELEASE_SLOTS}; checkpoint`, BACKUP_WAIT_MS), {
        what: `node ${node.id} makes a restartpoint`,
      });
    }
  }
}

/** Keeps writing until these nodes have the segment in their backlog, and no longer in `pg_wal`. */
async function untilRecycled(scene: Scene, name: string, nodes: () => Promise<readonly PgNode[]>): Promise<void> {
  await writeSegments(scene, 1);
  await untilSaved(name, nodes);
  await until(async () => {
    await writeSegments(scene, 1);
    for (const { dataDir } of await nodes()) {
      if (await pathExists(join(dataDir, "pg_wal", name))) return null;
    }
    return true;
  }, { what: `${name} is recycled` });
}

async function untilSaved(name: string, nodes: () => Promise<readonly PgNode[]>): Promise<void> {
  await until(async () => {
    for (const { agent, id } of await nodes()) {
      const saved = await listNames(join(agent.directory, "wal_backlog"));
      assert(saved.some((file) => file.endsWith(name)), `node ${id} has ${saved}`);
    }
  }, { what: `${name} is in the backlogs` });
}

/** Makes the command fail until the standbys have recycled an unarchived segment. Returns that segment's name. */
async function buildBacklog(scene: Scene): Promise<string> {
  await setMode(scene.root, "fails");
  const name = await currentSegment(scene.cluster);
  await untilRecycled(scene, name, scene.cluster.standbys);
  return name;
}

/** A segment's name starts with its timeline, in eight hexadecimal digits. */
function timelineOf(segmentName: string): number {
  return parseInt(segmentName.slice(0, 8), 16);
}

/** The history files and segments that a recovery from the start of the test up to a segment needs. */
async function filesNeededUpTo({ cluster, firstSegment }: Scene, lastSegmentNumber: number): Promise<string[]> {
  const timeline = timelineOf(await currentSegment(cluster));
  const historyText = await onPrimary(cluster, `select pg_read_file('pg_wal/${historyFileName(timeline)}')`);
  const history = parseWalHistory(timeline, historyText);

  // numbersBetween() excludes its end.
  const historyFiles = numbersBetween(timelineOf(firstSegment) + 1, timeline + 1).map(historyFileName);
  const segments = numbersBetween(segmentOfName(firstSegment, SEGMENT_BYTES), lastSegmentNumber + 1).map((segment) =>
    walSegmentName(timelineOfSegment(history, segment, SEGMENT_BYTES), segment, SEGMENT_BYTES)
  );
  return [...historyFiles, ...segments];
}

/** Lets the command work, and waits until it has each segment and history file up to now. */
async function untilFullyArchived(scene: Scene): Promise<void> {
  const { cluster, root } = scene;
  await setMode(root, "works");
  const lastSegmentNumber = segmentOfName(await currentSegment(cluster), SEGMENT_BYTES);
  // An empty segment cannot be completed.
  await onPrimary(cluster, "select pg_logical_emit_message(true, 'test', '')");
  await finishSegments(cluster, 1);

  await until(async () => {
    const needed = await filesNeededUpTo(scene, lastSegmentNumber);
    const archived = await runAsNodeUser("find", join(root, "repo"), "-type", "f");
    // pgBackRest appends a checksum and the suffix of its compression.
    const missing = needed.filter((name) => !new RegExp(`/${name}(-\\w+\\.zst)?$`, "m").test(archived));
    assertEquals(missing, []);
  }, { what: "the command has all files", timeoutMs: 120_000, longestPauseMs: 500 });
}

/** Switches over to this node, or to any standby. Retries while the cluster is not ready for it. */
async function switchOver({ cluster }: Scene, to?: PgNode): Promise<void> {
  await until(async () => {
    const { primary } = await cluster.settled();
    if (primary === to) return;
    const answer = await post(primary, "/v1/switchover", to ? { target: to.id } : {});
    assertEquals(answer.kind, "ok", JSON.stringify(answer));
  }, { what: "a switchover succeeds", longestPauseMs: 1000 });
  await cluster.settled();
}

/** Kills the primary, waits for the failover, and lets the node rejoin. */
async function failOver({ cluster }: Scene): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await primary.kill();
  await cluster.untilWritable(epoch);
  primary.restart();
  await cluster.settled();
}

/** Waits until one run of the command hangs, and returns its process. Later runs work. */
async function untilHanging(scene: Scene, mode: keyof typeof MODES): Promise<{ primary: PgNode; commandPid: number }> {
  await setMode(scene.root, mode);
  await writeSegments(scene);
  const found = await until(async () => {
    const { primary } = await scene.cluster.settled();
    const commandPid = present(primary.processes().find((pid) => commandLineOf(pid).startsWith(HANG)), "the command");
    return { primary, commandPid };
  }, { what: "the command hangs" });
  await setMode(scene.root, "works");
  return found;
}

/** Deletes a standby's data and backlog, and returns it once it has been cloned again. */
async function recloneStandby({ cluster }: Scene): Promise<PgNode> {
  const standby = present((await cluster.standbys())[0], "a standby");
  await standby.kill();
  await removeIfExists(standby.dataDir);
  await removeIfExists(join(standby.agent.directory, "wal_backlog"));
  standby.restart();
  await until(() => standby.query("select"), { what: "the standby is cloned", timeoutMs: BACKUP_WAIT_MS });
  return standby;
}

/** Prints the longest time without an acknowledged row during a change. */
async function printDowntime({ ledger }: Scene, what: string, change: () => Promise<unknown>): Promise<void> {
  const from = ledger.rows().length;
  await ledger.untilAcknowledged(ROWS);
  await change();
  await ledger.untilAcknowledged(ROWS);
  const times = ledger.rows().slice(from).filter(({ outcome }) => outcome === "acknowledged").map(({ endMs }) => endMs);
  const gapMs = Math.max(...times.map((ms, at) => ms - (times[at - 1] ?? ms)));
  // deno-lint-ignore no-console
  console.log(`${what}: no writes for ${Math.round(gapMs)} ms`);
}

/** Checks that a restored server has every acknowledged row. */
async function assertHasLedger({ ledger }: Scene, session: WireConnection): Promise<void> {
  const { rows } = await session.query("select writer || '.' || number from ledger", BACKUP_WAIT_MS);
  const restored = new Set(rows.flat());
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
  const lost = acknowledged.filter(({ writer, number }) => !restored.has(`${writer}.${number}`));
  assertEquals(lost, []);
}

/** Starts a cluster with `command` as its `archive_command`, and runs the steps until one fails. */
async function runSteps(
  t: Deno.TestContext,
  { root, flags }: Pick<TestRepository, "root" | "flags">,
  command: string,
  steps: readonly Step[],
): Promise<void> {
  await setMode(root, "works");
  const parameters = { archive_mode: "on", archive_command: `. ${root}/mode && ${command}`, wal_keep_size: "0" };
  await withPgCluster({ flags, parameters, hba: [REPLICATION_RULE] }, async (cluster) => {
    await using ledger = startLedger({ hosts: cluster.hosts(), writers: 1, everyMs: 20 });
    const scene = { cluster, ledger, root, firstSegment: await currentSegment(cluster) };
    const step = orderedSteps(t);
    for (const [name, run] of steps) await step(name, () => run(scene));

    await step("no node has logged missing WAL", () => {
      assertNotMatch(cluster.output(), /code=archive_command_wal_missing|code=archive_wal_missing/);
    });
  });
}
