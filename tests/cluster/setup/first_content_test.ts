// Tests what the first node creates at bootstrap (the first_* settings), and the on_role_change hook.

import { pidsIn } from "../../../base/mod.ts";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { titleOf } from "../../../pg/instance/host/processes.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, TEST_PASSWORD, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

/** Writes a hook that records each role, blocks on a primary while the file `hold` exists, and exits with 5. */
async function makeHook(root: string): Promise<string> {
  const path = join(root, "hook");
  await Deno.writeTextFile(join(root, "hold"), "");
  await Deno.writeTextFile(
    path,
    `#!/bin/sh
echo "$PGRAFT_NODE_ID $1" >> ${root}/roles
while [ "$1" = primary ] && [ -e ${root}/hold ]; do sleep 0.05; done
exit 5
`,
  );
  await Deno.chmod(path, 0o755);
  return path;
}

async function assertHookDoesNotBlockFailover(cluster: PgCluster, first: PgNode, root: string): Promise<void> {
  first.killPostmaster();
  const { primary } = await cluster.untilWritable(1);
  await until(() => primary.query("create table after_failover (id int)"), { what: "the new primary takes writes" });
  await until(async () => {
    const roles = await Deno.readTextFile(join(root, "roles"));
    return roles.includes(`${primary.id} primary`) || null;
  }, { what: "the hook runs for the new primary" });

  await Deno.remove(join(root, "hold"));
  await until(async () => {
    const { members } = await cluster.view();
    const member = members.find(({ id }) => id === primary.id);
    return member?.role_change?.exit_code === 5 || null;
  }, { what: "status shows the hook's exit code" });
}

Deno.test("bootstrap reports a failing SQL script and applies the fixed one, and a hung hook blocks no failover", async () => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-first-" });
  try {
    const password = join(root, "password");
    const sql = join(root, "first.sql");
    await Deno.writeTextFile(password, `${TEST_PASSWORD}\n`, { mode: 0o600 });
    await Deno.writeTextFile(sql, "create table goods (id int);\nselect x;\n");
    const flags = {
      ...LONG_TIMEOUT_FLAGS,
      "postgresql-superuser-password-file": password,
      "postgresql-first-user": "app",
      "postgresql-first-user-password-file": password,
      "postgresql-first-database": "shop",
      "postgresql-first-sql-file": sql,
      "postgresql-on-role-change": await makeHook(root),
    };
    await chownToNodeUser(root);

    await withPgCluster(
      // Hand-written, because pgraft init --join waits for the database, whose bootstrap fails here at first.
      { isHandWritten: true, size: 2, flags, settle: false },
      async (cluster) => {
        // The script's second line fails, so there is no primary yet.
        await until(async () => {
          const { members } = await cluster.view();
          const messages = members.map(({ status_message }) => status_message ?? "");
          return messages.some((text) => /first\.sql" failed/.test(text)) || null;
        }, { what: "a node reports the failed script" });
        const { members, primary } = await cluster.view();
        const message = members.map((member) => member.status_message).join(" ");
        assertMatch(message, /column "x" does not exist \(line 2\)\. Fix the script/);
        assertEquals(primary, null);

        // Once the script is fixed, bootstrap succeeds, and the script has taken effect exactly once.
        await Deno.writeTextFile(sql, "create table goods (id int);\ninsert into goods values (7);\n");
        const { primary: first } = await cluster.settled();
        using client = await first.connect();
        const { rows } = await client.query(
          "select rolname, rolsuper, rolpassword like 'SCRAM-SHA-256%' " +
            "from pg_authid where rolname not like 'pgraft%' and rolpassword is not null order by 1",
        );
        assertEquals(rows, [["app", "f", "t"], ["postgres", "t", "t"]]);

        for (const node of cluster.nodes) {
          using shop = await node.connect("shop");
          const goods = await shop.query(
            "select id, (select pg_get_userbyid(datdba) from pg_database where datname = 'shop') from goods",
          );
          assertEquals(goods.rows, [["7", "app"]]);
        }

        const responses = JSON.stringify([await cluster.view(), await cluster.explain(), await cluster.history()]);
        await assertHookDoesNotBlockFailover(cluster, first, root);
        assert(!`${responses}${cluster.output()}`.includes(TEST_PASSWORD));
      },
    );
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});

const SLOW_BOOTSTRAP_STEPS = [
  ["program", "#!/bin/sh\ncd $PGDATA\nexec sleep 600\n"],
  ["sql-file", "select pg_sleep(600)"],
] as const;

for (const [flag, text] of SLOW_BOOTSTRAP_STEPS) {
  Deno.test(`a first node that is stopped during its first ${flag} leaves no process behind`, async () => {
    const root = await Deno.makeTempDir({ prefix: "pgraft-first-" });
    try {
      await Deno.writeTextFile(join(root, "slow"), text, { mode: 0o755 });
      await chownToNodeUser(root);
      const flags = { [`postgresql-first-${flag}`]: join(root, "slow") };

      await withPgCluster({ isHandWritten: true, size: 1, flags, settle: false }, async ({ nodes: [node] }) => {
        assert(node);
        const pids = await until(() => {
          const all = pidsIn(`${node.dataDir}.pgraft-new`);
          return all.some((pid) => /^sleep|SELECT/.test(titleOf(pid))) ? all : null;
        }, { what: "the slow step is running" });

        await node.agent.terminate();
        assertEquals(pids.map(titleOf).filter((title) => title !== ""), []);
      });
    } finally {
      await Deno.remove(root, { recursive: true });
    }
  });
}
