/**
 * Tests nodes that boot without their volume, and commands that must be rejected because they would stop writes.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { present, removeIfExists } from "../../../base/mod.ts";
import { rewindMarker } from "../../../pg/instance/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { localCommandOf, secretOf } from "../../kits/nodes/recover_kit.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys, testUnderLoad, untilStatusMessage } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, LONG_TIMEOUT_FLAGS, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { HEALTH } from "../../wording/patterns/health.ts";

const WRITES_WOULD_STOP = /Writes would stop/;

/** Kills a node, and starts it on the empty directory below a mount point. Returns how to boot it with its volume. */
async function bootWithout(node: PgNode, directory: string): Promise<() => Promise<void>> {
  const volume = `${node.agent.configFile}.volume`;
  const { uid, gid } = await Deno.stat(directory);
  await node.kill();
  await Deno.rename(directory, volume);
  await Deno.mkdir(directory, { mode: 0o700 });
  await Deno.chown(directory, uid, gid);
  node.restart();
  return async () => {
    await node.kill();
    await Deno.remove(directory, { recursive: true });
    await Deno.rename(volume, directory);
    node.restart();
  };
}

/** Makes node 2, which has joined with a token, the only node with the latest commits. Returns the epoch. */
async function leaveOnlyNode2Current({ cluster, ledger }: FaultUnderLoad): Promise<number> {
  if ((await cluster.untilWritable()).primary.id !== 2) await runCtl(cluster, "switchover 2 --yes");
  const { epoch } = await cluster.settled();
  await cluster.node(1).kill();
  await ledger.untilAcknowledged(ROWS);
  return epoch;
}

const STUTTER_MS = 300;
const TWO_NODES_AND_WITNESS = { size: 2, witness: true };

testUnderLoad(
  "R34: the only up-to-date node does not rejoin without its volume, and becomes the primary once it is mounted",
  TWO_NODES_AND_WITNESS,
  async (scenario) => {
    const { cluster } = scenario;
    const [behind, current] = [cluster.node(1), cluster.node(2)];
    const epoch = await leaveOnlyNode2Current(scenario);

    const rebootWithVolume = await bootWithout(current, current.agent.directory);
    behind.restart();

    await untilLogged(current, /Join accepted|mount it/);
    assertNotMatch(current.agent.process().output(), /Join accepted/);

    await rebootWithVolume();
    assertEquals((await cluster.untilWritable(epoch)).primary, current);
    await cluster.settled();
  },
);

testUnderLoad(
  "R34: the cluster waits for the only up-to-date node while its PostgreSQL volume is not mounted",
  TWO_NODES_AND_WITNESS,
  async (scenario) => {
    const { cluster } = scenario;
    const [behind, current] = [cluster.node(1), cluster.node(2)];
    const epoch = await leaveOnlyNode2Current(scenario);

    const rebootWithVolume = await bootWithout(current, current.dataDir);
    behind.restart();

    await untilStatusMessage(cluster, current, /No valid data|has stopped/);
    await untilLogged(behind, /code=postgres_starting/);

    await rebootWithVolume();
    assertEquals((await cluster.untilWritable(epoch)).primary, current);
    await cluster.settled();
  },
);

for (const mode of ["quorum", "strict"]) {
  testUnderLoad(
    `R34: in mode ${mode}, a primary that has permanently lost its volume is cloned after the failover`,
    { ...TWO_NODES_AND_WITNESS, flags: { "cluster-synchronous-mode": mode } },
    async ({ cluster }) => {
      await runCtl(cluster, "switchover 2 --yes");
      const { primary, epoch } = await cluster.settled();

      await bootWithout(primary, primary.agent.directory);

      assertEquals((await cluster.untilWritable(epoch)).primary.id, 1);
      await cluster.settled();
    },
  );
}

testUnderLoad(
  "R6: in mode strict, a standby that returns with an empty directory remains a synchronous standby",
  { ...TWO_NODES_AND_WITNESS, flags: { ...LONG_TIMEOUT_FLAGS, "cluster-synchronous-mode": "strict" } },
  async ({ cluster }) => {
    if ((await cluster.untilWritable()).primary.id !== 1) await runCtl(cluster, "switchover 1 --yes");
    const { primary } = await cluster.settled();
    await cluster.transferLeadership(primary.agent);
    const logOffset = primary.agent.output().length;

    await bootWithout(cluster.node(2), cluster.node(2).agent.directory);
    // A slow witness stretches the moment in which the member is out of the Raft group.
    const witness = cluster.cluster.node(3).process();
    let isFrozen = false;
    const stutter = setInterval(() => {
      isFrozen = !isFrozen;
      witness.signal(isFrozen ? "SIGSTOP" : "SIGCONT");
    }, STUTTER_MS);
    try {
      await untilLogged(cluster.node(2), AGENT.cloning);
    } finally {
      clearInterval(stutter);
      witness.signal("SIGCONT");
    }

    await cluster.settled();
    assertNotMatch(
      primary.agent.output().slice(logOffset),
      /code=synchronous_standbys_changed standbys="no standby"|there is no synchronous standby/,
    );
  },
);

testUnderLoad(
  "switching to mode strict is rejected while it would stop writes",
  TWO_NODES_AND_WITNESS,
  async ({ cluster, ledger }) => {
    if ((await cluster.untilWritable()).primary.id !== 1) await runCtl(cluster, "switchover 1 --yes");
    await cluster.settled();
    await cluster.node(2).kill();
    await ledger.untilAcknowledged(ROWS);

    assertMatch((await tryCtl(cluster, "config set synchronous_mode=strict")).err, WRITES_WOULD_STOP);

    cluster.node(2).restart();
    await cluster.settled();
    await runCtl(cluster, "config set synchronous_mode=strict");
  },
);

testUnderLoad(
  "a rejected node removal changes neither the cluster secret nor the synchronous standbys",
  { flags: LONG_TIMEOUT_FLAGS },
  async ({ cluster, ledger, before }) => {
    const [healthy, dead] = await bothStandbys(cluster);
    await cluster.transferLeadership(before.primary.agent);

    const readSecretAndSyncRules = async (): Promise<
      unknown
    > => [await secretOf(before.primary.agent), (await cluster.explain()).sync_rules];
    const original = await readSecretAndSyncRules();

    await dead.kill();
    await until(async () => (await tryCtl(cluster, `node remove ${healthy.id} --dry-run`)).code === 1 || null, {
      what: "the leader notices the dead standby",
    });

    // The first removal would cost the quorum. The second names a node that does not exist.
    for (const flag of ["--yes", "--dry-run"]) {
      assertEquals((await tryCtl(cluster, `node remove ${healthy.id} ${flag}`)).code, 1);
      assertEquals((await tryCtl(cluster, `node remove 9 ${flag}`)).code, 1);
      assertEquals(await readSecretAndSyncRules(), original);
    }

    await ledger.untilAcknowledged(ROWS);
    dead.restart();
    await cluster.settled();
  },
);

testUnderLoad(
  "commands that would stop writes are rejected without --allow-downtime",
  { flags: { ...LONG_TIMEOUT_FLAGS, "cluster-synchronous-mode": "strict" } },
  async ({ cluster, before: { primary } }) => {
    const [live, dead] = await bothStandbys(cluster);
    await cluster.transferLeadership(primary.agent);
    await dead.kill();
    await untilStatusMessage(cluster, dead, HEALTH.unreachable);

    const commands = [`reinit ${live.id}`, `restart ${live.id}`, `restart ${primary.id}`]
      .flatMap((command) => [`${command} --dry-run`, `${command} --yes`]);
    for (const command of [...commands, `tags ${live.id} nosync=true`]) {
      assertMatch((await tryCtl(cluster, `node ${command}`)).err, WRITES_WOULD_STOP, command);
    }

    await runCtl(cluster, `node reinit ${live.id} --allow-downtime --yes`);
    dead.restart();
    await cluster.settled();
  },
);

testUnderLoad(
  "a node removal that fails at a later step is rolled back",
  { flags: LONG_TIMEOUT_FLAGS },
  async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const [removed, other] = await bothStandbys(cluster);
    await cluster.transferLeadership(primary.agent);
    const secret = await secretOf(primary.agent);

    // The leader still counts on the frozen node when the command begins, and no longer when the sync rule has changed.
    // That change takes failover_timeout, which is as long as the default timeout of ctl.
    other.freeze();
    assertMatch((await tryCtl(cluster, `node remove ${removed.id} --yes --timeout 60`)).err, /too few voting nodes/);
    assertEquals(await secretOf(primary.agent), secret);

    other.thaw();
    await cluster.settled();
  },
);

Deno.test("recover rejects a surviving node without a usable data directory", () =>
  withPgCluster({ size: 2 }, async (cluster) => {
    const [survivor] = await cluster.standbys();
    const { primary } = await cluster.settled();
    const { agent, dataDir } = present(survivor, "a standby");
    const run = await localCommandOf(agent);
    await Promise.all(cluster.nodes.map((node) => node.kill()));

    const interruptRewind = (): Promise<void> => Deno.writeTextFile(rewindMarker(dataDir), "");
    for (const loseData of [interruptRewind, () => Deno.remove(dataDir, { recursive: true })]) {
      await loseData();
      const { code, text } = await run(`recover --lost ${primary.id}`);
      assertEquals(code, 1, text);
      assertMatch(text, /has no usable data directory/);
      await removeIfExists(rewindMarker(dataDir));
    }
  }));
