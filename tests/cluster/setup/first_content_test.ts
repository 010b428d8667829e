// At bootstrap, the first node creates the user and the database that the first_* settings name, and runs their SQL
// script or program. The on_role_change hook is a program that runs whenever a node becomes the primary or a standby.
// The clusters are set up by hand, because `pgraft init --join` would wait for a bootstrap that fails or hangs here.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { pidsIn } from "../../../base/mod.ts";
import { titleOf } from "../../../pg/instance/host/processes.ts";
import { withTempDirectory } from "../../kits/base/directory.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { type PgCluster, TEST_PASSWORD, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";

/** Options for a cluster that is set up by hand, and handed to the test before it has a primary. */
const WITHOUT_WAITING = { isHandWritten: true, settle: false };
/** The epoch grows with each change of primary, so `untilWritable(FIRST_EPOCH)` waits for the second primary. */
const FIRST_EPOCH = 1;
/** Arbitrary, but not 0. */
const HOOK_EXIT_CODE = 5;
const BROKEN_SCRIPT = "create table goods (id int);\nselect x;\n";
const FIXED_SCRIPT = "create table goods (id int);\ninsert into goods values (7);\n";

/** The hook appends "NODE_ID ROLE" to the file `roles`. On a primary, it then hangs while the file `hold` exists. */
function hookScript(directory: string): string {
  return `#!/bin/sh
echo "$PGRAFT_NODE_ID $1" >> ${directory}/roles
while [ "$1" = primary ] && [ -e ${directory}/hold ]; do sleep 0.05; done
exit ${HOOK_EXIT_CODE}
`;
}

/** Writes a password, the broken script as first.sql, and a hanging hook. Returns the flags that name them. */
async function writeBootstrapFiles(directory: string): Promise<Record<string, string>> {
  const password = join(directory, "password");
  await Deno.writeTextFile(password, `${TEST_PASSWORD}\n`, { mode: 0o600 });
  await Deno.writeTextFile(join(directory, "first.sql"), BROKEN_SCRIPT);
  await Deno.writeTextFile(join(directory, "hook"), hookScript(directory), { mode: 0o755 });
  await Deno.writeTextFile(join(directory, "hold"), "");
  await chownToNodeUser(directory);
  return {
    "postgresql-superuser-password-file": password,
    "postgresql-first-user": "app",
    "postgresql-first-user-password-file": password,
    "postgresql-first-database": "shop",
    "postgresql-first-sql-file": join(directory, "first.sql"),
    "postgresql-on-role-change": join(directory, "hook"),
  };
}

async function statusMessages(cluster: PgCluster): Promise<string> {
  return (await cluster.view()).members.map(({ status_message }) => status_message).join(" ");
}

// The steps share one cluster and run in order.
Deno.test("a cluster with a bootstrap script and a hook:", (t) =>
  withTempDirectory(async (directory) => {
    const step = orderedSteps(t);
    const flags = { ...LONG_TIMEOUT_FLAGS, ...await writeBootstrapFiles(directory) };

    await withPgCluster({ ...WITHOUT_WAITING, size: 2, flags }, async (cluster) => {
      await step("a failing script is reported with its error and line", async () => {
        await until(async () => assertMatch(await statusMessages(cluster), /first\.sql" failed/), {
          what: "a node reports the failed script",
        });

        // Line 2 of BROKEN_SCRIPT is `select x`.
        assertMatch(await statusMessages(cluster), /column "x" does not exist \(line 2\)\. Fix the script/);
      });

      await step("there is no primary while the script fails", async () => {
        assertEquals((await cluster.view()).primary, null);
      });

      await step("bootstrap succeeds once the script is fixed", async () => {
        await Deno.writeTextFile(join(directory, "first.sql"), FIXED_SCRIPT);

        await cluster.settled();
      });

      await step("the superuser and an ordinary first user have SCRAM passwords", async () => {
        using session = await (await cluster.settled()).primary.connect();

        const { rows } = await session.query(
          `select rolname, case when rolsuper then 'superuser' else 'ordinary' end, split_part(rolpassword, '$', 1)
           from pg_authid where rolname not like 'pgraft%' and rolpassword is not null order by 1`,
        );

        assertEquals(rows, [["app", "ordinary", "SCRAM-SHA-256"], ["postgres", "superuser", "SCRAM-SHA-256"]]);
      });

      await step("the script has taken effect exactly once on every node", async () => {
        for (const node of cluster.nodes) {
          using shop = await node.connect("shop");
          // FIXED_SCRIPT inserts this row. `shop` is the first database.
          assertEquals((await shop.query("select id from goods")).rows, [["7"]]);
        }
      });

      await step("the first user owns the first database", async () => {
        for (const node of cluster.nodes) {
          const { rows } = await node.query("select pg_get_userbyid(datdba) from pg_database where datname = 'shop'");
          assertEquals(rows, [["app"]]);
        }
      });

      await step("the API does not reveal the password", async () => {
        const responses = JSON.stringify([await cluster.view(), await cluster.explain(), await cluster.history()]);

        assert(!responses.includes(TEST_PASSWORD));
      });

      await step("a hanging hook does not block a failover", async () => {
        // The file `hold` has existed from the start, so the hook hangs on every primary.
        (await cluster.settled()).primary.killPostmaster();

        const { primary } = await cluster.untilWritable(FIRST_EPOCH);
        await until(() => primary.query("create table after_failover (id int)"), { what: "the primary takes writes" });
      });

      const { primary: newPrimary } = await cluster.untilWritable(FIRST_EPOCH);

      await step("the hook is told the node's new role", async () => {
        await until(async () => {
          assertStringIncludes(await Deno.readTextFile(join(directory, "roles")), `${newPrimary.id} primary`);
        }, { what: "the hook runs for the new primary" });
      });

      await step("the status shows the hook's exit code once it ends", async () => {
        await Deno.remove(join(directory, "hold"));

        await until(async () => {
          const member = (await cluster.view()).members.find(({ id }) => id === newPrimary.id);
          assertEquals(member?.role_change?.exit_code, HOOK_EXIT_CODE);
        }, { what: "status shows the hook's exit code" });
      });

      await step("the logs do not reveal the password", () => {
        assert(!cluster.output().includes(TEST_PASSWORD));
      });
    });
  }));

/**
 * Passes a file that sleeps to a bootstrap flag, and stops the node during the sleep. Returns the titles of the
 * bootstrap's processes that are left.
 */
function stopDuringBootstrap(flag: string, sleepingText: string): Promise<string[]> {
  return withTempDirectory(async (directory) => {
    const file = join(directory, "slow");
    await Deno.writeTextFile(file, sleepingText, { mode: 0o755 });
    await chownToNodeUser(directory);
    let leftovers: string[] = [];

    await withPgCluster({ ...WITHOUT_WAITING, size: 1, flags: { [flag]: file } }, async (cluster) => {
      const node = cluster.node(1);
      const pids = await until(() => {
        // The bootstrap works in this directory, and renames it when it is done.
        const all = pidsIn(`${node.dataDir}.pgraft-new`);
        return all.some((pid) => /^sleep|SELECT/.test(titleOf(pid))) ? all : null;
      }, { what: "the bootstrap sleeps" });

      await node.agent.terminate();
      // A process that has ended has no title.
      leftovers = pids.map(titleOf).filter((title) => title !== "");
    });
    return leftovers;
  });
}

Deno.test("a node that is stopped during its bootstrap program leaves no process behind", async () => {
  const leftovers = await stopDuringBootstrap("postgresql-first-program", "#!/bin/sh\ncd $PGDATA\nexec sleep 600\n");

  assertEquals(leftovers, []);
});

Deno.test("a node that is stopped during its bootstrap script leaves no process behind", async () => {
  const leftovers = await stopDuringBootstrap("postgresql-first-sql-file", "select pg_sleep(600)");

  assertEquals(leftovers, []);
});
