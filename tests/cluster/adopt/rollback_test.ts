/**
 * Tests `pgraft adopt --undo`, which rolls back the adoption of a server. The steps of a test share its server, and run
 * in order.
 *
 * `SourceServer` is a plain PostgreSQL with a shell. Its data directory is `pg/data`, in which its setup script runs,
 * and pgraft's nodes live in `node1`, `node2` and so on. `run()` and `adopt()` fail unless their command succeeds.
 *
 * `adoptKilledBefore()` runs `pgraft adopt`, and kills it just before the internal step with the given name.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { ADOPTION_LIMITS, SourceServer } from "./source_server.ts";
import { ADOPT } from "../../wording/patterns/adopt.ts";

/** The archiver, and with it a shutdown, waits while the file `pg/hold` exists. */
const SET_UP = `printf '%s\\n' 'archive_mode = on' \
  "archive_command = 'while [ -e ../hold ]; do sleep 0.1; done'" >>postgresql.conf`;

/** Begins a shutdown that cannot end until `pg/hold` is removed. */
async function beginSlowShutdown(server: SourceServer): Promise<void> {
  await server.run("touch pg/hold");
  await server.query("select pg_switch_wal()");
  await server.control("stop --no-wait");
}

Deno.test("a rollback never leaves the server down", async (t) => {
  await using server = await SourceServer.startLocal({ network: "127.59.14", port: 25914 }, SET_UP);
  const flags = `--postgresql-data-dir ${server.dataDir} --address ${server.host} --yes`;

  await t.step("a start.conf that a rollback could not restore blocks the adoption", async () => {
    // This file tells Debian whether to start the server. Here it belongs to root, instead of postgres.
    await server.run("echo auto >pg/data/start.conf");

    const output = await server.adoptFailing(`${flags} --dry-run`).finally(() => server.run("rm pg/data/start.conf"));

    assertMatch(output, /chown postgres \S+start\.conf/);
  });

  await t.step("a server that was still shutting down is started again", async () => {
    await server.adoptKilledBefore("stopServer", flags);
    await beginSlowShutdown(server);

    // The shutdown may end only after the rollback has run into it.
    const rollback = server.adopt("--undo");
    await until(() => server.run("grep 'FATAL.*is shutting down' pg/server.log"), {
      what: "the rollback tries to connect",
      ...ADOPTION_LIMITS,
    });
    await server.run("rm pg/hold");

    await until(() => server.query("select 1"), { what: "the server runs again" });
    assertMatch(await rollback, ADOPT.rolledBack);
  });
});

/** Turns an adopted server into a plain one again with `pgraft eject`, which leaves it pgraft's TLS certificate. */
async function eject(server: SourceServer): Promise<void> {
  const config = '--config "$ROOT/node1/pgraft.conf"';
  await server.run(`pgraft stop --postgres ${config}; pgraft eject --yes ${config}; rm -r node1`);
  await server.control("start");
}

Deno.test("a server with traces of its past", async (t) => {
  const leaveRecoveryTarget = `echo "recovery_target_time = '2020-01-01 00:00:00+00'" >>postgresql.auto.conf`;
  await using server = await SourceServer.startLocal({ network: "127.59.19", port: 25919 }, leaveRecoveryTarget);
  const flags = `--postgresql-data-dir ${server.dataDir} --address ${server.host} --yes`;

  await t.step("is adopted without the recovery target of an earlier restore", async () => {
    await server.adopt(flags);

    assertEquals(await server.query("show recovery_target_time"), "");
  });

  await t.step("keeps the certificate of an earlier adoption in a rollback", async () => {
    await eject(server);
    // These are the blockers that an ejected server raises. Its socket is in the data directory, because the tests'
    // nodes have no public one.
    await server.adopt(`${flags} --accept certificate,ssl_ca_file,hba.superuser,unix_socket_directories`);

    await server.adopt("--undo");

    // The server began without TLS. It could not start with ssl on if the rollback had removed the certificate.
    assertEquals(await server.query("show ssl"), "on");
  });
});
