/**
 * Tests `pgraft adopt`, which takes over a running server in place. `--finish` resumes an interrupted adoption, and
 * `--undo` rolls it back. The steps of a test share its server, and run in order.
 *
 * `SourceServer` is a plain PostgreSQL with a shell. Its data directory is `pg/data`, in which its setup script runs,
 * and pgraft's nodes live in `node1`, `node2` and so on. `run()` and `adopt()` fail unless their command succeeds.
 * A ledger is a set of clients that keep inserting rows, and remember which were acknowledged.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type Ledger, startLedger } from "../../kits/postgres/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { ADOPTION_LIMITS, assertOnlyListedDiffer, reportPause, SETTINGS_SQL, SourceServer } from "./source_server.ts";
import { ADOPT } from "../../wording/patterns/adopt.ts";

/** Settings in included files and in postgresql.auto.conf, archiving, and TLS. */
const CUSTOM_SETTINGS = `mkdir ../conf.d ../archive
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
echo "work_mem = '7MB'" >>postgresql.auto.conf`;

/** A self-signed certificate for "shop", valid for the three nodes of the first test only. */
const SERVER_CERTIFICATE =
  `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop -keyout ../server.key -out ../server.crt \
  -addext subjectAltName=IP:127.59.1.1,IP:127.59.1.2,IP:127.59.1.3
chmod 600 ../server.key`;

/** A client certificate for the role app, and a revocation list that has it. */
const REVOKED_CERTIFICATE = `(cd ..; touch index
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=app -keyout app.key -out app.crt -CA server.crt -CAkey server.key
  printf '%s\\n' '[ca]' database=index default_md=sha256 certificate=server.crt private_key=server.key >ca.cnf
  openssl ca -config ca.cnf -name ca -revoke app.crt
  openssl ca -config ca.cnf -name ca -gencrl -crldays 9 -out crl.pem)`;

/** Lets only the OS user nobody log in locally as the role app. */
const USER_NAME_MAP = `sed -i '1i local all app peer map=staff' pg_hba.conf
echo 'staff nobody app' >>pg_ident.conf`;

const SET_UP = [CUSTOM_SETTINGS, SERVER_CERTIFICATE, REVOKED_CERTIFICATE, USER_NAME_MAP].join("\n");

/** A query whose result depends on datestyle, timezone, work_mem and track_commit_timestamp. */
const PROBE_SQL = `select '01/02/2026'::date, timestamptz '2026-03-01 23:30Z'::date, current_setting('work_mem'),
  (select pg_xact_commit_timestamp(xmin) is not null from kept)`;
/** With CUSTOM_SETTINGS, the day precedes the month, and 23:30 UTC is already the next day in Berlin. */
const EXPECTED_PROBE_RESULT = "2026-02-01|2026-03-02|7MB|t";

/** Prints the configuration files, and the names of any files that pgraft has added. */
const PRINT_FILES =
  "cd pg/data; cat postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf; ls | grep -e pgraft -e signal || true";

/** Flags that keep the server's certificate. By default, the tests accept that pgraft replaces it. */
const OWN_CERTIFICATE =
  "--postgresql-tls-cert $ROOT/pg/server.crt --postgresql-tls-key $ROOT/pg/server.key --postgresql-tls-ca $ROOT/pg/server.crt";

function flagsOf({ dataDir, host }: SourceServer, certificate = "--accept certificate,ssl_ca_file"): string {
  return `--postgresql-data-dir ${dataDir} --address ${host} --yes ${certificate}`;
}

/** Tries local logins of two OS users as two roles, and returns a line "USER as ROLE" for each that succeeds. */
function listAllowedLogins(server: SourceServer): Promise<string> {
  const psql = `psql -h /var/run/postgresql -p ${server.port} -U $role postgres -c ''`;
  return server.run(`cd /
for user in nobody daemon; do
  for role in app postgres; do
    runuser -u $user -- ${psql} 2>/dev/null && echo $user as $role
  done
done
true`);
}

/** Starts nodes 2 and 3 with the join tokens in the output of the adoption. */
async function joinNodes(server: SourceServer, adoptionOutput: string): Promise<void> {
  for (const [index, [, token]] of [...adoptionOutput.matchAll(/--join (\S+)/g)].entries()) {
    // Node 1 is the adopted server.
    const node = index + 2;
    const host = `${server.network}.${node}`;
    const addresses = `--address ${host} --postgresql-listen ${host}:${server.port}`;
    await server.run(`pgraft init --dir "$ROOT/node${node}" ${addresses} --yes --join ${token}`);
    await server.serve(node);
  }
}

/** The port of each node's router, which leads to the primary. */
const ROUTER_PORT = 7432;

Deno.test("the adoption of a heavily customized server under write load", async (t) => {
  const step = orderedSteps(t);
  await using server = await SourceServer.startLocal({ network: "127.59.1", port: 25901 }, SET_UP);
  await server.query("create role app login; create table kept as select 1; create unlogged table cache as select 1");
  await using ledger = startLedger({
    hosts: [1, 2, 3].map((node) => ({ host: `${server.network}.${node}`, port: server.port })),
    everyMs: 50,
  });
  const secondHost = `${server.network}.2`;
  const settingsBefore = await server.query(SETTINGS_SQL);
  const loginsBefore = await listAllowedLogins(server);

  await step("is blocked by an unlogged table before it changes anything", async () => {
    const output = await server.adoptFailing(flagsOf(server));

    assertMatch(output, /postgres\.public\.cache -> empty[^]*--accept unlogged_tables[^]*Nothing was changed/);
    assertEquals(await server.run("ls"), "bin\npg", "there is no directory node1");
  });

  const adoptionOutput = await step("loses no acknowledged row", async () => {
    const firstRow = ledger.rows().length;

    const output = await server.adopt(`${flagsOf(server, OWN_CERTIFICATE)} --accept unlogged_tables`);

    await server.assertNothingLost(ledger);
    reportPause(ledger, firstRow);
    return output;
  });

  await step("changes only the settings that it has listed", async () => {
    assertOnlyListedDiffer(settingsBefore, await server.query(SETTINGS_SQL), adoptionOutput);
    assertEquals(await server.query(PROBE_SQL), EXPECTED_PROBE_RESULT);
  });

  await step("allows the same local logins as before", async () => {
    assertMatch(loginsBefore, /nobody as app/);
    assertEquals(await listAllowedLogins(server), loginsBefore);
  });

  await step("keeps rejecting a revoked client certificate", async () => {
    // This is the certificate of REVOKED_CERTIFICATE.
    const tls = "sslmode=require sslcert=pg/app.crt sslkey=pg/app.key";

    const output = await server.runRefusedPsql(`psql "host=${server.host} port=${server.port} user=app ${tls}" -c ''`);

    assertMatch(output, /certificate revoked/);
  });

  await step("keeps the server's certificate", async () => {
    const handshake = await server.run(
      `openssl s_client -starttls postgres -connect ${server.host}:${server.port} </dev/null`,
    );

    // SERVER_CERTIFICATE has this common name.
    assertMatch(handshake, /CN ?= ?shop/);
  });

  await step("keeps archive_command running", async () => {
    const file = await server.query("select pg_walfile_name(pg_switch_wal())");

    await until(() => server.run(`ls pg/archive/${file}`), { what: "archive_command runs", ...ADOPTION_LIMITS });
  });

  await step("prints tokens with which two standbys join", async () => {
    await joinNodes(server, adoptionOutput);

    const countStandbys = "select count(*) from pg_stat_replication where sync_state = 'quorum'";
    await until(async () => await server.query(countStandbys) === "2" || null, {
      what: "commits wait for the standbys",
      ...ADOPTION_LIMITS,
    });
  });

  await step("lets clients verify the same certificate through a new node's router", async () => {
    const tls = "sslmode=verify-full sslrootcert=pg/server.crt";

    await server.run(`psql "host=${secondHost} port=${ROUTER_PORT} user=postgres ${tls}" -c ''`);
  });

  await step("cannot be rolled back once nodes have joined", async () => {
    assertMatch(await server.adoptFailing("--undo"), ADOPT.noRollback);
  });

  await step("gives a cluster that survives the loss of the original server", async () => {
    server.kill("node1");
    server.kill("pg");

    await server.assertNothingLost(ledger, secondHost);
    assertEquals(await server.query(PROBE_SQL, secondHost), EXPECTED_PROBE_RESULT);
  });

  await step("gives a cluster that is restored from a backup with its settings", async () => {
    const survivingNode = 2;

    const restoredHost = await server.backUpAndRestore(survivingNode, ledger);

    assertEquals(await server.query(PROBE_SQL, restoredHost), EXPECTED_PROBE_RESULT);
  });
});

/** Runs `--undo`, and checks that the server has all rows and its original files. Only pgraft's log may be left. */
async function assertRollsBack(server: SourceServer, ledger: Ledger, originalFiles: string): Promise<void> {
  assertMatch(await server.adopt("--undo"), ADOPT.rolledBack);
  await server.assertNothingLost(ledger);
  assertEquals(await server.run(PRINT_FILES), originalFiles);
  assertEquals(await server.run("find node1 -type f ! -name pgraft.log"), "");
}

/** Internal steps of `pgraft adopt`. `adoptKilledBefore()` kills the command just before the one it is given. */
const ADOPTION_STEPS = ["stopServer", "takeOverData", "start", "awaitPrimary"];
const ROLLBACK_STEPS = ["releaseServer", "restoreServer", "clearNodeDirectory", "removeRecord"];

Deno.test("an adoption that does not complete", async (t) => {
  const step = orderedSteps(t);
  await using server = await SourceServer.startLocal({ network: "127.59.2", port: 25902 }, SET_UP);
  await using ledger = startLedger({ hosts: [server], everyMs: 50 });
  const originalFiles = await server.run(PRINT_FILES);

  await step("is blocked by a certificate that does not name the node", async () => {
    // The certificate names 127.59.1.1 to 127.59.1.3, but this server is at 127.59.2.1.
    const output = await server.adoptFailing(`${flagsOf(server, OWN_CERTIFICATE)} --dry-run`);

    assertMatch(output, /node1: .*postgresql.advertise/);
  });

  for (const killedAt of ADOPTION_STEPS) {
    await step(`can be rolled back if it was killed before ${killedAt}`, async () => {
      await server.adoptKilledBefore(killedAt, flagsOf(server));

      await assertRollsBack(server, ledger, originalFiles);
    });

    await step(`can be finished if it was killed before ${killedAt}`, async () => {
      await server.adoptKilledBefore(killedAt, flagsOf(server));

      const output = await server.adopt(docBlock("docs/start/migrate.md#finish", { "sudo pgraft adopt": "" }));

      assertMatch(output, ADOPT.alreadyManaged);
      await server.assertNothingLost(ledger);
    });

    await step(`can still be rolled back after it was finished from ${killedAt}`, async () => {
      await assertRollsBack(server, ledger, originalFiles);
    });
  }

  await step("can be rolled back although the rollback is killed before each of its steps", async () => {
    await server.adopt(flagsOf(server));

    for (const killedAt of ROLLBACK_STEPS) await server.adoptKilledBefore(killedAt, "--undo");

    await assertRollsBack(server, ledger, originalFiles);
  });
});
