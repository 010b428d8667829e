// Upgrades pgraft itself. The "old" build is this source tree, and the "new" one is a patched copy with one more
// feature level (see tests/compatibility/next_build.ts). New behavior must stay off until the operator raises the
// level.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { BUNDLE_FLAGS } from "../../../base/mod.ts";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { NEWEST_LEVEL } from "../../../server/platform/state/level.ts";
import * as golden from "../../compatibility/golden.ts";
import { NEXT, nextBuildFiles } from "../../compatibility/next_build.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { type ClusterNode, type NodeClientResult, okValue, quoteForShell, until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { checkLedger, type Ledger, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertLedgerIntact, LONG_TIMEOUT_FLAGS, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { spawnStandaloneRouter } from "../../kits/postgres/standalone_router.ts";
import { tryTool } from "../../kits/programs.ts";
import { copyRepository, REPOSITORY_ROOT } from "../../kits/repository.ts";

const levelCanBeRaisedMessage = (level: number): RegExp => new RegExp(`level ${level}[^]*upgrade level`);
const levelTooNewMessage = (level: number, version: string): RegExp =>
  new RegExp(`at feature level ${level}, which requires pgraft ${version} or later`);

const SOURCES = ["base", "cli", "pg", "raft", "server", "deploy/std_stand_ins", "main.ts", "deno.json", "deno.lock"];
const WAIT = { timeoutMs: 120_000 };

type Build = "old" | "new";

/** Two builds, and a launcher that starts each node with the one that is installed there. */
class Builds {
  readonly #installed = new Map<number, Build>();

  private constructor(readonly root: string, readonly goldenOf: Record<Build, typeof golden>) {}

  static async create(root: string): Promise<Builds> {
    await Deno.chmod(root, 0o755);
    const source = join(root, "source");
    await copyRepository(source, [...SOURCES, "tests/compatibility/golden.ts"], await nextBuildFiles(REPOSITORY_ROOT));
    await bundleProgram(join(root, "old"));
    await bundleProgram(join(root, "new"), source);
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
  #changes = 0;

  constructor(readonly cluster: PgCluster, readonly builds: Builds, readonly ledger: Ledger) {}

  /** Follows the guide for one node. */
  async replace(node: ClusterNode, build: Build): Promise<void> {
    await until(async () => (await tryCtl(this.cluster, `restart --check ${node.id}`)).code === 0 || null, {
      what: `node ${node.id} may be restarted`,
      ...WAIT,
    });
    await this.builds.install(node.id, build);
    await node.terminate();
    node.restart();
    await node.ready(WAIT.timeoutMs);
    await this.work();
  }

  /** Replaces the build on all nodes, the primary last, and checks that it stays the primary. */
  async roll(build: Build, nodes = this.cluster.cluster.nodes): Promise<void> {
    const { primary, epoch } = await this.cluster.settled(WAIT.timeoutMs);
    const primaryLast = nodes.toSorted((a, b) => Number(a.id === primary.id) - Number(b.id === primary.id));
    for (const node of primaryLast) {
      await this.replace(node, build);
      await this.assertEqualStates();
    }
    assertEquals((await this.cluster.settled(WAIT.timeoutMs)).epoch, epoch);
  }

  /** Writes rows and keys, with a snapshot on each node in between. Returns the expiry time of a new token. */
  async work(): Promise<number | null> {
    const name = `token${++this.#changes}`;
    await runCtl(this.cluster, `token create ${name} --permission read`);
    for (const { client } of this.cluster.cluster.nodes) {
      okValue(await client.request("POST", "/v1/snapshot", {}));
      await runCtl(this.cluster, `kv put ${name} ${crypto.randomUUID()}`);
    }
    await this.ledger.untilAcknowledged(ROWS);
    const { tokens } = JSON.parse(await runCtl(this.cluster, "token list --json"));
    return tokens.find((token: { name: string }) => token.name === name).expires_at_ms;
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
    assert(code !== 0);
  }

  async assertDoesNotRun(node: ClusterNode, message: RegExp): Promise<void> {
    node.restart();
    assertEquals((await node.process().ended).code, 1);
    assertMatch(node.process().output(), message);
  }
}

Deno.test("pgraft is upgraded across a feature level, and back, under load", async (t) => {
  await golden.withFiles({}, async (root) => {
    const builds = await Builds.create(root);
    const flags = LONG_TIMEOUT_FLAGS;
    const command = ["sh", join(root, "launcher")];

    await withPgCluster({ command, flags, size: 3, witness: true, readyTimeoutMs: WAIT.timeoutMs }, async (cluster) => {
      await using ledger = startLedger({ hosts: cluster.routers(), everyMs: 20 });
      const upgrade = new Upgrade(cluster, builds, ledger);
      const [first, second, third, witness] = [1, 2, 3, 4].map((id) => cluster.cluster.node(id));
      assert(first && second && third && witness);
      const requiresNewBuild = levelTooNewMessage(NEXT.level, NEXT.version);
      let hasPassed = true;
      const step = async (name: string, run: () => Promise<void>): Promise<void> => {
        hasPassed &&= await t.step(name, run);
      };

      await step("a rolling upgrade keeps the primary", () => upgrade.roll("new"));

      // Only at the new level does a token get a default expiry time.
      await step(
        "the new build behaves like the old one until the level is raised",
        async () => assertEquals(await upgrade.work(), null),
      );

      await step("a rolling downgrade keeps the primary", () => upgrade.roll("old"));

      await step("a mixed cluster rejects the new features", async () => {
        await upgrade.roll("new", [first, third]);
        const requiresUpgrade = `requires feature level ${NEXT.level}.*upgrade pgraft on node2, node4`;
        await upgrade.assertRefused(`token create ${NEXT.token} --permission read`, new RegExp(requiresUpgrade));
        await upgrade.assertRefused("upgrade level --yes", /Upgrade node2, node4 to pgraft 99/);
        assertMatch(JSON.stringify(await setNewSetting(first)), new RegExp(`${NEXT.setting} ${requiresUpgrade}`));
      });

      await step("a mixed cluster fails over from a primary of either build", async () => {
        for (const id of [first.id, second.id]) {
          if ((await cluster.settled(WAIT.timeoutMs)).primary.id !== id) {
            await runCtl(cluster, `switchover ${id} --yes`);
          }
          const { primary, epoch } = await cluster.settled(WAIT.timeoutMs);
          await primary.kill();
          await cluster.untilWritable(epoch, WAIT.timeoutMs);
          primary.restart();
          await cluster.settled(WAIT.timeoutMs);
          await upgrade.work();
          await upgrade.assertEqualStates();
        }
      });

      await step(
        "an old witness, an unreachable node and an old standalone router each block the new level",
        async () => {
          await upgrade.roll("new", [second]);
          await upgrade.assertRefused("upgrade level --yes", /Upgrade node4 to/);

          await upgrade.roll("new", [witness]);
          await witness.terminate();
          await upgrade.assertRefused("upgrade level --yes", /node4 is unreachable/);
          witness.restart();
          await witness.ready(WAIT.timeoutMs);

          await using router = await spawnStandaloneRouter(cluster, "edge");
          await until(async () => await router.isReady() || null, { what: "the old router is ready", ...WAIT });
          await upgrade.assertRefused("upgrade level --yes", /Upgrade the router at \S+ \(token edge\)/);
        },
      );

      await step("raising the level enables the new features", async () => {
        const { epoch } = await cluster.settled(WAIT.timeoutMs);
        assertMatch(
          await runCtl(cluster, "upgrade --check"),
          levelCanBeRaisedMessage(NEWEST_LEVEL.level),
        );
        await until(async () => (await tryCtl(cluster, "upgrade level --dry-run")).code === 0 || null, {
          what: "the router is forgotten",
          ...WAIT,
        });

        await runShellOnNode(first, docBlock("docs/operate/upgrades.md#level"));

        assertEquals(await upgrade.work(), NEXT.expiresAtMs);
        await runCtl(cluster, `token create ${NEXT.token} --permission read`);
        assertEquals((await setNewSetting(first)).status, 200);
        await upgrade.assertEqualStates();
        assertEquals((await cluster.settled(WAIT.timeoutMs)).epoch, epoch);
      });

      await step("the old build then refuses to run, and names the required version", async () => {
        await witness.terminate();
        await builds.install(witness.id, "old");
        await upgrade.assertDoesNotRun(witness, requiresNewBuild);

        // As after a crash that came before the directory was marked.
        await Deno.writeTextFile(join(witness.directory, "format"), `level ${NEWEST_LEVEL.level} since 0.1.0\n`);
        await upgrade.assertDoesNotRun(witness, requiresNewBuild);

        await builds.install(witness.id, "new");
        witness.restart();
        await witness.ready(WAIT.timeoutMs);

        await using router = await spawnStandaloneRouter(cluster, "late");
        await until(() => requiresNewBuild.exec(router.log()), {
          what: "the old router logs the required version",
          ...WAIT,
        });
        assertMatch(await cluster.add(5).then(() => "It has joined", String), requiresNewBuild);
      });

      await step("a node with the new build joins", async () => {
        await builds.install(5, "new");
        await cluster.add(5);
        await cluster.settled(WAIT.timeoutMs);
        await upgrade.assertEqualStates();
      });

      await step("no acknowledged row is lost", async () => assertLedgerIntact(await checkLedger(cluster, ledger)));
      assert(hasPassed, "A step has failed");
    });
  });
});

/** The tests' own `ctl` is of the old build, and does not know the setting. */
function setNewSetting({ client }: ClusterNode): Promise<NodeClientResult<unknown>> {
  return client.request("POST", "/v1/config", { cluster: { [NEXT.setting]: "true" } }, WAIT);
}
