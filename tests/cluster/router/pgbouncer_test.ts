// PgBouncer connects to the primary through a router, pgraft's proxy on each node. In a planned change of primary the
// router moves PgBouncer's server connections, so neither PgBouncer nor its clients may notice anything.
//
// The steps of a test run in order, and share a cluster, a PgBouncer and its clients.

import { assertEquals, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { numbersBetween } from "../../../base/mod.ts";
import { freePort } from "../../kits/base/ports.ts";
import { type ManagedProcess, startProcess, until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { authorityFileOf, type PgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";
import { anyStandby, repeatDuring, untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, switchOverAndSettle, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { findProgram, needing } from "../../kits/programs.ts";

type PoolMode = "transaction" | "session";

const CLIENTS = 6;
const SWITCHOVERS_PER_STEP = 4;
/** Since version 1.24, PgBouncer supports named prepared statements in transaction mode by default. */
const FIRST_MINOR_WITH_PREPARED_STATEMENTS = 24;
/** PgBouncer logs this for a problem or a closed connection, even one that it hides from its clients. */
const TROUBLE_IN_LOG = /WARNING|ERROR|closing because/;

/** Starts PgBouncer in front of a standby's router, so that its connections cross nodes. */
async function startPgBouncer(cluster: PgCluster, port: number, mode: PoolMode): Promise<ManagedProcess> {
  const { agent, router } = await anyStandby(cluster);
  const configFile = join(cluster.root, "pgbouncer.ini");
  const usersFile = join(cluster.root, "userlist.txt");
  const caFile = join(cluster.root, "pgbouncer.crt");
  await Deno.writeTextFile(usersFile, `"app" "${TEST_PASSWORD}"\n`);
  await Deno.writeTextFile(caFile, await Deno.readTextFile(authorityFileOf(agent)));
  await Deno.writeTextFile(
    configFile,
    `[databases]
* = host=127.0.0.1 port=${router.readWrite}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = ${port}
unix_socket_dir =
pool_mode = ${mode}
auth_type = scram-sha-256
auth_file = ${usersFile}
server_tls_sslmode = verify-ca
server_tls_ca_file = ${caFile}
`,
  );

  // PgBouncer refuses to run as root.
  const userArgs = Deno.uid() === 0 ? ["-u", "postgres"] : [];
  const args = [...userArgs, configFile];
  const pgBouncer = startProcess({ name: "PgBouncer", command: findProgram("pgbouncer"), args });
  await until(() => pgBouncer.output().includes("process up") || null, {
    what: "PgBouncer listens",
    abortIf: () => pgBouncer.status() && new Error(pgBouncer.output()),
  });
  return pgBouncer;
}

async function supportsPreparedStatements(mode: PoolMode): Promise<boolean> {
  if (mode === "session") return true;
  const version = await runClient("pgbouncer", ["--version"]);
  const minor = Number(/\d+\.(?<minor>\d+)/.exec(version)?.groups?.["minor"]);
  return minor >= FIRST_MINOR_WITH_PREPARED_STATEMENTS;
}

interface Clients extends AsyncDisposable {
  /** Has every client run a query, and asserts that it still has its own application_name. */
  assertAllWork(): Promise<void>;
}

async function connectClients(port: number, mode: PoolMode): Promise<Clients> {
  const query = {
    // A statement with a name is prepared once, and must then survive each move.
    name: await supportsPreparedStatements(mode) ? "greet" : "",
    // txid_current() fails on a standby.
    text: "select $1 || current_setting('application_name'), txid_current()",
    values: ["hello, "],
  };
  const stack = new AsyncDisposableStack();
  const clients = await Promise.all(
    Array.from(numbersBetween(0, CLIENTS), async (number) => {
      const name = `client ${number}`;
      return { name, session: stack.use(await openTestSession(port, { application_name: name })) };
    }),
  );
  return {
    async assertAllWork(): Promise<void> {
      await Promise.all(clients.map(async ({ name, session }) => {
        assertEquals(await session.value(query), `hello, ${name}`);
      }));
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  };
}

async function runPoolSteps(t: Deno.TestContext, cluster: PgCluster, mode: PoolMode): Promise<void> {
  const port = freePort();
  await using pgBouncer = await startPgBouncer(cluster, port, mode);
  await using clients = await connectClients(port, mode);

  await runSteps(t, cluster, [
    ["serves its clients through the router", () => clients.assertAllWork()],

    // PgBouncer would close an idle server connection on which the router sends it anything.
    ["keeps idle connections through switchovers", async () => {
      for (let count = 0; count < SWITCHOVERS_PER_STEP; count++) {
        await switchOverAndSettle(cluster);
        await clients.assertAllWork();
      }

      assertNotMatch(pgBouncer.output(), TROUBLE_IN_LOG);
    }],

    ["keeps busy connections through switchovers", async () => {
      for (let count = 0; count < SWITCHOVERS_PER_STEP; count++) {
        await repeatDuring(switchOverAndSettle(cluster), clients.assertAllWork);
        await clients.assertAllWork();
      }

      assertNotMatch(pgBouncer.output(), TROUBLE_IN_LOG);
    }],

    ["keeps busy connections through a rolling restart", async () => {
      await repeatDuring(runCtl(cluster, "restart --all --yes"), clients.assertAllWork);

      assertNotMatch(pgBouncer.output(), TROUBLE_IN_LOG);
    }],

    // A crash leaves the router no time to move connections, so this step comes last.
    ["connects a new client to the new primary after a failover", async () => {
      const before = await cluster.settled();

      before.primary.killPostmaster();
      // The epoch grows with each change of primary.
      await untilTrue("the failover is complete", async () => (await cluster.settled()).epoch > before.epoch);

      await using newClient = await openTestSession(port);
      assertEquals(await newClient.value("select pg_is_in_recovery()"), "false");
    }],
  ]);
}

Deno.test({
  // `needing()` names the test, and skips it if pgbouncer is not installed.
  ...needing("PgBouncer in transaction mode", "pgbouncer"),
  fn: (t) => withSessionCluster({}, (cluster) => runPoolSteps(t, cluster, "transaction")),
});

Deno.test({
  ...needing("PgBouncer in session mode", "pgbouncer"),
  fn: (t) => withSessionCluster({}, (cluster) => runPoolSteps(t, cluster, "session")),
});
