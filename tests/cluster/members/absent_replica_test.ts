/**
 * Tests that commands do not wait for a read replica. Each machine is a network namespace with its own shell: `run()`
 * runs a script there, and `retry()` repeats it until it succeeds.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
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

Deno.test(
  `a read replica does not block commands (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  (t) =>
    withMachines(async ({ add }) => {
      const first = await add("10.0.0.1");
      await first.run(`pgraft init --yes --address 10.0.0.1; ${START}`);
      const [token] = present(/pgraft_join_\S+/.exec(await first.retry("pgraft ctl token join")), "a token");
      const replica = await add("10.0.0.2");
      await replica.run(`pgraft init --join ${token} --replica`);
      const listExtensions = (): Promise<string> => first.run("pgraft ctl database extension list -d app 2>&1");

      await t.step("while it waits for its clone", async () => {
        // The firewall rule keeps the replica from reaching the primary's PostgreSQL.
        await replica.run(`nft add table ip blocked
          nft add chain ip blocked out '{ type filter hook output priority 0; }'
          nft add rule ip blocked out tcp dport 5432 drop
          ${START}`);
        await first.retry("pgraft ctl status | grep '^2 .*cloning'");

        await first.run("pgraft ctl database warm app; pgraft ctl database extension add pg_trgm -d app");

        const listing = await listExtensions();
        assertMatch(listing, /pg_prewarm[^]*pg_trgm/);
        assertNotMatch(listing, /ENOENT/);
      });

      await t.step("when it is lost", async () => {
        await replica[Symbol.asyncDispose]();
        await first.retry("pgraft ctl status | grep 'node2 is unreachable'");

        for (const command of EVERYDAY_COMMANDS) await first.run(`pgraft ctl ${command}`);
      });

      await t.step("except for a new preloaded library, without which it could not start", async () => {
        const readLibraries = (): Promise<string> => first.run("pgraft ctl config show | grep preload || true");
        const before = await readLibraries();

        await assertRejects(() => first.run("pgraft ctl database extension add cube --preload --yes"), Error, "node2");

        assertEquals(await readLibraries(), before);
      });
    }),
);
