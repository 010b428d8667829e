/**
 * Tests that `recover` and a forced failover refuse to discard commits that the archive has and the survivor lacks,
 * unless `--skip-archive` is given.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { numbersBetween, present } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runWithNodeFlags,
  type TestRepository,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";

const AHEAD_OF_SURVIVOR = /contains commits up to .*(is ahead of|unknown to).*pgraft restore.*--skip-archive/s;
const severalListedMessage = (first: string | undefined, second: string | undefined): RegExp =>
  new RegExp(`several archives.*--archive.*${first}.*${second}`, "s");

const ROWS = 1000;
const WITNESS = 3;
const COUNT = "select count(*) from kept";

interface Disaster {
  readonly survivor: PgNode;
  readonly lost: readonly PgNode[];
  readonly archive: string | undefined;
  /** A time after the commits that the survivor has missed. */
  readonly committedAt: string;
}

/** Kills a standby. The other nodes then commit rows, fail over `failovers` times, and are all lost. */
async function loseAllButLaggingStandby(cluster: PgCluster, failovers: number): Promise<Disaster> {
  await onPrimary(cluster, "create table kept (n int)");
  const { archive } = await untilRestorable(cluster);
  const survivor = present((await cluster.standbys())[0], "a standby");

  await survivor.kill();
  await onPrimary(cluster, `insert into kept select generate_series(1, ${ROWS / 2})`);
  for (const _ of numbersBetween(0, failovers)) {
    const { primary, epoch } = await cluster.untilWritable();
    primary.killPostmaster();
    await cluster.untilWritable(epoch);
  }
  await onPrimary(cluster, `insert into kept select generate_series(1, ${ROWS / 2})`);
  const committedAt = new Date().toISOString();
  await onPrimary(cluster, "create table later ()");
  await untilRestorable(cluster);

  const lost = cluster.nodes.filter((node) => node !== survivor);
  for (const { agent } of lost) agent.freeze();
  await Promise.all(lost.map((node) => node.kill()));
  return { survivor, lost, archive: archive?.id, committedAt };
}

/** Asserts that the cluster lacks the skipped commits and records that, and that the archive still has them. */
async function assertSkipped(
  cluster: PgCluster,
  { survivor, committedAt, ...disaster }: Disaster,
): Promise<BackupsJson> {
  assertEquals(await onPrimary(cluster, COUNT), "0");
  const [record] = await cluster.history();
  assertMatch(record?.selection_reason ?? "", ARCHIVE.commitsSkipped);
  assert(record?.possible_loss);
  const listed = await untilRestorable(cluster);
  assertEquals(listed.archive?.gaps, []);

  const restores = [
    { time: committedAt, archive: disaster.archive, rows: ROWS },
    { time: "latest", archive: listed.archive?.id, rows: 0 },
  ];
  for (const { time, archive, rows } of restores) {
    const restored = await withPreview(
      survivor,
      `pgraft restore --preview --to ${time} --archive ${archive}`,
      (session) => session.query(COUNT),
    );
    assertEquals(restored.rows, [[`${rows}`]]);
  }
  return listed;
}

async function ctlOn(cluster: PgCluster, id: number, line: string): Promise<string> {
  const { code, out, err } = await runMain([
    "ctl",
    "--api",
    `${cluster.cluster.node(id).directory}/api.sock`,
    ...line.split(" "),
  ]);
  assertEquals(code, 0, out + err);
  return out;
}

function flagsOf(repository: TestRepository): Record<string, string> {
  return { ...repository.flags, "backup-test-interval": "0" };
}

for (const failovers of [0, 2]) {
  Deno.test(`recover refuses while the archive is ahead, with ${failovers} failovers in between`, async () => {
    await using repository = await createTestRepository();
    await withPgCluster({ flags: flagsOf(repository) }, async (cluster) => {
      const commands = await Promise.all(cluster.nodes.map(({ agent }) => localCommandOf(agent)));
      const disaster = await loseAllButLaggingStandby(cluster, failovers);
      const { survivor, lost } = disaster;
      const command = present(commands[survivor.id - 1], "the survivor");
      const line = `recover --lost ${lost.map(({ id }) => id)}`;

      // An unreadable archive might be ahead, so it is refused too.
      await repository.setBlocked(true);
      const refused = await command(line);
      assertEquals(refused.code, 1, refused.text);
      assertMatch(refused.text, /could not be read .*--skip-archive/);

      await repository.setBlocked(false);
      const ahead = await command(line);
      assertEquals(ahead.code, 1, ahead.text);
      assertMatch(ahead.text, AHEAD_OF_SURVIVOR);

      // Skipping the archive recovers the survivor into a new one.
      const recovery = await command(`${line} --skip-archive`);
      assertEquals(recovery.code, 0, recovery.text);
      survivor.restart();

      const { archive, backups } = await assertSkipped(cluster, disaster);
      assertNotEquals(archive?.id, disaster.archive);
      assertEquals(backups.map(({ parent }) => parent), [null]);
      await ctlOn(cluster, survivor.id, "backup verify -t 240");
      assertMatch(
        await runWithNodeFlags(flagsOfNode(survivor), "pgraft restore --preview --to latest", 1),
        severalListedMessage(disaster.archive, archive?.id),
      );

      // A lost node knows nothing of the recovery, but finds the new archive.
      await survivor.kill();
      const { id } = present(lost[0], "a lost node");
      const others = cluster.nodes.map(({ id }) => id).filter((other) => other !== id);
      const second = await present(commands[id - 1], "a node")(`recover --lost ${others}`);
      assertEquals(second.code, 1, second.text);
      assertMatch(second.text, ARCHIVE.continuedIn(archive?.id));
    });
  });

  Deno.test(`a forced failover refuses while the archive is ahead, with ${failovers} failovers in between`, async () => {
    await using repository = await createTestRepository();
    await withPgCluster({ flags: flagsOf(repository), size: 2, witness: true }, async (cluster) => {
      const disaster = await loseAllButLaggingStandby(cluster, failovers);
      const { survivor, lost } = disaster;
      survivor.restart();

      const line = `failover ${survivor.id} --allow-data-loss --yes`;
      await until(async () => {
        const { message } = await assertRejects(() => ctlOn(cluster, WITNESS, line), Error);
        return assertMatch(message, AHEAD_OF_SURVIVOR) ?? true;
      }, { what: "the survivor reports that the archive is ahead", timeoutMs: BACKUP_WAIT_MS });

      await repository.setBlocked(true);
      await assertRejects(() => ctlOn(cluster, WITNESS, line), Error, "add --skip-archive");
      assertMatch(await ctlOn(cluster, WITNESS, `${line} --skip-archive --dry-run`), /continues without/);
      await repository.setBlocked(false);

      // Unlike recover, a failover keeps the same archive.
      await ctlOn(cluster, WITNESS, `${line} --skip-archive`);
      assertEquals((await assertSkipped(cluster, disaster)).archive?.id, disaster.archive);

      // The former primary rejoins and drops the skipped rows.
      for (const node of lost) node.restart();
      await cluster.settled();
      for (const node of lost) {
        await until(async () => assertEquals((await node.query(COUNT)).rows, [["0"]]) ?? true, {
          what: "the old primary follows",
        });
      }
    });
  });
}
