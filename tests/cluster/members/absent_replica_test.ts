/**
 * Tests that commands do not wait for a read replica, which is a standby that neither votes nor confirms commits.
 *
 * Each machine is a network namespace with its own shell: `run()` runs a script there and throws if it fails, and
 * `retry()` repeats it until it succeeds. The steps share the primary (node1) and the replica (node2), and run in
 * order.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { type DocMachine, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";

const START = "systemctl enable --now pgraft";

/** Commands that change the cluster, and need nothing of a read replica. */
const EVERYDAY_COMMANDS = [
  "database user create shop",
  "database create shop --owner shop",
  "database warm shop",
  "database extension add hstore --database shop",
  "database extension drop hstore --database shop --yes",
  "database drop shop --yes",
  "config set work_mem=8MB",
  "config hba add shop 'hostssl all shop 10.1.0.0/16 scram-sha-256'",
  "token create deploy --permission read",
  "token revoke deploy",
  "token join",
];

/** A firewall rule that keeps a machine from reaching any PostgreSQL, so that it cannot clone the primary. */
const BLOCK_POSTGRES = `nft add table ip blocked
  nft add chain ip blocked out '{ type filter hook output priority 0; }'
  nft add rule ip blocked out tcp dport 5432 drop`;

function readPreloadedLibraries(machine: DocMachine): Promise<string> {
  return machine.run("pgraft ctl config show | grep preload || true");
}

Deno.test(
  `with an absent read replica (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  (t) =>
    withMachines(async ({ add }) => {
      const primary = await add("10.0.0.1");
      await primary.run(`pgraft init --yes --address 10.0.0.1; ${START}`);
      const [token] = present(/pgraft_join_\S+/.exec(await primary.retry("pgraft ctl token join")), "a token");
      const replica = await add("10.0.0.2");
      await replica.run(`pgraft init --join ${token} --replica`);

      await t.step("extensions can be added while the replica waits for its clone", async () => {
        await replica.run(`${BLOCK_POSTGRES}\n${START}`);
        // The row of node 2 keeps this state, because the firewall blocks its clone.
        await primary.retry("pgraft ctl status | grep '^2 .*cloning'");

        // Warming a database adds pg_prewarm.
        await primary.run("pgraft ctl database warm app; pgraft ctl database extension add pg_trgm -d app");

        const listing = await primary.run("pgraft ctl database extension list -d app 2>&1");
        assertMatch(listing, /pg_prewarm[^]*pg_trgm/);
        // The replica has no running PostgreSQL to ask, which must not show as a raw system error.
        assertNotMatch(listing, /ENOENT/);
      });

      await t.step("everyday commands succeed after the replica's machine is lost", async () => {
        // This destroys the machine.
        await replica[Symbol.asyncDispose]();
        await primary.retry("pgraft ctl status | grep 'node2 is unreachable'");

        for (const command of EVERYDAY_COMMANDS) await primary.run(`pgraft ctl ${command}`);
      });

      await t.step("a new preloaded library is rejected, because the lost replica may lack it", async () => {
        const librariesBefore = await readPreloadedLibraries(primary);

        await assertRejects(
          () => primary.run("pgraft ctl database extension add cube --preload --yes"),
          Error,
          "node2",
        );

        assertEquals(await readPreloadedLibraries(primary), librariesBefore);
      });
    }),
);
