/**
 * Tests nodes that boot without their volume, and commands that must be rejected because they would stop writes.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. An epoch is the term of
 * one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream.
 * A test under load has clients insert rows throughout (`ledger`), and fails if an acknowledged row is lost. `before`
 * is the primary and the epoch at its start. `runCtl()` runs `pgraft ctl` and expects success, while `tryCtl()` returns
 * any outcome. The steps of a test share its cluster, and run in order until one fails. The rules that comments cite
 * are in docs/internals/rules.md.
 *
 * In the default synchronous mode, quorum, a primary that has no standby left commits alone. In mode strict it waits.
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
import type { PgCluster, PgNode, PrimaryEpoch } from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, LONG_TIMEOUT_FLAGS, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { HEALTH } from "../../wording/patterns/health.ts";
import { testSteps, testStepsUnderLoad } from "../ordered_steps.ts";

const WRITES_WOULD_STOP = /Writes would stop/;

/** Nodes 1 and 2 run PostgreSQL. The witness only votes in Raft. */
const TWO_NODES_AND_WITNESS = { size: 2, witness: true };
const WITNESS_ID = 3;
const STRICT_MODE_FLAGS = { ...LONG_TIMEOUT_FLAGS, "cluster-synchronous-mode": "strict" };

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

async function makePrimary(cluster: PgCluster, node: PgNode): Promise<PrimaryEpoch> {
  const { primary } = await cluster.untilWritable();
  if (primary !== node) await runCtl(cluster, `switchover ${node.id} --yes`);
  return await cluster.settled();
}

/**
 * Leaves node 2 as the primary and the only node with the latest commits, and node 1 dead. Node 2 has joined with a
 * token, so it would try to join again if it found its directory empty.
 */
async function leaveOneNodeUpToDate(
  { cluster, ledger }: FaultUnderLoad,
): Promise<{ upToDate: PgNode; behind: PgNode; epoch: number }> {
  const { primary: upToDate, epoch } = await makePrimary(cluster, cluster.node(2));
  const behind = cluster.node(1);
  await behind.kill();
  await ledger.untilAcknowledged(ROWS);
  return { upToDate, behind, epoch };
}

// Rule R34, here and in the next two tests: a node that finds its directory empty never bootstraps a second cluster,
// and can rejoin only as a new incarnation, whose earlier votes and acknowledgements no longer count.
testStepsUnderLoad("the only up-to-date node", TWO_NODES_AND_WITNESS, async (scenario, step) => {
  const { cluster } = scenario;
  const { upToDate, behind, epoch } = await leaveOneNodeUpToDate(scenario);
  const rebootWithVolume = await bootWithout(upToDate, upToDate.agent.directory);
  behind.restart();

  await step("does not join as a new node while its whole volume is not mounted", async () => {
    // Wait for either outcome: the wrong one, or the request to mount the volume.
    await untilLogged(upToDate, /Join accepted|mount it/);

    assertNotMatch(upToDate.agent.process().output(), /Join accepted/);
  });

  await step("becomes the primary once the volume is mounted", async () => {
    await rebootWithVolume();

    const { primary } = await cluster.untilWritable(epoch);
    assertEquals(primary, upToDate);
    await cluster.settled();
  });
});

testUnderLoad(
  "the cluster waits for the only up-to-date node while its PostgreSQL volume is not mounted",
  TWO_NODES_AND_WITNESS,
  async (scenario) => {
    const { cluster } = scenario;
    const { upToDate, behind, epoch } = await leaveOneNodeUpToDate(scenario);
    const rebootWithVolume = await bootWithout(upToDate, upToDate.dataDir);
    behind.restart();
    // Both nodes are back, so the cluster has the chance to wrongly promote the one that is behind.
    await untilStatusMessage(cluster, upToDate, /No valid data|has stopped/);
    await untilLogged(behind, /code=postgres_starting/);

    await rebootWithVolume();

    const { primary } = await cluster.untilWritable(epoch);
    assertEquals(primary, upToDate);
    await cluster.settled();
  },
);

for (const mode of ["quorum", "strict"]) {
  testUnderLoad(
    `in mode ${mode}, a primary that has permanently lost its volume rejoins as a standby`,
    { ...TWO_NODES_AND_WITNESS, flags: { "cluster-synchronous-mode": mode } },
    async ({ cluster }) => {
      await runCtl(cluster, "switchover 2 --yes");
      const { primary: oldPrimary, epoch } = await cluster.settled();

      await bootWithout(oldPrimary, oldPrimary.agent.directory);

      const { primary } = await cluster.untilWritable(epoch);
      // Node 1 is the only other database node.
      assertEquals(primary.id, 1);
      await cluster.settled();
    },
  );
}

/** Runs a function while the witness is frozen for 300 ms out of every 600. */
async function whileWitnessStutters(cluster: PgCluster, run: () => Promise<void>): Promise<void> {
  const witness = cluster.cluster.node(WITNESS_ID).process();
  let isFrozen = false;
  const timer = setInterval(() => {
    isFrozen = !isFrozen;
    witness.signal(isFrozen ? "SIGSTOP" : "SIGCONT");
  }, 300);
  try {
    await run();
  } finally {
    clearInterval(timer);
    witness.signal("SIGCONT");
  }
}

// Rule R6: in mode strict, commits keep waiting for the only standby even while it is down.
testUnderLoad(
  "in mode strict, a standby that returns with an empty directory remains a synchronous standby",
  { ...TWO_NODES_AND_WITNESS, flags: STRICT_MODE_FLAGS },
  async ({ cluster }) => {
    const { primary } = await makePrimary(cluster, cluster.node(1));
    const standby = cluster.node(2);
    await cluster.transferLeadership(primary.agent);
    const logOffset = primary.agent.output().length;

    await bootWithout(standby, standby.agent.directory);
    // To join again, the standby briefly leaves the Raft group. A slow witness stretches that moment.
    await whileWitnessStutters(cluster, () => untilLogged(standby, AGENT.cloning));
    await cluster.settled();

    const log = primary.agent.output().slice(logOffset);
    assertNotMatch(log, /code=synchronous_standbys_changed standbys="no standby"|there is no synchronous standby/);
  },
);

testStepsUnderLoad("switching to mode strict", TWO_NODES_AND_WITNESS, async ({ cluster, ledger }, step) => {
  await makePrimary(cluster, cluster.node(1));
  const standby = cluster.node(2);

  await step("is rejected while the only standby is down", async () => {
    await standby.kill();
    await ledger.untilAcknowledged(ROWS);

    const { err } = await tryCtl(cluster, "config set synchronous_mode=strict");

    assertMatch(err, WRITES_WOULD_STOP);
  });

  await step("succeeds once the standby is back", async () => {
    standby.restart();
    await cluster.settled();

    await runCtl(cluster, "config set synchronous_mode=strict");
  });
});

// A successful removal changes the cluster's secret, and the rules that say which standbys must confirm a commit.
testStepsUnderLoad("a rejected node removal changes nothing", { flags: LONG_TIMEOUT_FLAGS }, async (scenario, step) => {
  const { cluster, ledger, before: { primary } } = scenario;
  const [healthy, dead] = await bothStandbys(cluster);
  await cluster.transferLeadership(primary.agent);
  const secret = await secretOf(primary.agent);
  const { sync_rules: syncRules } = await cluster.explain();
  await dead.kill();
  await until(async () => (await tryCtl(cluster, `node remove ${healthy.id} --dry-run`)).code === 1 || null, {
    what: "the leader notices the dead standby",
  });
  const removals = [
    // Of the two nodes that would remain, one is dead.
    { name: "if it would cost the quorum", id: healthy.id },
    { name: "if the node does not exist", id: 9 },
  ];

  for (const flag of ["--yes", "--dry-run"]) {
    for (const { name, id } of removals) {
      await step(`${name}, with ${flag}`, async () => {
        const { code } = await tryCtl(cluster, `node remove ${id} ${flag}`);

        assertEquals(code, 1);
        assertEquals(await secretOf(primary.agent), secret);
        assertEquals((await cluster.explain()).sync_rules, syncRules);
      });
    }
  }

  await step("so that writes continue, and the dead standby can return", async () => {
    await ledger.untilAcknowledged(ROWS);
    dead.restart();
    await cluster.settled();
  });
});

testStepsUnderLoad("in mode strict with one standby down", { flags: STRICT_MODE_FLAGS }, async (scenario, step) => {
  const { cluster, before: { primary } } = scenario;
  const [live, dead] = await bothStandbys(cluster);
  await cluster.transferLeadership(primary.agent);
  await dead.kill();
  await untilStatusMessage(cluster, dead, HEALTH.unreachable);
  const assertWouldStopWrites = async (command: string): Promise<void> => {
    const { err } = await tryCtl(cluster, command);
    assertMatch(err, WRITES_WOULD_STOP, command);
  };

  await step("a reinit of the last standby is rejected", async () => {
    await assertWouldStopWrites(`node reinit ${live.id} --dry-run`);
    await assertWouldStopWrites(`node reinit ${live.id} --yes`);
  });

  await step("a restart of the last standby is rejected", async () => {
    await assertWouldStopWrites(`node restart ${live.id} --dry-run`);
    await assertWouldStopWrites(`node restart ${live.id} --yes`);
  });

  await step("a restart of the primary is rejected", async () => {
    await assertWouldStopWrites(`node restart ${primary.id} --dry-run`);
    await assertWouldStopWrites(`node restart ${primary.id} --yes`);
  });

  await step("making the last standby asynchronous is rejected", async () => {
    await assertWouldStopWrites(`node tags ${live.id} nosync=true`);
  });

  await step("--allow-downtime lets the reinit proceed", async () => {
    await runCtl(cluster, `node reinit ${live.id} --allow-downtime --yes`);

    dead.restart();
    await cluster.settled();
  });
});

testUnderLoad("a node removal that fails halfway is rolled back", { flags: LONG_TIMEOUT_FLAGS }, async (scenario) => {
  const { cluster, before: { primary } } = scenario;
  const [removed, other] = await bothStandbys(cluster);
  await cluster.transferLeadership(primary.agent);
  const secret = await secretOf(primary.agent);
  // The removal passes its first check, because the freeze is not noticed yet. It fails when that has changed, after
  // failover_timeout, which is too late for the default timeout of ctl.
  other.freeze();

  const { err } = await tryCtl(cluster, `node remove ${removed.id} --yes --timeout 60`);

  assertMatch(err, /too few voting nodes/);
  assertEquals(await secretOf(primary.agent), secret);
  other.thaw();
  await cluster.settled();
});

testSteps("pgraft recover rejects a surviving node", { size: 2 }, async (cluster, step) => {
  const { agent, dataDir } = present((await cluster.standbys())[0], "a standby");
  const { primary } = await cluster.settled();
  const runOnSurvivor = await localCommandOf(agent);
  await Promise.all(cluster.nodes.map((node) => node.kill()));

  await step("whose rewind was interrupted", async () => {
    await Deno.writeTextFile(rewindMarker(dataDir), "");

    const { code, text } = await runOnSurvivor(`recover --lost ${primary.id}`);

    assertEquals(code, 1, text);
    assertMatch(text, /has no usable data directory/);
  });

  await step("whose data directory is missing", async () => {
    await removeIfExists(rewindMarker(dataDir));
    await Deno.remove(dataDir, { recursive: true });

    const { code, text } = await runOnSurvivor(`recover --lost ${primary.id}`);

    assertEquals(code, 1, text);
    assertMatch(text, /has no usable data directory/);
  });
});
