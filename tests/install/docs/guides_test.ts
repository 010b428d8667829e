/**
 * Follows the quick start and the everyday guides on three machines, in the order in which a new user would. The steps
 * share the cluster. Most only check that the documented commands succeed.
 *
 * `docBlock()` returns a code block of the documentation, with its example values replaced. A machine's `run()` throws
 * if any command fails, and its `retry()` repeats a script until it succeeds.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { step } from "../../kits/steps.ts";
import { followGuides } from "./guides.ts";

type Machines = readonly [DocMachine, DocMachine, DocMachine];

/** Sets the password and the connection string `$DB`, and creates the table `hello` with the row "world". */
const FIRST_WRITE = docBlock("docs/start/quick-start.md#write");
/** That block without its psql command. A user's shell would still have these variables in later blocks. */
const SET_LOGIN = FIRST_WRITE.replace(/^psql .*/m, "");
/** Succeeds if the cluster is healthy, and can do without a node. */
const HEALTHY = "pgraft ctl health; pgraft ctl restart --check node1";

Deno.test(
  `the guides work on a cluster created by init (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  async (t) => {
    await withMachines(async (network) => {
      const machines = await setUp(network);
      const [one] = machines;

      await testQuickStart(t, machines);
      await testSqlExamples(t, machines);
      // These steps are in guides.ts, because the Docker tests share them. Their nodes have another name prefix.
      await step(
        t,
        "the guides' ctl commands work on a node",
        (t) => followGuides(t, { prefix: "node", run: one.run }),
      );
      await testAccess(t, machines);
    });
  },
);

async function testQuickStart(t: Deno.TestContext, [one, two]: Machines): Promise<void> {
  await step(t, "ctl status shows a streaming standby", async () => {
    const status = await one.run(docBlock("docs/start/quick-start.md#status"));

    assertMatch(status, /node3.* {2}streaming/);
  });

  await step(t, "the first user can write", async () => {
    await one.run(FIRST_WRITE);
  });

  await step(t, "the cluster is healthy after a switchover to node2", async () => {
    await one.run(docBlock("docs/start/quick-start.md#switchover"));

    await one.retry(HEALTHY);
  });

  await step(t, "the row survives a crash of the primary, whose downtime the history shows", async () => {
    // This kills the postmaster.
    await two.run(docBlock("docs/start/quick-start.md#kill"));

    // This reads the table, and runs `ctl history`.
    const output = await one.run(SET_LOGIN + docBlock("docs/start/quick-start.md#after"));

    // "world" is the row of the first write, and DOWNTIME is a column of the history.
    assertMatch(output, /world[^]*DOWNTIME/);
    await one.retry(HEALTHY);
  });
}

async function testSqlExamples(t: Deno.TestContext, [one]: Machines): Promise<void> {
  await step(t, "SQL lists the three nodes and the Raft state", async () => {
    const psql = "sudo -u postgres psql -h /var/lib/pgraft/run -v ON_ERROR_STOP=1";
    // These query the view pgraft.cluster_overview, and call pgraft_get_term() among others.
    const queries = docBlock("docs/reference/sql.md#overview");

    const output = await one.run(`${psql} <<'SQL'\n${queries}SQL`);

    assertMatch(output, /primary[^]*\(3 rows\)[^]*pgraft_get_term/);
  });

  await step(t, "SQL reads a key that ctl has written", async () => {
    // This stores "blue" with `ctl kv put`, and selects it with pgraft_kv_get().
    const output = await one.run(docBlock("docs/reference/sql.md#first-key"));

    assertMatch(output, /^ blue$/m);
  });
}

async function testAccess(t: Deno.TestContext, [one]: Machines): Promise<void> {
  await step(t, "psql connects with a string that lists all nodes", async () => {
    await one.run(SET_LOGIN + docBlock("docs/operate/router.md#connect"));
  });

  await step(t, "psql connects to the local socket", async () => {
    await one.run(docBlock("docs/operate/processes.md#psql"));
  });

  await step(t, "the cluster secret can be rotated", async () => {
    await one.run(docBlock("docs/runbooks/rotate-credentials.md#rotate-secret"));
  });

  await step(t, "an operator's token can request a switchover", async () => {
    // This creates the token, switches over with it, and revokes it.
    await one.run(docBlock("docs/operate/security.md#tokens"));

    await one.retry(HEALTHY);
  });

  await step(t, "ctl reads the status over HTTPS with a token", async () => {
    await one.run("umask 077; pgraft ctl token create admin --permission administer > admin.token");

    await one.run(docBlock("docs/operate/security.md#https"));
  });
}

/** Runs `pgraft init` on the first machine, and `pgraft init --join` with its tokens on the others. */
async function setUp({ add }: DocNetwork): Promise<Machines> {
  const machines = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")] as const;
  const [one, ...others] = machines;

  const output = await one.run(docBlock("docs/start/quick-start.md#first"));
  const tokens = output.match(/pgraft_join_\S+/g) ?? [];
  await one.retry("curl -fsk https://127.0.0.1:8008/readyz");

  for (const [index, machine] of others.entries()) {
    await machine.run(docBlock("docs/start/quick-start.md#join", { TOKEN: tokens[index] ?? "" }));
  }
  await one.retry(`${HEALTHY}; test $(pgraft ctl replication status | grep -c streaming) = 2`);
  return machines;
}
