/**
 * Follows the quick start and the everyday guides on three machines, in the order in which a new user would.
 *
 * @module
 */
import { assert, assertMatch } from "@std/assert";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { followGuides } from "./guides.ts";

type Machines = readonly [DocMachine, DocMachine, DocMachine];

const WRITE = docBlock("docs/start/quick-start.md#write");
/** The variables that the reader's shell keeps. */
const LOGIN = WRITE.replace(/^psql .*/m, "");
const HEALTHY = "pgraft ctl health; pgraft ctl restart --check node1";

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

async function getStarted([one, two]: Machines): Promise<void> {
  assertMatch(await one.run(docBlock("docs/start/quick-start.md#status")), /node3.* {2}streaming/);
  await one.run(WRITE);

  await one.run(docBlock("docs/start/quick-start.md#switchover"));
  await one.retry(HEALTHY);

  await two.run(docBlock("docs/start/quick-start.md#kill"));
  assertMatch(await one.run(LOGIN + docBlock("docs/start/quick-start.md#after")), /world[^]*DOWNTIME/);
  await one.retry(HEALTHY);
}

async function runSqlExamples([one]: Machines): Promise<void> {
  const psql = "sudo -u postgres psql -h /var/lib/pgraft/run -v ON_ERROR_STOP=1";
  const output = await one.run(`${psql} <<'SQL'\n${docBlock("docs/reference/sql.md#overview")}SQL`);
  assertMatch(output, /primary[^]*\(3 rows\)[^]*pgraft_get_term/);
  assertMatch(await one.run(docBlock("docs/reference/sql.md#first-key")), /^ blue$/m);
}

async function connect([one]: Machines): Promise<void> {
  await one.run(LOGIN + docBlock("docs/operate/router.md#connect"));
  await one.run(docBlock("docs/operate/processes.md#psql"));
  await one.run(docBlock("docs/runbooks/rotate-credentials.md#rotate-secret"));
  await one.run(docBlock("docs/operate/security.md#tokens"));
  await one.retry(HEALTHY);
  await one.run(`umask 077; pgraft ctl token create admin --permission administer > admin.token
    ${docBlock("docs/operate/security.md#https")}`);
}

Deno.test(
  `the guides work on a cluster created by init (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  (t) =>
    withMachines(async (network) => {
      const machines = await setUp(network);

      const passed = [
        await t.step("the quick start keeps its row through a switchover and a crash", () => getStarted(machines)),
        await t.step("the SQL and key-value examples work", () => runSqlExamples(machines)),
        await t.step(
          "the ctl commands work on a node",
          (t) => followGuides(t, { prefix: "node", run: machines[0].run }),
        ),
        await t.step("the examples for logins, secrets and tokens work", () => connect(machines)),
      ];

      // Only an error of the whole test shows the nodes' logs.
      assert(passed.every(Boolean), "A step has failed");
    }),
);
