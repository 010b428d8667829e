import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { present, removeIfExists } from "../../../base/mod.ts";
import { rewindMarker } from "../../../pg/instance/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { localCommandOf, secretOf } from "../../kits/nodes/recover_kit.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys, testUnderLoad, untilTrouble } from "../../kits/postgres/hardship_kit.ts";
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

/** Leaves node 2, which has joined with a token, with the only copy of the last commits. */
async function degradeToSecond({ cluster, ledger }: FaultUnderLoad): Promise<number> {
  if ((await cluster.opened()).primary.id !== 2) await runCtl(cluster, "switchover 2 --yes");
  const { epoch } = await cluster.settled();
  await cluster.node(1).kill();
  await ledger.untilAcknowledged(ROWS);
  return epoch;
}

const STUTTER_MS = 300;
const PAIR = { size: 2, witness: true };

testUnderLoad("R34: the only current copy boots without its volume, and then with it", PAIR, async (scenario) => {
  const { cluster } = scenario;
  const [behind, current] = [cluster.node(1), cluster.node(2)];
  const epoch = await degradeToSecond(scenario);
  const mount = await bootWithout(current, current.agent.directory);
  behind.restart();
  await untilLogged(current, /Join accepted|mount it/);
  assertNotMatch(current.agent.process().output(), /Join accepted/);
  await mount();
  assertEquals((await cluster.opened(epoch)).primary, current);
  await cluster.settled();
});

testUnderLoad(
  "R34: the only current copy boots with pgraft's files, and without PostgreSQL's",
  PAIR,
  async (scenario) => {
    const { cluster } = scenario;
    const [behind, current] = [cluster.node(1), cluster.node(2)];
    const epoch = await degradeToSecond(scenario);
    const mount = await bootWithout(current, current.dataDir);
    behind.restart();
    await untilTrouble(cluster, current, /No valid data|has stopped/);
    await untilLogged(behind, /code=postgres_starting/);
    await mount();
    assertEquals((await cluster.opened(epoch)).primary, current);
    await cluster.settled();
  },
);

for (const mode of ["quorum", "strict"]) {
  testUnderLoad(
    `R34: in mode ${mode}, a primary that has lost its volume for good is cloned after the failover`,
    { ...PAIR, flags: { "cluster-synchronous-mode": mode } },
    async ({ cluster }) => {
      await runCtl(cluster, "switchover 2 --yes");
      const { primary, epoch } = await cluster.settled();
      await bootWithout(primary, primary.agent.directory);
      assertEquals((await cluster.opened(epoch)).primary.id, 1);
      await cluster.settled();
    },
  );
}

testUnderLoad(
  "R6: in mode strict, the rule never gives up a standby that comes back on an empty directory",
  { ...PAIR, flags: { ...LONG_TIMEOUT_FLAGS, "cluster-synchronous-mode": "strict" } },
  async ({ cluster }) => {
    if ((await cluster.opened()).primary.id !== 1) await runCtl(cluster, "switchover 1 --yes");
    const { primary } = await cluster.settled();
    await cluster.lead(primary.agent);
    const before = primary.agent.output().length;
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
      primary.agent.output().slice(before),
      /code=synchronous_standbys_changed standbys="no standby"|there is no synchronous standby/,
    );
  },
);

testUnderLoad("Mode strict is refused while it would stop writes", PAIR, async ({ cluster, ledger }) => {
  if ((await cluster.opened()).primary.id !== 1) await runCtl(cluster, "switchover 1 --yes");
  await cluster.settled();
  await cluster.node(2).kill();
  await ledger.untilAcknowledged(ROWS);
  assertMatch((await tryCtl(cluster, "config set synchronous_mode=strict")).err, WRITES_WOULD_STOP);
  cluster.node(2).restart();
  await cluster.settled();
  await runCtl(cluster, "config set synchronous_mode=strict");
});

testUnderLoad(
  "A refused removal changes nothing",
  { flags: LONG_TIMEOUT_FLAGS },
  async ({ cluster, ledger, before }) => {
    const [healthy, dead] = await bothStandbys(cluster);
    await cluster.lead(before.primary.agent);
    const look = async (): Promise<
      unknown
    > => [await secretOf(before.primary.agent), (await cluster.explain()).sync_rules];
    const original = await look();
    await dead.kill();
    await until(async () => (await tryCtl(cluster, `node remove ${healthy.id} --dry-run`)).code === 1 || null, {
      what: "the leader misses it",
    });
    for (const flag of ["--yes", "--dry-run"]) {
      assertEquals((await tryCtl(cluster, `node remove ${healthy.id} ${flag}`)).code, 1);
      assertEquals((await tryCtl(cluster, `node remove 9 ${flag}`)).code, 1);
      assertEquals(await look(), original);
    }
    await ledger.untilAcknowledged(ROWS);
    dead.restart();
    await cluster.settled();
  },
);

testUnderLoad(
  "Commands that would stop writes are refused, unless the operator allows that",
  { flags: { ...LONG_TIMEOUT_FLAGS, "cluster-synchronous-mode": "strict" } },
  async ({ cluster, before: { primary } }) => {
    const [live, dead] = await bothStandbys(cluster);
    await cluster.lead(primary.agent);
    await dead.kill();
    await untilTrouble(cluster, dead, HEALTH.unreachable);
    const lines = [`reinit ${live.id}`, `restart ${live.id}`, `restart ${primary.id}`]
      .flatMap((line) => [`${line} --dry-run`, `${line} --yes`]);
    for (const line of [...lines, `tags ${live.id} nosync=true`]) {
      assertMatch((await tryCtl(cluster, `node ${line}`)).err, WRITES_WOULD_STOP, line);
    }
    await runCtl(cluster, `node reinit ${live.id} --allow-downtime --yes`);
    dead.restart();
    await cluster.settled();
  },
);

testUnderLoad("A removal that a later step refuses is taken back", { flags: LONG_TIMEOUT_FLAGS }, async (scenario) => {
  const { cluster, before: { primary } } = scenario;
  const [removed, other] = await bothStandbys(cluster);
  await cluster.lead(primary.agent);
  const secret = await secretOf(primary.agent);
  // The leader still counts on the frozen node when the command begins, and no longer when the sync rule has changed.
  // That change takes failover_timeout, which is as long as the default timeout of ctl.
  other.freeze();
  assertMatch((await tryCtl(cluster, `node remove ${removed.id} --yes --timeout 60`)).err, /too few voting nodes/);
  assertEquals(await secretOf(primary.agent), secret);
  other.thaw();
  await cluster.settled();
});

Deno.test("recover refuses a survivor that has lost its copy, and says so", () =>
  withPgCluster({ size: 2 }, async (cluster) => {
    const [survivor] = await cluster.standbys();
    const { primary } = await cluster.settled();
    const { agent, dataDir } = present(survivor, "a standby");
    const run = await localCommandOf(agent);
    await Promise.all(cluster.nodes.map((node) => node.kill()));
    const interruptRewind = (): Promise<void> => Deno.writeTextFile(rewindMarker(dataDir), "");
    for (const lose of [interruptRewind, () => Deno.remove(dataDir, { recursive: true })]) {
      await lose();
      const { code, text } = await run(`recover --lost ${primary.id}`);
      assertEquals(code, 1, text);
      assertMatch(text, /has no usable data directory/);
      await removeIfExists(rewindMarker(dataDir));
    }
  }));
