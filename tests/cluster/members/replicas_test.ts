/**
 * Tests read replicas: nodes that do not vote in Raft, and are never synchronous standbys.
 *
 * Nodes 1 to 3 are voters, and nodes 4 to 8 are replicas. Each has a machine (a network namespace), where `run()` runs
 * a script and rejects if it fails, and `retry()` repeats one until it succeeds. `docBlock()` reads a script from the
 * documentation, whose examples are about node 4. The steps share the cluster and run in order.
 *
 * Rule R52 in docs/internals/rules.md: a read replica does not count toward any quorum, and is never promoted. A
 * commit waits for half of the voters, rounded down: `standbysPerCommit` is 1 for three voters, and 2 for four.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks, until } from "../../kits/nodes/mod.ts";

const START = "systemctl enable --now pgraft";
const CHECK_FAULT_TOLERANCE = "pgraft ctl status | grep 'Survives the loss of one'";
const COUNT_SYNC_CHANGES = "grep -c synchronous_standbys_changed /run/pgraft.log";

/** The port of a node's router, which leads to the primary. */
const ROUTER_PORT = 7432;
/** The port of a node's own PostgreSQL. */
const POSTGRES_PORT = 5432;

/** What a node reports as the Raft leader's ID while it knows none. */
const NO_LEADER = 0;

async function readCluster(machine: DocMachine): Promise<ClusterJson> {
  return JSON.parse(await machine.run("curl -s --unix-socket /var/lib/pgraft/api.sock http://node/v1/cluster"));
}

/** Waits until just these nodes vote and are the primary or its synchronous standbys. */
function untilVoters(machine: DocMachine, ids: number[], expected: { standbysPerCommit: number }): Promise<void> {
  return until(async () => {
    const { members, sync, primary } = await readCluster(machine);
    assertEquals(members.filter(({ raft }) => raft !== "learner").map(({ id }) => id), ids);
    assertEquals([primary?.id, ...sync?.standbys ?? []].toSorted(), ids);
    assertEquals(sync?.required, expected.standbysPerCommit);
  }, { what: `nodes ${ids} vote`, timeoutMs: 90_000 });
}

function joinTokenIn(output: string): string {
  return present(/pgraft_join_\S+/.exec(output)?.[0], "a join token");
}

/** Adds a machine that joins `member`'s cluster by `script`, in which TOKEN stands for the join token. */
async function joinNode(network: DocNetwork, member: DocMachine, id: number, script: string): Promise<DocMachine> {
  const token = joinTokenIn(await member.retry("pgraft ctl token join"));
  const machine = await network.add(`10.0.0.${id}`);
  await machine.run(script.replace("TOKEN", token));
  await member.retry(`pgraft ctl status | grep '^${id} .*streaming'`);
  return machine;
}

/** Starts nodes 1 to 3, and waits until the cluster would survive the loss of one. */
async function startVoters(network: DocNetwork): Promise<[DocMachine, DocMachine, DocMachine]> {
  const node1 = await network.add("10.0.0.1");
  await node1.run(`pgraft init --yes --address 10.0.0.1; ${START}`);
  const node2 = await joinNode(network, node1, 2, `pgraft init --join TOKEN; ${START}`);
  const node3 = await joinNode(network, node1, 3, `pgraft init --join TOKEN; ${START}`);
  await untilVoters(node1, [1, 2, 3], { standbysPerCommit: 1 });
  await node1.retry(CHECK_FAULT_TOLERANCE);
  return [node1, node2, node3];
}

async function destroy(...machines: DocMachine[]): Promise<void> {
  for (const machine of machines) await machine[Symbol.asyncDispose]();
}

Deno.test(
  `read replicas (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  (t) =>
    withMachines(async (network) => {
      const [node1, node2, node3] = await startVoters(network);
      const password = await node1.run("cat /etc/pgraft/first_user.password");
      const psql = (port: number, sql: string): string =>
        `PGPASSWORD='${password}' psql -h 127.0.0.1 -p ${port} -U app -Atc '${sql}'`;
      const syncChangesWithoutReplicas = await node1.run(COUNT_SYNC_CHANGES);

      // The script runs `pgraft init --join TOKEN --replica`, and starts the service.
      const joinAsReplica = docBlock("docs/operate/read-replicas.md#join");
      const node4 = await joinNode(network, node1, 4, joinAsReplica);
      const nodes5To8 = await Array.fromAsync([5, 6, 7, 8], (id) => joinNode(network, node1, id, joinAsReplica));

      await t.step("five replicas change neither the voters nor the synchronous standbys", async () => {
        await untilVoters(node1, [1, 2, 3], { standbysPerCommit: 1 });
        assertEquals(await node1.run(COUNT_SYNC_CHANGES), syncChangesWithoutReplicas);
        await node1.retry(CHECK_FAULT_TOLERANCE);
      });

      await t.step("the status shows a replica's role", async () => {
        assertMatch(await node1.run("pgraft ctl status"), /^4 .* replica +streaming/m);
      });

      await t.step("a switchover to a replica is rejected", async () => {
        await assertRejects(() => node1.run("pgraft ctl switchover 4 --yes"), Error, "is a read replica");
      });

      // From here on, node 4 is the only replica that runs.
      await destroy(...nodes5To8);

      await t.step("one of only three voters cannot be demoted", async () => {
        await assertRejects(() => node1.run("pgraft ctl raft demote 3"), Error, "fewer than three");
      });

      await t.step("a replica can be promoted to voter", async () => {
        // The script runs `pgraft ctl raft promote 4`.
        await node1.run(docBlock("docs/operate/read-replicas.md#promote"));

        await untilVoters(node1, [1, 2, 3, 4], { standbysPerCommit: 2 });
      });

      await t.step("a voter can be demoted to replica, even if it is the Raft leader", async () => {
        await node1.run("pgraft ctl raft transfer 4");

        // The script runs `pgraft ctl raft demote 4`.
        await node1.run(docBlock("docs/operate/read-replicas.md#demote"));

        await untilVoters(node1, [1, 2, 3], { standbysPerCommit: 1 });
      });

      await t.step("a promotion can be repeated, so that an interrupted one can be finished", async () => {
        await node1.run("pgraft ctl raft promote 4; pgraft ctl raft promote 4");

        await untilVoters(node1, [1, 2, 3, 4], { standbysPerCommit: 2 });
      });

      await t.step("the replacement of a removed node inherits its last role, not its configured one", async () => {
        // Node 4 is configured as a replica, and was promoted by the previous step.
        await node1.run("pgraft ctl node remove 4 --yes");
        const token = joinTokenIn(await node1.run("pgraft ctl token join"));

        await node4.run(`systemctl stop pgraft; pgraft init --join ${token} --replace node4; ${START}`);

        await untilVoters(node1, [1, 2, 3, 4], { standbysPerCommit: 2 });
      });

      await t.step("clients can commit while all replicas and one standby are down", async () => {
        await node1.run("pgraft ctl raft demote 4");
        await node4.run("systemctl stop pgraft");
        await node1.retry(CHECK_FAULT_TOLERANCE);
        await destroy(node3);

        await node2.run(psql(ROUTER_PORT, "create table kept as select 7 as n"));
      });

      await t.step("the cluster can be recovered from a replica after the loss of all voters", async () => {
        await node4.run(START);
        await node4.retry(psql(POSTGRES_PORT, "table kept"));
        await destroy(node1, node2);
        await until(async () => assertEquals((await readCluster(node4)).leader_id, NO_LEADER), {
          what: "there is no leader",
        });

        await node4.run("pgraft recover --lost 1,2,3,5,6,7,8");

        // The previous step has stored 7.
        assertMatch(await node4.retry(psql(ROUTER_PORT, "update kept set n = n + 1 returning n")), /^8/);
      });
    }),
);
