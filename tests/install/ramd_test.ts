/**
 * pgraft replaces an older cluster manager, whose daemon was called `ramd` and whose client `ramctrl`. Under those
 * names, it accepts their commands and their file ramd.conf.
 *
 * The steps share one simulated machine, and run in order. `machine.run()` rejects if its script fails, so a leading
 * `!` expects a command to fail.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { present } from "../../base/mod.ts";
import { MACHINES_NEED, withMachines } from "../kits/docs/machines.ts";
import { canMakeNetworks } from "../kits/nodes/mod.ts";

/** A file as the older manager's users have it. It names no other node, and lacks options that pgraft needs. */
const RAMD_CONF = `[cluster]
node_id = 1
primary_port = 5432
replica_ports = 5433,5434
data_directory = /var/lib/postgresql/data
log_level = info

[replication]
wal_level = replica
max_wal_senders = 10
max_replication_slots = 10`;

const RAMCTRL = "pgraft --program-name=ramctrl";

/** Puts a `ramd` on the path, as the packages do. */
const INSTALL_RAMD =
  `printf '#!/bin/sh\\nexec pgraft --program-name=ramd "$@"' > /run/bin/ramd; chmod +x /run/bin/ramd`;

Deno.test(
  `ramd runs a node from /etc/ramd.conf (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  (t) =>
    withMachines(async ({ add }) => {
      const machine = await add("10.0.0.1");
      await machine.run(`echo '${RAMD_CONF}' > /etc/ramd.conf`);
      await machine.run(INSTALL_RAMD);

      const hasStarted = await t.step("a start that lacks options prints a command that starts a primary", async () => {
        const error = await machine.run("! sudo ramd start");
        const [suggestedCommand] = present(/sudo ramd start .*/.exec(error), error);

        await machine.run(`${suggestedCommand} > /run/pgraft.log 2>&1 &`);

        await machine.retry("grep -E 'accepting_connections|error' /run/pgraft.log");
        assertMatch(await machine.run(`${RAMCTRL} status`), /primary/);
      });
      if (!hasStarted) return;

      await t.step("a local client can log in with a password", async () => {
        const password = await machine.retry(`${RAMCTRL} database user create shop 2> /dev/null`);

        const user = await machine.run(
          `PGPASSWORD='${password}' psql -h 127.0.0.1 -U shop postgres -Atc 'select user'`,
        );

        assertEquals(user, "shop");
      });

      await t.step("an unknown subcommand is not suggested back to the user", async () => {
        assertNotMatch(await machine.run("! sudo ramd halt"), /ramd halt/);
      });

      await t.step("ramd stop stops the node and PostgreSQL", async () => {
        await machine.run("sudo ramd stop");

        await machine.run("! pg_isready -h 127.0.0.1");
        await machine.run(`! ${RAMCTRL} leader`);
      });
    }),
);
