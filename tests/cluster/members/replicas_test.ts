/**
 * Tests read replicas, which are non-voting nodes that are never synchronous. Nodes 1 to 3 vote, and 4 to 8 are
 * replicas. Each machine is a network namespace: `run()` runs a script there, and `retry()` repeats it until it
 * succeeds. The steps build on each other.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { type DocMachine, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks, until } from "../../kits/nodes/mod.ts";

const START = "systemctl enable --now pgraft";
const CHECK_FAULT_TOLERANCE = "pgraft ctl status | grep 'Survives the loss of one'";

async function readCluster(machine: DocMachine): Promise<ClusterJson> {
  return JSON.parse(await machine.run("curl -s --unix-socket /var/lib/pgraft/api.sock http://node/v1/cluster"));
}

/** Waits until the given nodes vote, and commits wait for `required` of them. */
function untilVoters(machine: DocMachine, ids: number[], { required }: { required: number }): Promise<void> {
  return until(async () => {
    const { members, sync, primary } = await readCluster(machine);
    assertEquals(members.filter(({ raft }) => raft !== "learner").map(({ id }) => id), ids);
    assertEquals([primary?.id, ...sync?.standbys ?? []].toSorted(), ids);
    assertEquals(sync?.required, required);
  }, { what: `nodes ${ids} vote`, timeoutMs: 90_000 });
}

Deno.test(
  `R52: read replicas (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  (t) =>
    withMachines(async ({ add }) => {
      const first = await add("10.0.0.1");
      await first.run(`pgraft init --yes --address 10.0.0.1; ${START}`);
      const join = async (id: number, script: string): Promise<DocMachine> => {
        const [token = ""] = /pgraft_join_\S+/.exec(await first.retry("pgraft ctl token join")) ?? [];
        const machine = await add(`10.0.0.${id}`);
        await machine.run(script.replace("TOKEN", token));
        await first.retry(`pgraft ctl status | grep '^${id} .*streaming'`);
        return machine;
      };

      const second = await join(2, `pgraft init --join TOKEN; ${START}`);
      const third = await join(3, `pgraft init --join TOKEN; ${START}`);
      const password = await first.run("cat /etc/pgraft/first_user.password");
      const psql = (sql: string): string => `PGPASSWORD='${password}' psql -h 127.0.0.1 -p 7432 -U app -Atc '${sql}'`;
      await untilVoters(first, [1, 2, 3], { required: 1 });
      await first.retry(CHECK_FAULT_TOLERANCE);

      const countSyncChanges = (): Promise<string> => first.run("grep -c synchronous_standbys_changed /run/pgraft.log");
      const syncChangesBefore = await countSyncChanges();
      const replica = await join(4, docBlock("docs/operate/read-replicas.md#join"));
      const otherReplicas: DocMachine[] = [];
      for (const id of [5, 6, 7, 8]) otherReplicas.push(await join(id, docBlock("docs/operate/read-replicas.md#join")));

      await t.step("five replicas change neither the voters nor the synchronous standbys", async () => {
        await untilVoters(first, [1, 2, 3], { required: 1 });
        assertEquals(await countSyncChanges(), syncChangesBefore);
        await first.retry(CHECK_FAULT_TOLERANCE);
        assertMatch(await first.run("pgraft ctl status"), /^4 .* replica +streaming/m);
        await assertRejects(() => first.run("pgraft ctl switchover 4 --yes"), Error, "is a read replica");
      });

      await t.step("a replica can be promoted to voter and demoted again, but three voters must remain", async () => {
        for (const machine of otherReplicas) await machine[Symbol.asyncDispose]();
        await assertRejects(() => first.run("pgraft ctl raft demote 3"), Error, "fewer than three");

        await first.run(docBlock("docs/operate/read-replicas.md#promote"));
        await untilVoters(first, [1, 2, 3, 4], { required: 2 });

        await first.run("pgraft ctl raft transfer 4");
        await first.run(docBlock("docs/operate/read-replicas.md#demote"));
        await untilVoters(first, [1, 2, 3], { required: 1 });
      });

      await t.step(
        "the replacement of a removed node inherits its last role, not the one in its configuration",
        async () => {
          // A repeated promotion succeeds, so that an interrupted one can be finished.
          await first.run("pgraft ctl raft promote 4; pgraft ctl raft promote 4");
          await untilVoters(first, [1, 2, 3, 4], { required: 2 });

          await first.run("pgraft ctl node remove 4 --yes");
          const [token] = /pgraft_join_\S+/.exec(await first.run("pgraft ctl token join")) ?? [];
          await replica.run(`systemctl stop pgraft; pgraft init --join ${token} --replace node4; ${START}`);
          await untilVoters(first, [1, 2, 3, 4], { required: 2 });
          await first.run("pgraft ctl raft demote 4");
        },
      );

      await t.step("clients log in and commit while all replicas and a standby are down", async () => {
        await replica.run("systemctl stop pgraft");
        await first.retry(CHECK_FAULT_TOLERANCE);
        await third[Symbol.asyncDispose]();
        await second.run(psql("create table kept as select 7 as n"));
      });

      await t.step("the cluster is recovered from a replica after the loss of all voters", async () => {
        await replica.run(START);
        // Port 5432 is the replica's own PostgreSQL, and 7432 the router to the primary.
        await replica.retry(psql("table kept").replace("7432", "5432"));

        for (const machine of [first, second]) await machine[Symbol.asyncDispose]();
        await until(async () => (await readCluster(replica)).leader_id === 0 || null, { what: "there is no leader" });

        await replica.run("pgraft recover --lost 1,2,3,5,6,7,8");
        assertMatch(await replica.retry(psql("update kept set n = n + 1 returning n")), /^8/);
      });
    }),
);
