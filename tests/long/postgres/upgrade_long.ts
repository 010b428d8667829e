import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { dataMajor, findBinaries } from "../../../pg/instance/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runBesideNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { okValue } from "../../kits/nodes/node_kit.ts";
import { makeInstallation } from "../../kits/postgres/installation.ts";
import {
  checkLedger,
  type Ledger,
  type PgCluster,
  type PgNode,
  startLedger,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { assertSound, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { sqlValue, untilInstalled } from "../../kits/postgres/sql_kit.ts";

/** A full build of a major version after the old one, such as conda-forge's. */
const NEW_FROM = Deno.env.get("TEST_NEW_BIN_DIR");
const NEW_BIN = NEW_FROM ? await withExtension(NEW_FROM) : "";
const OLD_FROM = await findBinaries(Deno.env.get("TEST_OLD_BIN_DIR") ?? null);
const OLD = await findBinaries(await withExtension(OLD_FROM.dir));
/** Rows of 1 kB, to measure the downtime with more data. */
const BALLAST_ROWS = Number(Deno.env.get("TEST_BALLAST_ROWS") ?? 1000);
const LACKS = NEW_BIN === "" ? " (lacks a newer PostgreSQL with pg_upgrade in TEST_NEW_BIN_DIR)" : "";
const DOCUMENTED_BIN = "/usr/lib/postgresql/18/bin";
const TO_NEW = { [DOCUMENTED_BIN]: NEW_BIN };
const REHEARSE = docBlock("docs/upgrade.md#rehearse", TO_NEW);
const UPGRADE = docBlock("docs/upgrade.md#major", TO_NEW);
const RESUME = docBlock("docs/upgrade.md#resume");
const WAIT_MS = 120_000;

/** Returns the bin directory of a private installation with the extension's files. */
async function withExtension(from: string): Promise<string> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-installation-" });
  addEventListener("unload", () => Deno.removeSync(directory, { recursive: true }));
  await Deno.chmod(directory, 0o755);
  return await makeInstallation(directory, { from, extension: true });
}

async function setBinDir({ nodes }: PgCluster, binDir: string): Promise<void> {
  const block = docBlock("docs/upgrade.md#bin-dir", { [DOCUMENTED_BIN]: binDir });
  for (const { agent: { configFile } } of nodes) {
    const text = await Deno.readTextFile(configFile);
    await Deno.writeTextFile(configFile, text.replace(/^bin_dir = .*\n/m, "").replace(/^\[postgresql\]\n/m, block));
  }
}

async function restart(node: PgNode): Promise<void> {
  await node.agent.terminate();
  node.restart();
}

async function untilTrouble(cluster: PgCluster, trouble: RegExp): Promise<void> {
  await until(async () => trouble.test(JSON.stringify(await cluster.view())) || null, {
    what: `a member says ${trouble}`,
    timeoutMs: WAIT_MS,
  });
}

async function resume(cluster: PgCluster, primary: PgNode, epoch: number): Promise<void> {
  const other = cluster.nodes.find((one) => one !== primary) ?? primary;
  await runBesideNode(other.agent, RESUME);
  await cluster.opened(epoch);
}

async function refusesEarly(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [standby = primary] = await cluster.standbys();
  const cases: [PgNode, string, RegExp][] = [
    [standby, REHEARSE, /is not the primary/],
    [primary, `pgraft upgrade --to ${NEW_BIN} --yes`, /ctl pause first/],
    [primary, `pgraft upgrade --to ${OLD.dir} --rehearse`, /a newer major/],
  ];
  for (const [node, script, reason] of cases) {
    assertMatch(await runBesideNode(node.agent, script, 1), reason);
  }
}

async function survivesObstacle(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await primary.query("create table obstacle (name regproc)");
  const said = await runBesideNode(primary.agent, REHEARSE, 1);
  const [report = said] = /\/\S+\.txt/.exec(said) ?? [];
  assertMatch(await Deno.readTextFile(report), /obstacle/);
  assertMatch(await runBesideNode(primary.agent, UPGRADE, 1), /is intact/);
  await resume(cluster, primary, epoch);
  await (await cluster.settled()).primary.query("drop table obstacle");
}

async function refusesOvertaken(cluster: PgCluster, ledger: Ledger): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await runBesideNode(primary.agent, UPGRADE);
  await primary.agent.terminate();
  await resume(cluster, primary, epoch);
  await ledger.untilAcknowledged(ROWS);
  await setBinDir(cluster, NEW_BIN);
  primary.restart();
  await untilTrouble(cluster, /went on without this node's upgrade/);
  await primary.agent.terminate();
  const putBack = docBlock("docs/upgrade.md#put-back", {
    "/var/lib/pgraft/pg": primary.dataDir,
    ".pg15": `.pg${OLD.major}`,
  });
  await runBesideNode((await cluster.opened()).primary.agent, putBack);
  await setBinDir(cluster, OLD.dir);
  primary.restart();
}

async function upgrades(cluster: PgCluster, _: Ledger, t: Deno.TestContext): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const [first = primary, late = primary] = await cluster.standbys();
  const { agent, dataDir } = primary;
  await primary.query(
    `create table ballast as select repeat('x', 1000) from generate_series(1, ${BALLAST_ROWS})`,
    WAIT_MS,
  );
  await runBesideNode(
    agent,
    "pgraft ctl kv put color green; pgraft ctl config set work_mem=7MB; pgraft ctl token create kept --right read",
  );
  const rehearsal = await runBesideNode(agent, REHEARSE);
  assertEquals(await pathExists(`${dataDir}.pgraft-upgrade`), false);

  await runBesideNode(agent, UPGRADE);
  await setBinDir(cluster, NEW_BIN);
  await restart(primary);
  await untilTrouble(cluster, /has a newer major version/);
  assertEquals((await cluster.view()).primary, null);
  await restart(first);
  await cluster.opened(epoch);
  await late.stopped();
  assertEquals(await dataMajor(late.dataDir), OLD.major);
  await restart(late);
  await cluster.settled();

  const { major } = await findBinaries(NEW_BIN);
  for (const node of cluster.nodes) {
    assertEquals(await dataMajor(node.dataDir), major);
  }
  assertEquals(await sqlValue(primary, "show work_mem"), "7MB");
  assertEquals(okValue(await agent.client.get("color"))?.value, "green");
  assertMatch(await runBesideNode(agent, "pgraft ctl token list"), /kept/);
  await untilInstalled(cluster);
  assertEquals(await sqlValue(primary, "select pgraft_get_leader() > 0"), "t");
  const record = (await cluster.history()).find(({ reason }) => reason === "upgrade");
  const [took] = /pg_upgrade took.*/.exec(rehearsal) ?? [];
  await t.step(`no writes for ${record?.gap_ms} ms; in the rehearsal ${took}`, () => assert(record && took));
  await t.step("a new cluster can adopt the old data", () => adopts(`${dataDir}.pg${OLD.major}`));
}

async function adopts(oldDir: string): Promise<void> {
  await withPgCluster({
    size: 1,
    settle: false,
    flags: { "cluster-adopt": "true", "postgresql-bin-dir": OLD.dir },
    readyTimeoutMs: WAIT_MS,
    flagsOf: () => ({ "postgresql-data-dir": oldDir }),
  }, async (cluster) => {
    const { primary } = await cluster.settled();
    assertEquals(await sqlValue(primary, "select count(*) from ballast"), String(BALLAST_ROWS));
  });
}

async function failsOver(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await primary.kill();
  await cluster.opened(epoch);
  primary.restart();
}

const STEPS: readonly [string, typeof upgrades][] = [
  ["it is refused on a standby, without a pause and to the same version", refusesEarly],
  ["the rehearsal names an obstacle, and the cluster survives it", survivesObstacle],
  ["data that a failover has overtaken is refused, and put back", refusesOvertaken],
  ["it keeps configuration, tokens and keys", upgrades],
  ["the new version fails over", failsOver],
];

Deno.test({
  name: `a major upgrade loses no acknowledged row${LACKS}`,
  ignore: LACKS !== "",
  fn: (t) =>
    withPgCluster({
      flags: { "bridge-create-extension": "true", "postgresql-bin-dir": OLD.dir },
      readyTimeoutMs: WAIT_MS,
    }, async (cluster) => {
      await untilInstalled(cluster);
      await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
      for (const [name, run] of STEPS) {
        assert(await t.step(name, (step) => run(cluster, ledger, step)));
        await ledger.untilAcknowledged(ROWS);
      }
      assertSound(await checkLedger(cluster, ledger));
    }),
});

for (const size of [1, 3]) {
  Deno.test({
    name: `a major upgrade of ${size} nodes with on_stop = stop survives a crash of the new primary${LACKS}`,
    ignore: LACKS !== "",
    fn: () =>
      withPgCluster({
        size,
        flags: { "postgresql-on-stop": "stop", "postgresql-bin-dir": OLD.dir },
        readyTimeoutMs: WAIT_MS,
      }, async (cluster) => {
        const { primary } = await cluster.settled();
        const standbys = await cluster.standbys();
        await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
        await ledger.untilAcknowledged(ROWS);
        await runBesideNode(primary.agent, UPGRADE);
        await setBinDir(cluster, NEW_BIN);
        await restart(primary);
        await until(() => primary.postmaster(), { what: "the new version starts", timeoutMs: WAIT_MS });
        await primary.kill();
        for (const node of standbys) await restart(node);
        primary.restart();
        await cluster.settled();
        await ledger.untilAcknowledged(ROWS);
        assertSound(await checkLedger(cluster, ledger));
      }),
  });
}

/** An earlier minor version of the major in `TEST_NEW_BIN_DIR`. */
const EARLIER_BIN = Deno.env.get("TEST_EARLIER_MINOR_BIN_DIR") ?? "";
const LACKS_MINOR = EARLIER_BIN === "" ? " (lacks an earlier minor version in TEST_EARLIER_MINOR_BIN_DIR)" : LACKS;

async function runningVersions({ agent }: PgNode): Promise<string[]> {
  const said = await runBesideNode(agent, docBlock("docs/upgrade.md#check"));
  return (said.match(/\d+\.\d+$/gm) ?? []).slice(-3);
}

Deno.test({
  name: `a minor upgrade and its way back lose no acknowledged row${LACKS_MINOR}`,
  ignore: LACKS_MINOR !== "",
  fn: () => {
    let link = "";
    return withPgCluster({
      readyTimeoutMs: WAIT_MS,
      flagsOf: () => ({ "postgresql-bin-dir": link }),
      prepare: (root) => {
        link = join(root, "bin");
        return Deno.symlink(EARLIER_BIN, link);
      },
    }, async (cluster) => {
      const node = cluster.node(1);
      await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
      for (const binDir of [NEW_BIN, EARLIER_BIN]) {
        const before = await runningVersions(node);
        await Deno.remove(link);
        await Deno.symlink(binDir, link);
        assertEquals(await runningVersions(node), before);
        await runBesideNode(node.agent, docBlock("docs/upgrade.md#minor"));
        const { version } = await findBinaries(binDir);
        assertEquals(await runningVersions(node), [version, version, version]);
        await ledger.untilAcknowledged(ROWS);
      }
      assertSound(await checkLedger(cluster, ledger));
    });
  },
});
