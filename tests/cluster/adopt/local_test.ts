/**
 * Tests the in-place adoption of a running server, and its rollback. `SourceServer.adopt()` takes the expected exit
 * code as its second argument, and `KILL_AT` kills the command before the named step.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { startLedger } from "../../kits/postgres/mod.ts";
import {
  ADOPTION_LIMITS,
  assertOnlyListedDiffer,
  KILLED,
  reportPause,
  SETTINGS_SQL,
  SourceServer,
} from "./source_server.ts";
import { ADOPT } from "../../wording/patterns/adopt.ts";

/**
 * A heavily customized server: included files, archiving, TLS with a revoked client certificate, and a user name
 * map.
 */
const SET_UP = `mkdir ../conf.d ../archive
cat >>postgresql.conf <<END
include_dir '$ROOT/pg/conf.d'
track_commit_timestamp = on
archive_mode = on
archive_command = 'cp %p $ROOT/pg/archive/%f'
ssl = on
ssl_cert_file = '$ROOT/pg/server.crt'
ssl_key_file = '$ROOT/pg/server.key'
ssl_ca_file = '$ROOT/pg/server.crt'
ssl_crl_file = '$ROOT/pg/crl.pem'
END
printf '%s\\n' "timezone = 'Europe/Berlin'" "datestyle = 'iso, dmy'" >../conf.d/dates.conf
echo "work_mem = '7MB'" >>postgresql.auto.conf
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop -keyout ../server.key -out ../server.crt \
  -addext subjectAltName=IP:127.59.1.1,IP:127.59.1.2,IP:127.59.1.3
chmod 600 ../server.key
(cd ..; touch index
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=app -keyout app.key -out app.crt -CA server.crt -CAkey server.key
  printf '%s\\n' '[ca]' database=index default_md=sha256 certificate=server.crt private_key=server.key >ca.cnf
  openssl ca -config ca.cnf -name ca -revoke app.crt
  openssl ca -config ca.cnf -name ca -gencrl -crldays 9 -out crl.pem)
sed -i '1i local all app peer map=staff' pg_hba.conf
echo 'staff nobody app' >>pg_ident.conf`;

/** A query whose result depends on datestyle, timezone, work_mem and track_commit_timestamp. */
const PROBE_SQL = `select '01/02/2026'::date, timestamptz '2026-03-01 23:30Z'::date, current_setting('work_mem'),
  (select pg_xact_commit_timestamp(xmin) is not null from kept)`;
const EXPECTED_PROBE_RESULT = "2026-02-01|2026-03-02|7MB|t";

/** Prints the configuration files, and the names of any files that pgraft has added. */
const PRINT_FILES =
  "cd pg/data; cat postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf; ls | grep -e pgraft -e signal || true";

const OWN_CERTIFICATE =
  "--postgresql-tls-cert $ROOT/pg/server.crt --postgresql-tls-key $ROOT/pg/server.key --postgresql-tls-ca $ROOT/pg/server.crt";

function flagsOf({ dataDir, host }: SourceServer, certificate = "--accept certificate,ssl_ca_file"): string {
  return `--postgresql-data-dir ${dataDir} --address ${host} --yes ${certificate}`;
}

Deno.test("a running server is adopted without changing its behavior, and grows while it serves", async (t) => {
  await using server = await SourceServer.start("127.59.1", 1, 25901, SET_UP);
  await server.query("create role app login; create table kept as select 1; create unlogged table cache as select 1");
  await using ledger = startLedger({
    hosts: [1, 2, 3].map((n) => ({ host: `${server.network}.${n}`, port: server.port })),
    everyMs: 50,
  });

  const settingsBefore = await server.query(SETTINGS_SQL);
  const listAllowedLogins = (): Promise<string> =>
    server.run(`cd /; for user in nobody daemon; do for role in app postgres; do
      runuser -u $user -- psql -h /var/run/postgresql -p ${server.port} -U $role postgres -c '' 2>/dev/null && echo $user as $role; done; done; true`);
  const formerLogins = await listAllowedLogins();
  let printed = "";

  await t.step("an unlogged table blocks the adoption, and nothing is changed", async () => {
    assertMatch(
      await server.adopt(flagsOf(server), 1),
      /postgres\.public\.cache -> empty[^]*--accept unlogged_tables[^]*Nothing was changed/,
    );
    assertEquals(await server.run("ls"), "bin\npg");
  });

  await t.step(
    "settings, query results, logins and the certificate are preserved, except for the listed differences",
    async () => {
      const since = ledger.rows().length;
      printed = await server.adopt(`${flagsOf(server, OWN_CERTIFICATE)} --accept unlogged_tables`);
      await server.assertNothingLost(ledger);
      reportPause(ledger, since);

      assertOnlyListedDiffer(settingsBefore, await server.query(SETTINGS_SQL), printed);
      assertEquals(await server.query(PROBE_SQL), EXPECTED_PROBE_RESULT);

      assertMatch(formerLogins, /nobody as app/);
      assertEquals(await listAllowedLogins(), formerLogins);

      const revoked =
        `host=${server.host} port=${server.port} user=app sslmode=require sslcert=pg/app.crt sslkey=pg/app.key`;
      assertMatch(await server.run(`psql "${revoked}" -c ''`, 2), /certificate revoked/);
      assertMatch(
        await server.run(`openssl s_client -starttls postgres -connect ${server.host}:${server.port} </dev/null`),
        /CN ?= ?shop/,
      );

      const file = await server.query("select pg_walfile_name(pg_switch_wal())");
      await until(() => server.run(`ls pg/archive/${file}`), { what: "archive_command runs", ...ADOPTION_LIMITS });
    },
  );

  await t.step("two nodes join with the printed tokens, after which a rollback is rejected", async () => {
    for (const [index, [, token]] of [...printed.matchAll(/--join (\S+)/g)].entries()) {
      const [node, host] = [index + 2, `${server.network}.${index + 2}`];
      await server.run(
        `pgraft init --dir "$ROOT/node${node}" --address ${host} --postgresql-listen ${host}:${server.port} --yes --join ${token}`,
      );
      await server.serve(node);
    }

    await until(
      async () =>
        await server.query("select count(*) from pg_stat_replication where sync_state = 'quorum'") === "2" || null,
      {
        what: "commits wait for the standbys",
        ...ADOPTION_LIMITS,
      },
    );

    await server.run(
      `psql "host=${server.network}.2 port=7432 user=postgres sslmode=verify-full sslrootcert=pg/server.crt" -c ''`,
    );
    assertMatch(await server.adopt("--undo", 1), ADOPT.noRollback);
  });

  await t.step("a node that has joined takes over with every row and setting", async () => {
    server.kill("node1");
    server.kill("pg");
    await server.assertNothingLost(ledger, `${server.network}.2`);
    assertEquals(await server.query(PROBE_SQL, `${server.network}.2`), EXPECTED_PROBE_RESULT);
  });

  await t.step("the cluster is backed up and restored", async () => {
    assertEquals(await server.query(PROBE_SQL, await server.backUpAndRestore(2, ledger)), EXPECTED_PROBE_RESULT);
  });
});

Deno.test("an adoption that is killed at any step can be rolled back or finished", async (t) => {
  await using server = await SourceServer.start("127.59.2", 1, 25902, SET_UP);
  await using ledger = startLedger({ hosts: [server], everyMs: 50 });
  const files = await server.run(PRINT_FILES);
  const undo = async (): Promise<void> => {
    assertMatch(await server.adopt("--undo"), ADOPT.rolledBack);
    await server.assertNothingLost(ledger);
    assertEquals([await server.run(PRINT_FILES), await server.run("find node1 -type f ! -name pgraft.log")], [
      files,
      "",
    ]);
  };

  await t.step("a certificate that does not name the node is a blocker", async () => {
    assertMatch(
      await server.adopt(`${flagsOf(server, OWN_CERTIFICATE)} --dry-run`, 1),
      /node1: .*postgresql.advertise/,
    );
  });

  for (const step of ["stopServer", "takeOverData", "start", "awaitPrimary"]) {
    await t.step(`killed before ${step}, it is rolled back`, async () => {
      await server.adopt(flagsOf(server), KILLED, { KILL_AT: step });
      await undo();
    });

    await t.step(`killed before ${step}, it is finished and then rolled back`, async () => {
      await server.adopt(flagsOf(server), KILLED, { KILL_AT: step });
      assertMatch(
        await server.adopt(docBlock("docs/start/migrate.md#finish", { "sudo pgraft adopt": "" })),
        ADOPT.alreadyManaged,
      );
      await server.assertNothingLost(ledger);
      await undo();
    });
  }

  await t.step("a rollback that is killed at each of its steps can be resumed", async () => {
    await server.adopt(flagsOf(server));
    for (const step of ["releaseServer", "restoreServer", "clearNodeDirectory", "removeRecord"]) {
      await server.adopt("--undo", KILLED, { KILL_AT: step });
    }
    await undo();
  });
});
