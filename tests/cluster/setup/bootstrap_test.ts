// A new cluster of three nodes bootstraps itself: one node runs initdb and becomes the primary, and the others clone
// it. With `settle: false` a test starts before that has happened. The epoch grows with each change of primary,
// and `untilWritable(epoch)` waits for the primary of a later one.

import { assert, assertEquals, assertGreater, assertMatch } from "@std/assert";
import { join } from "node:path";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { withTempDirectory } from "../../kits/base/directory.ts";
import { until } from "../../kits/nodes/mod.ts";
import { ownerOf, untilLogged } from "../../kits/postgres/fault_kit.ts";
import {
  commandLineOf,
  type PgCluster,
  type PgClusterOptions,
  type PgNode,
  pidsInDirectory,
  processesNaming,
  TEST_PASSWORD,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

function untilSomeNodeLogs(cluster: PgCluster, line: RegExp): Promise<PgNode> {
  const hasLogged = ({ agent }: PgNode): boolean => line.test(agent.process().output());
  return until(() => cluster.nodes.find(hasLogged) ?? null, { what: `a node logs ${line}` });
}

async function systemIdentifierOf(node: PgNode): Promise<unknown> {
  const { rows } = await until(() => node.query("select system_identifier from pg_control_system()"), {
    what: `node ${node.id} accepts connections`,
  });
  return rows[0]?.[0];
}

const CRASH_POINTS = [
  { name: "during initdb", logLine: /code=initdb_started/ },
  { name: "after initdb", logLine: /code=database_created/ },
  { name: "after the first promotion", logLine: AGENT.promoted },
];

for (const { name, logLine } of CRASH_POINTS) {
  Deno.test(`all nodes get the same system identifier if the bootstrapping node is killed ${name}`, () =>
    // Configured by hand, any of the three nodes may bootstrap. With `pgraft init`, only the first would.
    withPgCluster({ isHandWritten: true, settle: false }, async (cluster) => {
      const bootstrapper = await untilSomeNodeLogs(cluster, logLine);

      await bootstrapper.kill();
      bootstrapper.restart();
      await cluster.settled();

      const identifiers = await Promise.all(cluster.nodes.map(systemIdentifierOf));
      // Each run of initdb generates a new identifier, and a clone keeps that of its source.
      assertEquals(new Set(identifiers).size, 1);
    }));
}

/** Kills the primary's node, and starts it again after the failover. Returns that node. */
async function failOver(cluster: PgCluster): Promise<PgNode> {
  const { primary, epoch } = await cluster.settled();
  await primary.kill();
  await cluster.untilWritable(epoch);
  primary.restart();
  return primary;
}

const SAMPLE_EVERY_MS = 20;

/** Samples the command lines of a cluster's processes, from `start()` until it is disposed of. */
class CommandLineSampler extends DisposableStack {
  readonly lines: string[] = [];

  start(root: string): void {
    const sample = (): void => {
      for (const pid of [...processesNaming(root), ...pidsInDirectory(root)]) this.lines.push(commandLineOf(pid));
    };
    this.adopt(setInterval(sample, SAMPLE_EVERY_MS), clearInterval);
  }
}

/** A regular file that only its owner can read and write. */
const PRIVATE_FILE_MODE = 0o100600;
const MIN_PASSWORD_LENGTH = 20;

/** Reads the password files of the standbys. Each has its own password there; a primary has no such file. */
async function readPassfiles(cluster: PgCluster): Promise<{ password: string; mode: number | null }[]> {
  return await Promise.all((await cluster.standbys()).map(async ({ agent }) => {
    const path = join(agent.directory, "run", "passfile");
    const password = (await Deno.readTextFile(path)).trim().split(":").at(-1) ?? "";
    return { password, mode: (await Deno.stat(path)).mode };
  }));
}

/** Also looks for TEST_PASSWORD, with which the test's own clients log in. */
function assertHasNoneOf(passwords: Iterable<string>, text: string): void {
  for (const password of [...passwords, TEST_PASSWORD]) assert(!text.includes(password), "a password has leaked");
}

Deno.test("in a bootstrap and a failover, the passwords", async (t) => {
  using sampler = new CommandLineSampler();
  // `prepare` runs before the first node starts.
  const prepare = (root: string): Promise<void> => Promise.resolve(sampler.start(root));

  await withPgCluster({ prepare, settle: false }, async (cluster) => {
    // The failover makes the first primary a standby, so that its password can be read too.
    await cluster.settled();
    const passfilesBefore = await readPassfiles(cluster);
    await failOver(cluster);
    await cluster.settled();
    sampler.dispose();
    const passfiles = [...passfilesBefore, ...await readPassfiles(cluster)];
    const passwords = new Set(passfiles.map(({ password }) => password));

    await t.step("are in files that only their owner can read", () => {
      for (const { mode } of passfiles) assertEquals(mode, PRIVATE_FILE_MODE);
    });

    await t.step("differ for each node", () => {
      assertEquals(passwords.size, cluster.nodes.length);
    });

    await t.step("are long", () => {
      for (const password of passwords) assertGreater(password.length, MIN_PASSWORD_LENGTH);
    });

    await t.step("appear in no command line", () => {
      const commandLines = sampler.lines.join("\n");

      assertMatch(commandLines, /pg_basebackup/, "the sampling was frequent enough to see short-lived programs");
      assertHasNoneOf(passwords, commandLines);
    });

    await t.step("appear in no API response", async () => {
      for (const path of ["cluster", "explain", "failover/history", "status", "nodes"]) {
        const response = await cluster.node(1).agent.client.request("GET", `/v1/${path}`);

        assertHasNoneOf(passwords, JSON.stringify(response));
      }
    });

    await t.step("appear in no log", () => {
      assertHasNoneOf(passwords, cluster.output());
    });
  });
});

/** Returns the options for nodes that run as this user, who cannot read the repository or root's module cache. */
async function optionsToRunAs({ uid, gid }: { uid: number; gid: number }, home: string): Promise<PgClusterOptions> {
  await Deno.chmod(home, 0o755);
  const deno = join(home, "deno");
  await Deno.copyFile(Deno.execPath(), deno);
  await Deno.chmod(deno, 0o755);
  const bundle = await bundleProgram(home);
  const cache = join(home, "cache");
  await Deno.mkdir(cache);
  await Deno.chown(cache, uid, gid);

  const dropPrivileges = ["setpriv", `--reuid=${uid}`, `--regid=${gid}`, "--clear-groups"];
  return {
    command: [...dropPrivileges, "env", `HOME=${home}`, `DENO_DIR=${cache}`, deno, "run", "-A", "--no-config", bundle],
    prepare: async (root) => {
      for (const path of [root, join(root, "secret"), join(root, "token")]) {
        // Not every kind of cluster has these files.
        await Deno.chown(path, uid, gid).catch(() => {});
      }
    },
  };
}

Deno.test({
  name: "a cluster that is started by an unprivileged user",
  // Only root can switch to another user.
  ignore: Deno.uid() !== 0,
  fn: (t) =>
    withTempDirectory(async (home) => {
      const user = ownerOf("postgres") ?? ownerOf("nobody");
      assert(user);

      await withPgCluster(await optionsToRunAs(user, home), async (cluster) => {
        await t.step("runs PostgreSQL as that user", async () => {
          const { primary } = await cluster.settled();

          for (const pid of primary.processes()) assertEquals((await Deno.stat(`/proc/${pid}`)).uid, user.uid);
        });

        await t.step("gets its former primary back as a standby after a failover", async () => {
          const formerPrimary = await failOver(cluster);

          await untilLogged(formerPrimary, /code=replication_started|code=postgres_starting/);
          await cluster.settled();
        });
      });
    }),
});
