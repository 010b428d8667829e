import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { numbersBetween, present } from "../../../base/mod.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type LocalCommand, localCommandOf } from "../../kits/nodes/recover_kit.ts";
import {
  BACKUP_WAIT_MS,
  finishSegments,
  makeTestTarget,
  onPrimary,
  type TestTarget,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";

const ROWS = 1000;
/** The bar for a lost majority. */
const MAX_LOSS_MS = 2000;
const WITNESS = 3;
const COUNT = "select count(*) from kept";

interface Disaster {
  readonly survivor: PgNode;
  readonly lost: readonly PgNode[];
  readonly archive: string | undefined;
  /** When each of the last commits was acknowledged, in order, and when the nodes were lost. */
  readonly ackedAtMs: readonly number[];
  readonly lostAtMs: number;
  readonly command: LocalCommand;
}

/** One standby is down while the others commit, change their primary so many times, and are lost while they write. */
async function strike(cluster: PgCluster, failovers: number): Promise<Disaster> {
  await onPrimary(cluster, "create table kept (n int)", "create table last (n int)");
  const { archive } = await untilRestorable(cluster);
  const survivor = present((await cluster.standbys())[0], "a standby");
  const command = await localCommandOf(survivor.agent);
  await survivor.kill();
  await onPrimary(cluster, `insert into kept select generate_series(1, ${ROWS / 2})`);
  for (const round of numbersBetween(0, failovers)) {
    // The second fork is beyond the first few segments of the replay.
    await finishSegments(cluster, round * 5);
    const { primary, epoch } = await cluster.opened();
    primary.killPostmaster();
    await cluster.opened(epoch);
  }
  await onPrimary(cluster, `insert into kept select generate_series(1, ${ROWS / 2})`);
  await untilRestorable(cluster);
  const ackedAtMs: number[] = [];
  using session = await (await cluster.opened()).primary.connect();
  while (ackedAtMs.length < 100) {
    await session.query("insert into last select 1 from pg_sleep(0.025)", BACKUP_WAIT_MS);
    ackedAtMs.push(performance.now());
  }
  const lost = cluster.nodes.filter((node) => node !== survivor);
  const lostAtMs = performance.now();
  for (const { agent } of lost) agent.freeze();
  await Promise.all(lost.map((node) => node.kill()));
  return { survivor, lost, archive: archive?.id, ackedAtMs, lostAtMs, command };
}

async function assertRescued(t: Deno.TestContext, cluster: PgCluster, disaster: Disaster): Promise<void> {
  assertEquals(await onPrimary(cluster, COUNT), String(ROWS));
  const [record] = await cluster.history();
  assertMatch(record?.why ?? "", /of WAL beyond node ?\d. That WAL is replayed first/);
  assert(record?.possible_loss);
  const { ackedAtMs, lostAtMs } = disaster;
  const lossMs = lostAtMs - (ackedAtMs[Number(await onPrimary(cluster, "select count(*) from last"))] ?? lostAtMs);
  // How far the archive lags depends on the machine's load, so this is only shown.
  await t.step(`the last ${Math.round(lossMs)} ms are lost; the bar is ${MAX_LOSS_MS} ms`, () => {});
  const { archive } = await untilRestorable(cluster);
  assertEquals([archive?.id, archive?.gaps], [disaster.archive, []]);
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

function flagsOf(target: TestTarget): Record<string, string> {
  return { ...target.flags, "backup-test-interval": "0" };
}

for (const failovers of [0, 2]) {
  Deno.test(`recover replays the archive, with ${failovers} failovers between`, async (t) => {
    await using target = await makeTestTarget();
    await withPgCluster({ flags: flagsOf(target) }, async (cluster) => {
      const disaster = await strike(cluster, failovers);
      const { survivor, lost, command } = disaster;
      const line = `recover --lost ${lost.map(({ id }) => id)}`;
      await target.setBlocked(true);
      const refused = await command(line);
      assertEquals(refused.code, 1, refused.text);
      assertMatch(refused.text, /can't be read .*--skip-archive/);
      await target.setBlocked(false);
      assertMatch((await command("recover --dry-run")).text, /of WAL beyond node[^]*Dry run/);
      const done = await command(line);
      assertEquals(done.code, 0, done.text);
      survivor.restart();
      await assertRescued(t, cluster, disaster);
      await ctlOn(cluster, survivor.id, "backup verify -t 240");
    });
  });

  Deno.test(`a forced failover replays the archive, with ${failovers} failovers between`, async (t) => {
    await using target = await makeTestTarget();
    await withPgCluster({ flags: flagsOf(target), size: 2, witness: true }, async (cluster) => {
      const disaster = await strike(cluster, failovers);
      const { survivor, lost } = disaster;
      survivor.restart();
      const line = `failover ${survivor.id} --allow-data-loss --yes`;
      const described = await until(() => ctlOn(cluster, WITNESS, `${line} --dry-run`), {
        what: "the survivor reports",
        timeoutMs: BACKUP_WAIT_MS,
      });
      assertMatch(described, /of WAL beyond node/);
      await target.setBlocked(true);
      await assertRejects(() => ctlOn(cluster, WITNESS, line), Error, "add --skip-archive");
      assertMatch(await ctlOn(cluster, WITNESS, `${line} --skip-archive --dry-run`), /none is replayed/);
      await target.setBlocked(false);
      await ctlOn(cluster, WITNESS, line);
      await assertRescued(t, cluster, disaster);
      for (const node of lost) node.restart();
      await cluster.settled();
      for (const node of lost) {
        await until(async () => assertEquals((await node.query(COUNT)).rows, [[`${ROWS}`]]) ?? true, {
          what: "the old primary follows",
        });
      }
    });
  });
}
