/**
 * Tests the operation of a server after `pgraft adopt`. `SourceServer` is a plain PostgreSQL with a shell, whose
 * `run()` and `adopt()` take the expected exit code as their second argument.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { SourceServer } from "./source_server.ts";

/** Has archive_command dump its environment, and maps the OS user nobody to the role app. */
const SET_UP = `printf '%s\\n' 'archive_mode = on' "archive_command = 'env >../environment'" >>postgresql.conf
sed -i '1i local all app peer map=staff' pg_hba.conf
echo 'staff nobody app' >>pg_ident.conf`;

Deno.test("after the adoption of a server without TLS", async (t) => {
  await using server = await SourceServer.start("127.59.15", 1, 25915, SET_UP);
  await server.query("create role app login");

  const plan = await server.adopt(
    `--postgresql-data-dir ${server.dataDir} --address ${server.host} --postgresql-auto-tls false --yes`,
    0,
    { ARCHIVE_KEY: "key" },
  );

  const ctl = 'pgraft ctl --config "$ROOT/node1/pgraft.conf"';
  const logIn = (role: string, code: number): Promise<string> =>
    server.run(
      `cd /; runuser -u nobody -- psql -h /var/run/postgresql -p ${server.port} -U ${role} postgres -c ''`,
      code,
    );

  await t.step("archive_command does not inherit the environment, as the plan has warned", async () => {
    await server.run("rm -f pg/environment");
    await server.query("create table archived (); select pg_switch_wal()");
    await until(() => server.run("grep -x HOME=/ pg/environment"), { what: "archive_command runs" });

    await server.run("grep ARCHIVE_KEY pg/environment", 1);
    assertMatch(plan, /environment of archive_command/);
  });

  await t.step(
    "the plan and health both warn of the rule that lets every OS user log in as the superuser",
    async () => {
      await logIn("postgres", 0);
      assertMatch(await server.run(`${ctl} health doctor || true`), /config hba remove trusted/);
      assertMatch(plan, /every OS user .* as postgres .* rule named trusted/);
    },
  );

  await t.step("removing that rule keeps the server's own user name map", async () => {
    await server.run(`${ctl} config hba remove trusted --yes`);
    // psql exits with 2 if it cannot connect.
    await until(() => logIn("postgres", 2), { what: "the rules apply" });
    await logIn("app", 0);
  });

  await t.step("a new node joins without TLS", async () => {
    const [, token] = /--join (\S+)/.exec(plan) ?? [];
    await server.run(`pgraft init --dir "$ROOT/node2" --address ${server.network}.2 --yes --join ${token}`);
    await server.serve(2);

    const sql = "select count(*) from pg_stat_replication where sync_state = 'quorum'";
    await until(async () => await server.query(sql) === "1" || null, { what: "the new member streams" });
  });
});
