// Runs pgraft on simulated machines with their own addresses. PostgreSQL sees a router's address instead of the
// client's, so pg_hba.conf must admit every router.

import { assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { type DocMachine, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";

const START = "systemctl enable --now pgraft";
const ADMIT_COMMAND = /pgraft ctl config hba add .*/;

/** Waits until the node's status has a finding about a router's address, and returns the status. */
function untilWarns(node: DocMachine, router: string): Promise<string> {
  return node.retry(`pgraft ctl status --json | grep -F '${router}' > /dev/null; pgraft ctl status`);
}

/** Waits until the status no longer warns about any router's address. */
function untilAllAdmitted(node: DocMachine): Promise<string> {
  return node.retry("pgraft ctl status --json > /run/status; ! grep hba_router /run/status");
}

Deno.test(
  `the status warns of a router that no pg_hba rule admits (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  (t) =>
    withMachines(async ({ add }) => {
      const first = await add("10.0.0.1");
      await first.run(`pgraft init --yes --address 10.0.0.1; ${START}`);

      const [joinToken] = present(/pgraft_join_\S+/.exec(await first.retry("pgraft ctl token join")), "a token");
      const replica = await add("10.0.0.2");
      await replica.run(`pgraft init --join ${joinToken} --replica; ${START}`);
      await first.retry("pgraft ctl status | grep '^2 .*streaming'");

      // Admit only the first node's own router.
      await first.run("pgraft ctl config set hba.clients1='hostssl all all 10.0.0.1/32 scram-sha-256'");
      const password = await first.run("cat /etc/pgraft/first_user.password");
      const logIn = `PGPASSWORD='${password}' psql -h 127.0.0.1 -p 7432 -U app -c ''`;

      await t.step("on a read replica, until the suggested command has run", async () => {
        const status = await untilWarns(first, "10.0.0.2 (node2)");
        await assertRejects(() => replica.run(logIn), Error, "pg_hba.conf");

        await first.run(present(ADMIT_COMMAND.exec(status), status)[0]);

        await untilAllAdmitted(first);
        await replica.retry(logIn);
      });

      await t.step("on an application's host, with its token's name and on every node", async () => {
        const token = await first.run("pgraft ctl token router web 2> /dev/null");
        const app = await add("10.0.0.50");
        const output = await app.run(`echo ${token} | pgraft router init --dir /etc/router`);
        assertNotMatch(await first.run("pgraft ctl status"), /10\.0\.0\.50 +web/, "init counts as a router");

        // Start the router with the command that `router init` has printed.
        await app.run(`${/\(cd [^]*\)/.exec(output)?.[0]} >> /run/pgraft.log 2>&1 &`);

        assertMatch(await untilWarns(replica, "router at 10.0.0.50"), /10\.0\.0\.50\s+\(.*web/);
        const status = await untilWarns(first, "router at 10.0.0.50");
        assertNotMatch(status, /^Healthy/);
        await assertRejects(() => app.run(logIn), Error, "pg_hba.conf");

        await first.run(present(ADMIT_COMMAND.exec(status), status)[0]);

        await untilAllAdmitted(first);
        await app.retry(logIn);
      });
    }),
);
