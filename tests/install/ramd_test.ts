/**
 * Tests `ramd`, the compatibility command that runs a node from a ramd.conf.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { present } from "../../base/mod.ts";
import { MACHINES_NEED, withMachines } from "../kits/docs/machines.ts";
import { canMakeNetworks } from "../kits/nodes/mod.ts";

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

Deno.test(`ramd reads /etc/ramd.conf, and prints a start command with the missing options (${MACHINES_NEED})`, {
  ignore: !canMakeNetworks(),
}, (t) =>
  withMachines(async ({ add }) => {
    const machine = await add("10.0.0.1");
    await machine.run(`echo '${RAMD_CONF}' > /etc/ramd.conf
      printf '#!/bin/sh\\nexec pgraft --program-name=ramd "$@"' > /run/bin/ramd; chmod +x /run/bin/ramd`);

    // The first start fails, and prints the command that works.
    const output = await machine.run("! sudo ramd start");
    const suggested = present(/sudo ramd start .*/.exec(output), output)[0];
    await machine.run(`${suggested} > /run/pgraft.log 2>&1 &`);
    await machine.retry("grep -E 'accepting_connections|error' /run/pgraft.log");
    assertMatch(await machine.run("pgraft --program-name=ramctrl status"), /primary/);

    await t.step("a local client can log in with a password", async () => {
      const password = await machine.retry("pgraft --program-name=ramctrl database user create shop 2> /dev/null");

      const user = await machine.run(`PGPASSWORD='${password}' psql -h 127.0.0.1 -U shop postgres -Atc 'select user'`);

      assertEquals(user, "shop");
    });

    await t.step("an unknown subcommand is not suggested back to the user", async () => {
      assertNotMatch(await machine.run("! sudo ramd halt"), /ramd halt/);
    });

    await t.step("ramd stop stops the node and PostgreSQL", async () => {
      await machine.run("sudo ramd stop");

      await machine.run("! pg_isready -h 127.0.0.1");
      await machine.run("! pgraft --program-name=ramctrl leader");
    });
  }));
