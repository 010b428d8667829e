/**
 * Tests `pgraft adopt --undo`. `SourceServer.adopt()` takes the expected exit code as its second argument, and
 * `KILL_AT` kills the command before the named step.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { ADOPTION_LIMITS, KILLED, SourceServer } from "./source_server.ts";
import { ADOPT } from "../../wording/patterns/adopt.ts";

/** The archiver, and with it a shutdown, waits while the file `hold` exists. */
const SET_UP = `printf '%s\\n' 'archive_mode = on' \
  "archive_command = 'while [ -e ../hold ]; do sleep 0.1; done'" >>postgresql.conf`;

Deno.test("a rollback never leaves the server down", async (t) => {
  await using server = await SourceServer.start("127.59.14", 1, 25914, SET_UP);
  const flags = `--postgresql-data-dir ${server.dataDir} --address ${server.host} --yes`;

  await t.step("a start.conf that could not be restored blocks the adoption", async () => {
    await server.run("echo auto >pg/data/start.conf");
    const printed = await server.adopt(`${flags} --dry-run`, 1).finally(() => server.run("rm pg/data/start.conf"));
    assertMatch(printed, /chown postgres \S+start\.conf/);
  });

  await t.step("a server that was still shutting down is started again", async () => {
    await server.adopt(flags, KILLED, { KILL_AT: "stopServer" });
    await server.run("touch pg/hold");
    await server.query("select pg_switch_wal()");
    await server.control("stop --no-wait");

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

Deno.test("a server that was once restored is adopted, ejected, adopted again and rolled back", async (t) => {
  const setUp = `echo "recovery_target_time = '2020-01-01 00:00:00+00'" >>postgresql.auto.conf`;
  await using server = await SourceServer.start("127.59.19", 1, 25919, setUp);
  const flags = `--postgresql-data-dir ${server.dataDir} --address ${server.host} --yes`;

  await t.step("its old recovery target is not carried over", async () => {
    await server.adopt(flags);
    assertEquals(await server.query("show recovery_target_time"), "");
  });

  await t.step("the rollback keeps the certificate that the ejection has left", async () => {
    const config = '--config "$ROOT/node1/pgraft.conf"';
    await server.run(`pgraft stop --postgres ${config}; pgraft eject --yes ${config}; rm -r node1`);
    await server.control("start");

    // The tests' nodes have no public socket, so the ejection has left it in the data directory.
    const accepted = "certificate,ssl_ca_file,hba.superuser,unix_socket_directories";
    await server.adopt(`${flags} --accept ${accepted}`);
    await server.adopt("--undo");

    assertEquals(await server.query("show ssl"), "on");
  });
});
