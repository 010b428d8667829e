/**
 * Tests the operation of a server after `pgraft adopt`. The steps share the server, and run in order.
 *
 * `SourceServer` is a plain PostgreSQL with a shell. Its data directory is `pg/data`, in which its setup script runs,
 * and pgraft's nodes live in `node1`, `node2` and so on. `run()` and `adopt()` fail unless their command succeeds.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { SourceServer } from "./source_server.ts";

/**
 * Has archive_command write its environment to `pg/environment`, and maps the OS user nobody to the role app. initdb's
 * own rule stays, which trusts every local user. The adoption names that rule "trusted".
 */
const SET_UP = `printf '%s\\n' 'archive_mode = on' "archive_command = 'env >../environment'" >>postgresql.conf
sed -i '1i local all app peer map=staff' pg_hba.conf
echo 'staff nobody app' >>pg_ident.conf`;

const CTL = 'pgraft ctl --config "$ROOT/node1/pgraft.conf"';

/** The command with which the OS user nobody logs in as a role, through the Unix socket. */
function loginAs(role: string, { port }: SourceServer): string {
  return `cd /; runuser -u nobody -- psql -h /var/run/postgresql -p ${port} -U ${role} postgres -c ''`;
}

Deno.test("after the adoption of a server without TLS", async (t) => {
  await using server = await SourceServer.startLocal({ network: "127.59.15", port: 25915 }, SET_UP);
  await server.query("create role app login");
  const flags = `--postgresql-data-dir ${server.dataDir} --address ${server.host} --postgresql-auto-tls false --yes`;
  // The output begins with the plan and its warnings, and ends with commands for further nodes.
  const plan = await server.run(`ARCHIVE_KEY=key pgraft adopt --dir "$ROOT/node1" ${flags}`);

  await t.step("archive_command does not inherit the operator's environment", async () => {
    await server.run("rm -f pg/environment");

    await server.query("create table archived (); select pg_switch_wal()");
    await until(() => server.run("grep -x HOME=/ pg/environment"), { what: "archive_command runs" });

    // The operator's shell had this variable when it ran pgraft adopt.
    await server.runFailing("grep ARCHIVE_KEY pg/environment");
  });

  await t.step("the plan has warned about that environment", () => {
    assertMatch(plan, /environment of archive_command/);
  });

  await t.step("every OS user can still log in as the superuser", async () => {
    await server.run(loginAs("postgres", server));
  });

  await t.step("the plan has warned about the rule that allows this", () => {
    assertMatch(plan, /every OS user .* as postgres .* rule named trusted/);
  });

  await t.step("health doctor advises removing that rule", async () => {
    const advice = await server.run(`${CTL} health doctor || true`);

    assertMatch(advice, /config hba remove trusted/);
  });

  await t.step("removing that rule locks other OS users out of the superuser's role", async () => {
    await server.run(`${CTL} config hba remove trusted --yes`);

    await until(() => server.runRefusedPsql(loginAs("postgres", server)), { what: "the rules apply" });
  });

  await t.step("the server's own user name map still works", async () => {
    // The map staff lets the OS user nobody log in as app.
    await server.run(loginAs("app", server));
  });

  await t.step("a new node joins without TLS", async () => {
    const [, token] = /--join (\S+)/.exec(plan) ?? [];

    await server.run(`pgraft init --dir "$ROOT/node2" --address ${server.network}.2 --yes --join ${token}`);
    await server.serve(2);

    const countStandbys = "select count(*) from pg_stat_replication where sync_state = 'quorum'";
    await until(async () => await server.query(countStandbys) === "1" || null, { what: "the new member streams" });
  });
});
