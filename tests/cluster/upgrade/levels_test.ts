// Upgrades pgraft itself. A cluster's feature level decides which features all of its nodes use, and new behavior must
// stay off until the operator raises it. The "old" build is this source tree. The "new" one is a patched copy with one
// more level, NEXT, which brings a new setting, a new command, and a default expiry time for tokens. Its version is
// 99.0.0, and NEWEST_LEVEL is the old build's level.
//
// The steps share one cluster and run in order. Nodes 1 to 3 run PostgreSQL, and node 4 is a witness, which only votes.
// A ledger's clients write rows throughout, and record which were acknowledged. A standalone router is a connection
// proxy outside the cluster, and always runs the old build.

import { assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { BUNDLE_FLAGS } from "../../../base/mod.ts";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { NEWEST_LEVEL } from "../../../server/platform/state/level.ts";
import * as golden from "../../compatibility/golden.ts";
import { NEXT, nextBuildFiles } from "../../compatibility/next_build.ts";
import { withTempDirectory } from "../../kits/base/directory.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { type ClusterNode, type NodeClientResult, okValue, quoteForShell, until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { checkLedger, type Ledger, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertLedgerIntact, LONG_TIMEOUT_FLAGS, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { spawnStandaloneRouter } from "../../kits/postgres/standalone_router.ts";
import { tryTool } from "../../kits/programs.ts";
import { copyRepository, REPOSITORY_ROOT } from "../../kits/repository.ts";
import { orderedSteps, type Step } from "../../kits/steps.ts";

/** What a build of pgraft needs from the repository. */
const SOURCES = ["base", "cli", "pg", "raft", "server", "deploy/std_stand_ins", "main.ts", "deno.json", "deno.lock"];
const WITNESS_ID = 4;
const NEWCOMER_ID = 5;
const WAIT = { timeoutMs: 120_000 };
const REQUIRES_NEW_BUILD = new RegExp(`at feature level ${NEXT.level}, which requires pgraft ${NEXT.version} or later`);
/** Only the new level has the command that creates a token of this name. */
const NEW_COMMAND = `token create ${NEXT.token} --permission read`;
const RAISE_LEVEL = "upgrade level --yes";

type Build = "old" | "new";

/** Two builds, and a launcher that starts each node with the one that is installed there. */
class Builds {
  readonly #installed = new Map<number, Build>();

  /** @param goldenOf Each build's own code for replaying a Raft directory. */
  private constructor(readonly root: string, readonly goldenOf: Record<Build, typeof golden>) {}

  static async create(root: string): Promise<Builds> {
    await Deno.chmod(root, 0o755);
    const source = join(root, "source");
    await copyRepository(source, [...SOURCES, "tests/compatibility/golden.ts"], await nextBuildFiles(REPOSITORY_ROOT));
    await bundleProgram(join(root, "old"));
    await bundleProgram(join(root, "new"), source);
    // The launcher finds the node's ID in its arguments, and the name of its build in the file `installedID`.
    const lines = [
      String.raw`id=$(echo "$*" | sed 's|.*/node\([0-9]*\).*|\1|')`,
      `build=$(cat ${root}/installed$id 2>/dev/null || echo old)`,
      `exec ${quoteForShell([Deno.execPath(), "run", ...BUNDLE_FLAGS])} ${root}/$build/pgraft.js "$@"`,
    ];
    await Deno.writeTextFile(join(root, "launcher"), lines.join("\n"));
    return new Builds(root, { old: golden, new: await import(join(source, "tests/compatibility/golden.ts")) });
  }

  async install(id: number, build: Build): Promise<void> {
    this.#installed.set(id, build);
    await Deno.writeTextFile(join(this.root, `installed${id}`), build);
  }

  /** Hashes the state that the node's build computes from its snapshot and log; null if they changed meanwhile. */
  stateOf({ id, directory }: ClusterNode): Promise<string | null> {
    const { hashOfRaftDirectory } = this.goldenOf[this.#installed.get(id) ?? "old"];
    return golden.withFiles({}, async (copy) => {
      await tryTool(["cp", "-r", `${directory}/raft/.`, copy]);
      return await hashOfRaftDirectory(copy, id, "pgraft_cluster").catch(() => null);
    });
  }
}

/** An operator's actions during the upgrade, and the checks after them. */
class Upgrade {
  #tokenCount = 0;

  constructor(readonly cluster: PgCluster, readonly builds: Builds, readonly ledger: Ledger) {}

  /** Replaces the build on one node, as the guide says. */
  async replace(node: ClusterNode, build: Build): Promise<void> {
    await until(async () => (await tryCtl(this.cluster, `restart --check ${node.id}`)).code === 0 || null, {
      what: `node ${node.id} may be restarted`,
      ...WAIT,
    });
    await this.builds.install(node.id, build);
    await node.terminate();
    node.restart();
    await node.ready(WAIT.timeoutMs);
    await this.makeChanges();
  }

  /** Replaces the build on all nodes, the primary last, and checks that it stays the primary. */
  async roll(build: Build, nodes = this.cluster.cluster.nodes): Promise<void> {
    const { primary, epoch } = await this.cluster.settled(WAIT.timeoutMs);
    const primaryLast = nodes.toSorted((a, b) => Number(a.id === primary.id) - Number(b.id === primary.id));
    for (const node of primaryLast) {
      await this.replace(node, build);
      await this.assertEqualStates();
    }
    // Each change of primary begins a new epoch.
    assertEquals((await this.cluster.settled(WAIT.timeoutMs)).epoch, epoch);
  }

  /** Creates a token, and writes keys and rows, with a Raft snapshot on each node in between. Returns the token. */
  async makeChanges(): Promise<{ expires_at_ms: number | null }> {
    const name = `token${++this.#tokenCount}`;
    await runCtl(this.cluster, `token create ${name} --permission read`);
    for (const { client } of this.cluster.cluster.nodes) {
      okValue(await client.request("POST", "/v1/snapshot", {}));
      await runCtl(this.cluster, `kv put ${name} ${crypto.randomUUID()}`);
    }
    await this.ledger.untilAcknowledged(ROWS);
    const { tokens } = JSON.parse(await runCtl(this.cluster, "token list --json"));
    return tokens.find((token: { name: string }) => token.name === name);
  }

  /** Retries, because the nodes are read at different moments. A real divergence would persist. */
  async assertEqualStates(): Promise<void> {
    await until(async () => {
      const states = new Set(await Promise.all(this.cluster.cluster.nodes.map((node) => this.builds.stateOf(node))));
      return states.size === 1 && !states.has(null) || null;
    }, { what: "all nodes have the same state", ...WAIT });
  }

  async assertRefused(line: string, message: RegExp): Promise<void> {
    const { code, err } = await tryCtl(this.cluster, line);
    assertMatch(err.replaceAll(/\s+/g, " "), message);
    assertNotEquals(code, 0);
  }

  /** Makes a node the primary, kills it, and restarts it after the failover. */
  async failOverFrom({ id }: ClusterNode): Promise<void> {
    const { cluster } = this;
    if ((await cluster.settled(WAIT.timeoutMs)).primary.id !== id) await runCtl(cluster, `switchover ${id} --yes`);
    const { primary, epoch } = await cluster.settled(WAIT.timeoutMs);
    await primary.kill();
    await cluster.untilWritable(epoch, WAIT.timeoutMs);
    primary.restart();
    await cluster.settled(WAIT.timeoutMs);
  }

  node(id: number): ClusterNode {
    return this.cluster.cluster.node(id);
  }
}

/** Uses the API, because the tests' own `ctl` is of the old build, and does not know the setting. */
function setNewSetting({ client }: ClusterNode): Promise<NodeClientResult<unknown>> {
  return client.request("POST", "/v1/config", { cluster: { [NEXT.setting]: "true" } }, WAIT);
}

async function restartUntilReady(node: ClusterNode): Promise<void> {
  node.restart();
  await node.ready(WAIT.timeoutMs);
}

async function assertRefusesToStart(node: ClusterNode): Promise<void> {
  node.restart();
  assertEquals((await node.process().ended).code, 1);
  assertMatch(node.process().output(), REQUIRES_NEW_BUILD);
}

/** Leaves every node on the old build. */
async function testRollingChanges(step: Step, upgrade: Upgrade): Promise<void> {
  await step("a rolling upgrade keeps the primary", () => upgrade.roll("new"));

  await step("the new build behaves like the old one until the level is raised", async () => {
    const token = await upgrade.makeChanges();

    // At the new level, the token would get a default expiry time.
    assertEquals(token.expires_at_ms, null);
  });

  await step("a rolling downgrade keeps the primary", () => upgrade.roll("old"));
}

/** Upgrades nodes 1 and 3, so that the refusals name the other two. */
async function testMixedCluster(step: Step, upgrade: Upgrade): Promise<void> {
  const [newNode, oldNode] = [upgrade.node(1), upgrade.node(2)];
  const requiresUpgrade = `requires feature level ${NEXT.level}.*upgrade pgraft on node2, node4`;

  await step("upgrading only some nodes keeps the primary", () => upgrade.roll("new", [newNode, upgrade.node(3)]));

  await step("a mixed cluster rejects the new command", async () => {
    await upgrade.assertRefused(NEW_COMMAND, new RegExp(requiresUpgrade));
  });

  await step("a mixed cluster does not raise its level", async () => {
    await upgrade.assertRefused(RAISE_LEVEL, /Upgrade node2, node4 to pgraft 99/);
  });

  await step("a mixed cluster rejects the new setting", async () => {
    const response = await setNewSetting(newNode);

    assertMatch(JSON.stringify(response), new RegExp(`${NEXT.setting} ${requiresUpgrade}`));
  });

  for (const [build, node] of Object.entries({ new: newNode, old: oldNode })) {
    await step(`a mixed cluster fails over from a primary of the ${build} build`, async () => {
      await upgrade.failOverFrom(node);

      await upgrade.makeChanges();
      await upgrade.assertEqualStates();
    });
  }
}

/** Upgrades the remaining nodes: node 2, and then the witness. */
async function testBlockers(step: Step, upgrade: Upgrade): Promise<void> {
  const witness = upgrade.node(WITNESS_ID);

  await step("an old witness blocks the new level", async () => {
    await upgrade.roll("new", [upgrade.node(2)]);

    await upgrade.assertRefused(RAISE_LEVEL, /Upgrade node4 to/);
  });

  await step("an unreachable node blocks the new level", async () => {
    await upgrade.roll("new", [witness]);
    await witness.terminate();

    await upgrade.assertRefused(RAISE_LEVEL, /node4 is unreachable/);

    await restartUntilReady(witness);
  });

  await step("an old standalone router blocks the new level", async () => {
    // The router gets a token called "edge", and stops at the end of this step.
    await using router = await spawnStandaloneRouter(upgrade.cluster, "edge");
    await until(async () => await router.isReady() || null, { what: "the old router is ready", ...WAIT });

    await upgrade.assertRefused(RAISE_LEVEL, /Upgrade the router at \S+ \(token edge\)/);
  });
}

async function testRaisedLevel(step: Step, upgrade: Upgrade): Promise<void> {
  const { cluster } = upgrade;
  const { epoch: epochBefore } = await cluster.settled(WAIT.timeoutMs);

  await step("upgrade --check suggests raising the level", async () => {
    assertMatch(await runCtl(cluster, "upgrade --check"), new RegExp(`level ${NEWEST_LEVEL.level}[^]*upgrade level`));
  });

  await step("the level can be raised once the stopped router is forgotten", async () => {
    await until(async () => assertEquals((await tryCtl(cluster, "upgrade level --dry-run")).code, 0), {
      what: "the router is forgotten",
      ...WAIT,
    });

    // The guide's command is `pgraft ctl upgrade level --yes`.
    await runShellOnNode(upgrade.node(1), docBlock("docs/operate/upgrades.md#level"));
  });

  await step("the new level gives a token a default expiry time", async () => {
    const token = await upgrade.makeChanges();

    assertEquals(token.expires_at_ms, NEXT.expiresAtMs);
  });

  await step("the new level accepts the new command", () => runCtl(cluster, NEW_COMMAND));

  await step("the new level accepts the new setting", async () => {
    assertEquals((await setNewSetting(upgrade.node(1))).status, 200);
  });

  await step("all nodes have the same state at the new level", () => upgrade.assertEqualStates());

  await step("raising the level has kept the primary", async () => {
    assertEquals((await cluster.settled(WAIT.timeoutMs)).epoch, epochBefore);
  });
}

async function testOldBuildAtNewLevel(step: Step, upgrade: Upgrade): Promise<void> {
  const { cluster, builds } = upgrade;
  const witness = upgrade.node(WITNESS_ID);

  await step("a downgraded node refuses to start", async () => {
    await witness.terminate();
    await builds.install(witness.id, "old");

    await assertRefusesToStart(witness);
  });

  await step("it also refuses if a crash has left its directory marked with the old level", async () => {
    // The file `format` records the level that the directory's contents need.
    await Deno.writeTextFile(join(witness.directory, "format"), `level ${NEWEST_LEVEL.level} since 0.1.0\n`);

    await assertRefusesToStart(witness);
  });

  await step("it starts again with the new build", async () => {
    await builds.install(witness.id, "new");

    await restartUntilReady(witness);
  });

  await using router = await spawnStandaloneRouter(cluster, "late");

  await step("an old standalone router logs the required version", async () => {
    await until(() => REQUIRES_NEW_BUILD.exec(router.log()), { what: "the router logs the version", ...WAIT });
  });

  await step("a node with the old build cannot join", async () => {
    // A node runs the old build until another is installed for it.
    const error = await assertRejects(() => cluster.add(NEWCOMER_ID));

    assertMatch(String(error), REQUIRES_NEW_BUILD);
  });
}

async function testNewBuildJoins(step: Step, upgrade: Upgrade): Promise<void> {
  const { cluster, builds } = upgrade;

  await step("a node with the new build joins", async () => {
    await builds.install(NEWCOMER_ID, "new");

    await cluster.add(NEWCOMER_ID);

    await cluster.settled(WAIT.timeoutMs);
    await upgrade.assertEqualStates();
  });
}

Deno.test("an upgrade of pgraft across a feature level, under load:", (t) =>
  withTempDirectory(async (root) => {
    const step = orderedSteps(t);
    const builds = await Builds.create(root);
    const command = ["sh", join(root, "launcher")];
    const options = { command, flags: LONG_TIMEOUT_FLAGS, size: 3, witness: true, readyTimeoutMs: WAIT.timeoutMs };

    await withPgCluster(options, async (cluster) => {
      await using ledger = startLedger({ hosts: cluster.routers(), everyMs: 20 });
      const upgrade = new Upgrade(cluster, builds, ledger);

      await testRollingChanges(step, upgrade);
      await testMixedCluster(step, upgrade);
      await testBlockers(step, upgrade);
      await testRaisedLevel(step, upgrade);
      await testOldBuildAtNewLevel(step, upgrade);
      await testNewBuildJoins(step, upgrade);
      await step("no acknowledged row is lost", async () => assertLedgerIntact(await checkLedger(cluster, ledger)));
    });
  }));
