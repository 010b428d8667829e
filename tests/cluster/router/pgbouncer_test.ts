// PgBouncer connects through a router. Its clients must see no error during switchovers and a rolling restart.

import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { allocatePorts } from "../../kits/base/ports.ts";
import { type ManagedProcess, startProcess, until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { authorityFileOf, type PgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";
import { openTestSession, switchOverAndSettle, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { findProgram, needing } from "../../kits/programs.ts";

const SWITCHOVERS = 8;
const CLIENTS = 6;

/** Starts PgBouncer in front of a standby's router. tests/install/drivers_test.ts follows the guide's setup. */
async function startPgBouncer(cluster: PgCluster, port: number, mode: string): Promise<ManagedProcess> {
  const [node = cluster.node(1)] = await cluster.standbys();
  const [file, users, ca] = ["pgbouncer.ini", "userlist.txt", "pgbouncer.crt"].map((name) => join(cluster.root, name));
  await Deno.writeTextFile(`${users}`, `"app" "${TEST_PASSWORD}"\n`);
  await Deno.writeTextFile(`${ca}`, await Deno.readTextFile(authorityFileOf(node.agent)));
  await Deno.writeTextFile(
    `${file}`,
    `[databases]
* = host=127.0.0.1 port=${node.router.readWrite}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = ${port}
unix_socket_dir =
pool_mode = ${mode}
auth_type = scram-sha-256
auth_file = ${users}
server_tls_sslmode = verify-ca
server_tls_ca_file = ${ca}
`,
  );
  const pooler = startProcess({
    name: "PgBouncer",
    command: findProgram("pgbouncer"),
    args: [...Deno.uid() === 0 ? ["-u", "postgres"] : [], `${file}`],
  });
  await until(() => pooler.output().includes("process up") || null, {
    what: "PgBouncer listens",
    abortIf: () => pooler.status() && new Error(pooler.output()),
  });
  return pooler;
}

async function poolsThroughChanges(cluster: PgCluster, mode: string): Promise<void> {
  const [port = 0] = allocatePorts(1);
  const version = await runClient("pgbouncer", ["--version"]);
  // From this version on, PgBouncer keeps prepared statements in transaction mode by default.
  const mayPrepare = mode === "session" || Number(version.match(/\d+\.(\d+)/)?.[1]) >= 24;

  await using pooler = await startPgBouncer(cluster, port, mode);
  await using stack = new AsyncDisposableStack();
  const clients = await Promise.all(
    Array.from(
      { length: CLIENTS },
      async (_, index) => stack.use(await openTestSession(port, { application_name: `client ${index}` })),
    ),
  );

  const queryAllClients = (): Promise<unknown> =>
    Promise.all(clients.map(async (client, index) => {
      const text = "select current_setting('application_name') || $1, txid_current()";
      assertEquals(await client.value({ ...mayPrepare && { name: "ask" }, text, values: ["!"] }), `client ${index}!`);
    }));
  const queryDuring = async (change: Promise<unknown>): Promise<void> => {
    let isDone = false;
    const queryRepeatedly = async (): Promise<void> => {
      while (!isDone) await queryAllClients();
    };
    await Promise.all([change.finally(() => isDone = true), queryRepeatedly()]);
  };

  await queryAllClients();
  for (let round = 0; round < SWITCHOVERS; round++) {
    // Idle connections move too, and PgBouncer drops one that is sent anything.
    if (round % 2 === 0) await switchOverAndSettle(cluster);
    else await queryDuring(switchOverAndSettle(cluster));
    await queryAllClients();
  }

  await queryDuring(runCtl(cluster, "restart --all --yes"));
  assertEquals(pooler.output().match(/.*(WARNING|ERROR|closing because).*/g), null);

  const { primary, epoch } = await cluster.settled();
  await primary.killPostmaster();
  await until(async () => (await cluster.settled()).epoch > epoch || null, { what: "the failover" });

  await using fresh = await openTestSession(port);
  assertEquals(await fresh.value("select pg_is_in_recovery()"), "false");
}

for (const mode of ["transaction", "session"]) {
  const { name, ignore } = needing(
    `PgBouncer in ${mode} mode keeps its connections through switchovers and restarts, and reconnects after a failover`,
    "pgbouncer",
  );
  Deno.test(name, { ignore }, () => withSessionCluster({}, (cluster) => poolsThroughChanges(cluster, mode)));
}
