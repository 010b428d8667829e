import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { until } from "../../kits/nodes/mod.ts";
import { ownerOf, untilLogged } from "../../kits/postgres/fault_kit.ts";
import {
  commandLineOf,
  type PgCluster,
  type PgNode,
  pidsInDirectory,
  processesNaming,
  TEST_PASSWORD,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** Returns the first node whose output matches a pattern, or null. */
function findNodeThatLogged(cluster: PgCluster, pattern: RegExp): PgNode | null {
  return cluster.nodes.find((node) => pattern.test(node.agent.process().output())) ?? null;
}

for (
  const [when, pattern] of [
    ["during initdb", /code=initdb_started/],
    ["after initdb", /code=database_created/],
    ["after the first promotion", AGENT.promoted],
  ] as const
) {
  Deno.test(`all nodes get the same system identifier if the bootstrapping node is killed ${when}`, () =>
    // Hand-written, so that three members could bootstrap it; with pgraft init the first node bootstraps alone.
    withPgCluster({ isHandWritten: true, settle: false }, async (cluster) => {
      const firstNode = await until(() => findNodeThatLogged(cluster, pattern), { what: `a node writes ${pattern}` });

      await firstNode.kill();
      firstNode.restart();
      await cluster.settled();

      const systemIds = new Set<string>();
      for (const node of cluster.nodes) {
        const { rows } = await until(() => node.query("select system_identifier from pg_control_system()"), {
          what: `node ${node.id} accepts connections`,
        });
        systemIds.add(rows[0]?.[0] ?? "");
      }
      assertEquals(systemIds.size, 1);
    }));
}

Deno.test("no password appears in a command line, a log or an API response", async () => {
  const commandLines: string[] = [];
  using watch = new DisposableStack();
  const prepare = (root: string): Promise<void> => {
    const recordCommandLines = (): void => {
      const pids = [...processesNaming(root), ...pidsInDirectory(root)];
      for (const pid of pids) commandLines.push(commandLineOf(pid));
    };
    watch.adopt(setInterval(recordCommandLines, 20), clearInterval);
    return Promise.resolve();
  };

  await withPgCluster({ prepare, settle: false }, async (cluster) => {
    const passwords = new Set<string>();
    // Only a standby has its password in a file.
    const readPasswords = async (): Promise<void> => {
      for (const node of await cluster.standbys()) {
        const path = join(node.agent.directory, "run", "passfile");
        assertEquals((await Deno.stat(path)).mode, 0o100600);
        passwords.add((await Deno.readTextFile(path)).trim().split(":").at(-1) ?? "");
      }
    };

    // The failover makes the first primary a standby, so that its password can be read too.
    const { primary } = await cluster.settled();
    await readPasswords();
    await primary.kill();
    await cluster.untilWritable(1);
    primary.restart();
    await cluster.settled();
    watch.dispose();

    const responses = await Promise.all(
      ["cluster", "explain", "failover/history", "status", "nodes"].map(async (path) => {
        const node = cluster.nodes[0]?.agent.client;
        return JSON.stringify(await node?.request("GET", `/v1/${path}`));
      }),
    );
    const texts = [commandLines.join("\n"), cluster.output(), responses.join("\n")];
    await readPasswords();

    assertEquals(passwords.size, cluster.nodes.length);
    for (const password of passwords) assert(password.length > 20);
    for (const password of [...passwords, TEST_PASSWORD]) {
      for (const text of texts) assert(!text.includes(password));
    }

    // The sampling was frequent enough to see short-lived programs.
    assertMatch(commandLines.join("\n"), /pg_basebackup/);
  });
});

/** Creates a bundle that needs no module cache, and a copy of Deno that any user can run. Returns the command. */
async function bundleForAnyUser(root: string): Promise<string[]> {
  const deno = join(root, "deno");
  await Deno.copyFile(Deno.execPath(), deno);
  await Deno.chmod(deno, 0o755);
  return [deno, "run", "-A", "--no-config", await bundleProgram(root)];
}

Deno.test({
  name: "a cluster started by an unprivileged user bootstraps and fails over",
  ignore: Deno.uid() !== 0,
  fn: async () => {
    const root = await Deno.makeTempDir({ prefix: "pgraft-user-" });
    try {
      await Deno.chmod(root, 0o755);
      const owner = ownerOf("postgres") ?? ownerOf("nobody");
      assert(owner);
      const pgraftCommand = await bundleForAnyUser(root);
      const cache = join(root, "cache");
      await Deno.mkdir(cache);
      await Deno.chown(cache, owner.uid, owner.gid);
      const user = [`--reuid=${owner.uid}`, `--regid=${owner.gid}`];

      await withPgCluster({
        command: ["setpriv", ...user, "--clear-groups", "env", `HOME=${root}`, `DENO_DIR=${cache}`, ...pgraftCommand],
        prepare: async (top) => {
          for (const path of [top, join(top, "secret"), join(top, "token")]) {
            await Deno.chown(path, owner.uid, owner.gid).catch(() => {});
          }
        },
      }, async (cluster) => {
        const { primary, epoch } = await cluster.settled();
        for (const pid of primary.processes()) {
          assertEquals((await Deno.stat(`/proc/${pid}`)).uid, owner.uid);
        }

        await primary.kill();
        await cluster.untilWritable(epoch);
        primary.restart();
        await untilLogged(primary, /code=replication_started|code=postgres_starting/);
        await cluster.settled();
      });
    } finally {
      await Deno.remove(root, { recursive: true });
    }
  },
});
