/**
 * Tests a node that systemd starts with `AmbientCapabilities=`, as it must for a connection router on a privileged
 * port. The steps share one node. `server.run()` runs a shell script in the server's directory, which is `$ROOT`.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { until } from "../kits/nodes/mod.ts";
import { SourceServer } from "../cluster/adopt/source_server.ts";

/** The second lets the user postgres read the libraries in root's cache. */
const CAPABILITIES = "+net_bind_service,+dac_read_search";
/** The same two capabilities, bits 10 and 2, as /proc shows them in hexadecimal. */
const CAPABILITY_MASK = "404";
/** Any port below 1024 needs net_bind_service. */
const PRIVILEGED_PORT = 918;
const CONFIG = '--config "$ROOT/node1/pgraft.conf"';

/** A plain PostgreSQL, on a loopback address and a port that no other test uses. */
const SERVER = { network: "127.59.18", hostByte: 1, port: 25918, setUp: "" };

/** Restarts the node as systemd would, with a hook that records its own ambient capabilities in `pg/hooked`. */
async function restartWithCapabilities(server: SourceServer): Promise<void> {
  await server.run(`pgraft stop --postgres ${CONFIG}
printf '%s\\n' '#!/bin/sh' "grep CapAmb /proc/self/status >$ROOT/pg/hooked" >hook; chmod 755 hook
DENO_DIR=/dev/null/deno setpriv --reuid=postgres --regid=postgres --clear-groups \\
  --inh-caps=${CAPABILITIES} --ambient-caps=${CAPABILITIES} \\
  pgraft serve ${CONFIG} --router-read-write ${server.host}:${PRIVILEGED_PORT} --postgresql-on-role-change "$ROOT/hook" \\
  >node1/pgraft.log 2>&1 </dev/null &`);
}

Deno.test("a node with ambient capabilities", async (t) => {
  await using server = await SourceServer.start(SERVER.network, SERVER.hostByte, SERVER.port, SERVER.setUp);
  // Adoption turns the plain server into a node.
  await server.adopt(`--postgresql-data-dir ${server.dataDir} --address ${server.host} --yes`);
  await restartWithCapabilities(server);

  await t.step("accepts writes on a privileged port", async () => {
    const write = `psql -h ${server.host} -p ${PRIVILEGED_PORT} -U postgres -c 'create table t ()'`;

    await until(() => server.run(write), { what: "clients write" });
  });

  await t.step("passes the capabilities to its hook", async () => {
    await until(() => server.run(`grep ${CAPABILITY_MASK}$ pg/hooked`), { what: "the hook has the capabilities" });
  });

  // Otherwise a command without them could not see PostgreSQL in /proc, and would think that it had stopped.
  await t.step("passes no capability to PostgreSQL", async () => {
    const permitted = await server.run("grep CapPrm /proc/$(head -n 1 pg/data/postmaster.pid)/status");

    // The mask of permitted capabilities is all zeros.
    assertMatch(permitted, /^CapPrm:\s0+$/);
  });
});
