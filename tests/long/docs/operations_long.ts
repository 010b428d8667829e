import { assertEquals, assertMatch } from "@std/assert";
import {
  copyBetween,
  makePrimaryOf,
  routedSql,
  startExampleCluster,
  untilWhole,
} from "../../kits/docs/example_cluster.ts";
import { type DocMachine, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";

const ignore = !canMakeNetworks();

/** Commits row number `n`, and waits until every machine has it and all earlier rows. */
async function commitRow(machines: readonly [DocMachine, ...DocMachine[]], n: number): Promise<void> {
  await untilWhole(machines);
  await machines[0].retry(routedSql(`create table if not exists t (n int); insert into t values (${n})`));
  for (const machine of machines) {
    await machine.retry(`test $(psql -h 127.0.0.1 -Atc 'select count(distinct n) from t') = ${n}`);
  }
  await machines[0].run(docBlock("docs/operations.md#look"));
}

async function bringSecret(from: DocMachine, to: DocMachine): Promise<void> {
  await from.run(docBlock("docs/operations.md#save-secret"));
  await copyBetween(from, to, "secret");
}

Deno.test(
  `the runbooks grow, shrink, replace the primary's machine and move house, and keep all rows (${MACHINES_NEED})`,
  { ignore },
  () =>
    withMachines(async (network) => {
      const [one, two, three] = await startExampleCluster(network);
      await commitRow([one, two, three], 1);

      const four = await network.add("10.0.0.4");
      await bringSecret(one, four);
      await four.run(docBlock("docs/operations.md#grow"));
      await commitRow([one, two, three, four], 2);

      await makePrimaryOf(three, 3);
      await untilWhole([one, two, three, four]);
      await one.run(docBlock("docs/operations.md#remove"));
      await four.retry("test -e /var/lib/pgraft/removed.json");
      await four.run(docBlock("docs/operations.md#wipe"));
      await four.run("test ! -e /var/lib/pgraft/pg/PG_VERSION");
      await commitRow([one, two, three], 3);

      await three[Symbol.asyncDispose]();
      const five = await network.add("10.0.0.5");
      await bringSecret(one, five);
      await five.run(docBlock("docs/operations.md#replace"));
      await commitRow([one, two, five], 4);

      await makePrimaryOf(one, 1);
      await one.run(docBlock("docs/operations.md#admit"));
      const moving = [[five, 5], [two, 2], [one, 1]] as const;
      for (const [machine, host] of moving) {
        await machine.run(docBlock("docs/operations.md#move-out"));
        await machine.run(`ip addr flush eth0; ip addr add 10.1.0.${host}/24 dev eth0`);
      }
      for (const [machine] of moving) {
        await machine.run(docBlock("docs/operations.md#move-in"));
      }
      await commitRow([one, two, five], 5);
      assertEquals((await one.run("pgraft ctl nodes list --json")).match(/10\.0\.0\.\d/g), null);
    }),
);

Deno.test(
  `the runbooks recover a standby that lost the majority, and move one node (${MACHINES_NEED})`,
  { ignore },
  () =>
    withMachines(async (network) => {
      const machines = await startExampleCluster(network);
      const [one, two, three] = machines;
      await makePrimaryOf(two, 2);
      await commitRow(machines, 1);
      for (const lost of [two, three]) await lost.run("ip link set eth0 down");
      for (const lost of [two, three]) {
        await lost.run(docBlock("docs/operations.md#bar"));
      }
      // The command asks only in a terminal.
      const said = await one.run(`echo 2,3 | script -qec '${docBlock("docs/operations.md#recover")}' /dev/null`);
      const secret = said.split("\n").at(-1);
      await one.retry(routedSql("insert into t values (2)"));
      for (const lost of [two, three]) {
        await lost.run("ip link set eth0 up");
        await lost.run(`echo ${secret} | { ${docBlock("docs/operations.md#rejoin-lost")} }`);
      }
      await commitRow(machines, 3);

      await three.run(`systemctl disable --now pgraft
      ip addr flush eth0; ip addr add 10.0.0.9/24 dev eth0
      sed -i s/10.0.0.3/10.0.0.9/ /etc/pgraft/pgraft.conf
      systemctl enable --now pgraft`);
      await commitRow(machines, 4);
      assertMatch(await one.run(docBlock("docs/operations.md#logs")), /forced/);
      await one.run(docBlock("docs/operations.md#debug"));
    }),
);
