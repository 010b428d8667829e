import { assertEquals } from "@std/assert";
import { until } from "../kits/nodes/mod.ts";
import { SourceServer } from "../cluster/adopt/source_server.ts";

/** What `AmbientCapabilities=` does. The second lets the user read the libraries in root's cache. */
const CAPABILITIES = "+net_bind_service,+dac_read_search";
const CONFIG = '--config "$ROOT/node1/pgraft.conf"';

Deno.test("a service with ambient capabilities runs PostgreSQL, and only its hook inherits them", async () => {
  // The arguments are the loopback subnet, the host in it and the port.
  await using server = await SourceServer.start("127.59.18", 1, 25918, "");
  const { dataDir, host } = server;
  await server.adopt(`--postgresql-data-dir ${dataDir} --address ${host} --yes`);

  // Restart the node as systemd would, with a router on a privileged port and a hook that records its capabilities.
  await server.run(`pgraft stop --postgres ${CONFIG}
printf '%s\\n' '#!/bin/sh' "grep CapAmb /proc/self/status >$ROOT/pg/hooked" >hook; chmod 755 hook
DENO_DIR=/dev/null/deno setpriv --reuid=postgres --regid=postgres --clear-groups \\
  --inh-caps=${CAPABILITIES} --ambient-caps=${CAPABILITIES} \\
  pgraft serve ${CONFIG} --router-read-write ${host}:918 --postgresql-on-role-change "$ROOT/hook" \\
  >node1/pgraft.log 2>&1 </dev/null &`);

  await until(() => server.run(`psql -h ${host} -p 918 -U postgres -c 'create table t ()'`), { what: "clients write" });
  // 0x404 is the mask of the two capabilities.
  await until(() => server.run("grep 404$ pg/hooked"), { what: "the hook has the capabilities" });

  // PostgreSQL has none. Otherwise a command without them could not see it in /proc, and would think it stopped.
  assertEquals(await server.run("grep -c 'CapPrm:.0*$' /proc/$(head -n 1 pg/data/postmaster.pid)/status"), "1");
});
