/**
 * Follows docs/start/migrate.md on three Debian machines with systemd. To "adopt" a server is to put an existing
 * PostgreSQL under pgraft's control. Here that server, the "source", comes from Debian's packages. `guide()` returns a
 * code block of the documentation, with its example values replaced.
 *
 * Three scenarios share the machines, which are reset between them. The steps of a scenario run in order. A "ledger" is
 * a client that keeps inserting numbered rows, and remembers which were acknowledged.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { dirname } from "node:path";
import { present } from "../../base/mod.ts";
import { containerTest, type DebianRelease, podman, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { type Ledger, LEDGER_TABLE, startLedger } from "../kits/postgres/mod.ts";
import { openTestSession, type TestSession } from "../kits/postgres/session_kit.ts";
import { step } from "../kits/steps.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { installSshUser } from "./patroni_machines.ts";
import { bootThreeMachines, runOnMachine as sh } from "./systemd_machines.ts";
import { ADOPTION_LIMITS, assertOnlyListedDiffer, reportPause, SETTINGS_SQL } from "../cluster/adopt/source_server.ts";

/** No stable release of Debian has PostgreSQL 18. If this variable is set, Debian's tools run its programs instead. */
const NEW_BIN_DIR = Deno.env.get("TEST_NEW_BIN_DIR");
const RELEASES: readonly { release: DebianRelease; major: number }[] = [
  { release: "bookworm", major: 15 },
  { release: "trixie", major: NEW_BIN_DIR ? 18 : 17 },
];
/** Each node has a connection router on this port, which leads to the primary. */
const ROUTER_PORT = 7432;
/** So many newly acknowledged rows show that the ledger can write. */
const SOME_ROWS = 5;
const PASSWORD = "s3cret-of-the-source";
/** Results that depend on the source server's settings, and must be the same after a failover. */
const SETTINGS_PROBE =
  "select '01/02/2026'::date, timestamptz '2026-03-01 23:30Z'::date, current_setting('archive_command')";
/** The source has datestyle 'iso, dmy', the time zone Europe/Berlin, where it is past midnight, and this command. */
const EXPECTED_PROBE_RESULT = "2026-02-01|2026-03-02|/bin/true";

interface Fixture {
  readonly first: TestContainer;
  readonly second: TestContainer;
  readonly third: TestContainer;
  /** The major version of the installed PostgreSQL. */
  readonly major: number;
}

async function testStockServer(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { first, second, third, major } = fixture;
  // Its pg_hba.conf admits the user `shop` only from this test's host, and so not through a router.
  await createStockSource(first, major);
  const dryRun = await dryRunAdoption(first);

  await t.step("the dry run announces the new certificate and the router's port", () => {
    // Debian's PostgreSQL uses the self-signed snakeoil certificate. 7432 is ROUTER_PORT.
    assertMatch(dryRun, /certificate: \S+snakeoil.pem -> issued by pgraft[^]*Ports .*0.0.0.0:7432/);
  });

  const adoptionOutput = await adoptInPlace(first);
  const ca = await sh(first, "cat /var/lib/pgraft/tls/ca.crt");

  await step(t, "the router rejects logins while pg_hba.conf does not admit its host", async () => {
    await untilRouterWarningIs("shown", first);

    await assertRejects(() => connectToRouter(first, ca), Error, "but not the router's host");
  });

  await step(t, "the command that the dry run printed admits the router", async () => {
    const addRule = present(/pgraft ctl config hba add .*/.exec(dryRun)?.[0], "the command");

    await sh(first, addRule);

    await untilRouterWarningIs("gone", first);
  });

  await step(t, "the warning returns for the routers of new nodes", async () => {
    // The rule that was just added does not cover their hosts.
    await joinOthers(fixture, adoptionOutput);

    await untilRouterWarningIs("shown", first);
  });

  await step(t, "the guide's rule for the whole network admits all routers", async () => {
    await sh(first, guide("docs/start/migrate.md#routers", { "10.0.0.0": `${await networkOf(first)}.0` }));

    await untilRouterWarningIs("gone", first);
  });

  await step(t, "psql verifies the router with the connection string from ctl dsn", async () => {
    const dsn = await sh(first, "pgraft ctl dsn --user shop --database shop");

    const user = await sh(first, `PGPASSWORD=${PASSWORD} psql "${dsn}" -Atc 'select user'`);

    assertMatch(dsn, /sslmode=verify-full/);
    assertEquals(user, "shop");
  });

  await step(t, "a session through each router moves to the new primary with its settings", async () => {
    await using stack = new AsyncDisposableStack();
    const sessions: TestSession[] = [];
    for (const machine of [first, second, third]) sessions.push(stack.use(await connectToRouter(machine, ca)));
    for (const session of sessions) await session.value("set work_mem = '9MB'");

    await sh(first, "pgraft ctl switchover --yes");

    const isOnOldPrimary = `select (inet_server_addr() = '${await first.address()}')::text`;
    for (const session of sessions) {
      assertEquals(await session.value("show work_mem"), "9MB");
      assertEquals(await session.value(isOnOldPrimary), "false");
      assertEquals(await session.value("select pg_is_in_recovery()::text"), "false");
    }
  });
}

async function testAdoptionInPlace(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { first, second, major } = fixture;
  const debianUnit = `postgresql@${major}-main`;
  await createCustomizedSource(first, major);
  await using ledger = await startLedgerOn(fixture);
  const originalSettings = await query(first, SETTINGS_SQL);
  const dryRun = await dryRunAdoption(first);

  await step(t, "the adoption loses no writes", async () => {
    await ledger.untilAcknowledged(SOME_ROWS, ADOPTION_LIMITS.timeoutMs);
    const rowsBefore = ledger.rows().length;

    await adoptInPlace(first);

    await assertNothingLost(ledger, first);
    reportPause(ledger, rowsBefore);
  });

  await step(t, "it changes only the settings that the dry run listed", async () => {
    assertOnlyListedDiffer(originalSettings, await query(first, SETTINGS_SQL), dryRun);
  });

  await step(t, "it replaces Debian's service with pgraft's", async () => {
    assertEquals(await sh(first, `systemctl is-enabled ${debianUnit} || true`), "masked");
    assertEquals(await sh(first, "systemctl is-enabled pgraft"), "enabled");
  });

  await step(t, "the rollback with adopt --undo loses no writes", async () => {
    await sh(first, guide("docs/start/migrate.md#undo"));

    await assertNothingLost(ledger, first);
  });

  await step(t, "it restores the original settings", async () => {
    assertEquals(await query(first, SETTINGS_SQL), originalSettings);
  });

  await step(t, "it hands the server back to Debian's service", async () => {
    assertEquals(await sh(first, `systemctl is-active ${debianUnit}`), "active");
    assertEquals(await sh(first, "systemctl is-enabled pgraft || true"), "disabled");
  });

  await step(t, "after a second adoption, a failover to a new node loses no writes", async () => {
    const adoptionOutput = await adoptInPlace(first);
    await joinOthers(fixture, adoptionOutput);

    // Without its configuration, the killed node cannot be restarted by systemd.
    await sh(first, "mv /etc/pgraft/pgraft.conf /etc/pgraft/away; systemctl kill --signal=KILL pgraft");

    await assertNothingLost(ledger, second);
  });

  await step(t, "the new node has the source's settings", async () => {
    assertEquals(await query(second, SETTINGS_PROBE), EXPECTED_PROBE_RESULT);
  });
}

/** Runs a command as the operator, who knows the source's password. */
function runAsAdmin(machine: TestContainer, command: string): Promise<string> {
  return podman("exec", "-u", "admin", "-e", `PGPASSWORD=${PASSWORD}`, machine.name, "sh", "-ec", command);
}

/** Returns the inode and creation time of a file in the data directory, which a new clone would change. */
function dataDirectoryIdentity(machine: TestContainer): Promise<string> {
  return sh(machine, "stat -c '%i %w' /var/lib/pgraft/pg/base/1/PG_VERSION");
}

/** Starts `pgraft adopt --cut-over`, and returns when it waits for the operator to stop the source. */
async function beginCutOver(machine: TestContainer): Promise<{ ended: Promise<string> }> {
  const command = guide("docs/start/migrate.md#cut-over");
  const ended = sh(machine, `sudo -iu admin ${command} >/tmp/cut-over 2>&1 || { cat /tmp/cut-over; exit 1; }`);
  const asked = until(() => sh(machine, "grep 'Now disable' /tmp/cut-over"), {
    what: "the cut-over asks for the shutdown",
    ...ADOPTION_LIMITS,
  });
  await Promise.race([ended, asked]);
  return { ended };
}

/** The source is on the third machine. The other two become its standbys, and then take over. */
async function testRemoteAdoption(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { first, second, third: source, major } = fixture;
  await createCustomizedSource(source, major);
  await sh(source, `cd /; sudo -u postgres pgbench -iq -s ${Deno.env.get("TEST_SCALE") ?? 1}`);
  const allowReplication = guide("docs/start/migrate.md#source", { "10.0.0.0/24": `${await networkOf(first)}.0/24` });
  await sh(source, `cd /; ${allowReplication}`);
  // The first machine sets up the second by SSH.
  await sh(second, "systemctl unmask ssh; systemctl start ssh");
  await using ledger = await startLedgerOn(fixture);

  await step(t, "adopt --from sets up two standbys of the source", async () => {
    const adoptFromSource = guide("docs/start/migrate.md#from", {
      "10.0.0.9": await source.address(),
      "10.0.0.1": await first.address(),
      "10.0.0.2,10.0.0.3": await second.address(),
      "--password": "--yes",
    });

    // The source has archive_mode on.
    await runAsAdmin(first, `${adoptFromSource} --accept archive_mode`);

    // This is `pgraft adopt --status`.
    const status = await runAsAdmin(first, guide("docs/start/migrate.md#status"));
    assertMatch(status, /node2 is streaming/);
  });

  const identitiesBefore = await Promise.all([first, second].map(dataDirectoryIdentity));

  await step(t, "the cut-over loses no writes", async () => {
    const cutOver = await beginCutOver(first);
    const rowsBefore = ledger.rows().length;

    // This stops and masks Debian's service, which the guide names for version 17.
    await sh(source, guide("docs/start/migrate.md#stop").replaceAll("17", String(major)));
    await cutOver.ended;

    await assertNothingLost(ledger, second);
    reportPause(ledger, rowsBefore);
  });

  await step(t, "the cut-over clones no data directory again", async () => {
    const identities = await Promise.all([first, second].map(dataDirectoryIdentity));

    assertEquals(identities, identitiesBefore);
  });

  await step(t, "the source's password is in no file and no log", async () => {
    const findPassword = `grep -rlF ${PASSWORD} /etc/pgraft /var/lib/pgraft || journalctl | grep -F ${PASSWORD}`;

    for (const machine of [first, second]) await sh(machine, `! { ${findPassword}; }`);
  });
}

for (const { release, major } of RELEASES) {
  containerTest(`the guide adopts Debian's PostgreSQL ${major}`, ["dpkg-deb"], async (t) => {
    await using packages = await createPackageFolder();
    // This builds pgraft's Debian package.
    await runInSourceTree(docBlock("docs/releasing.md#deb", { dist: packages.path }));
    await using cleanup = new AsyncDisposableStack();
    const machines = await bootThreeMachines(cleanup, packages.path, (machine) => install(machine, major), release);
    const [first, second, third] = machines;
    const fixture = { first, second, third, major };
    const resetMachines = (): Promise<unknown> => Promise.all(machines.map((machine) => reset(machine, major)));

    await t.step("a stock server, whose application moves to the routers", (t) => testStockServer(t, fixture));
    await resetMachines();
    await t.step("a customized server, in place", (t) => testAdoptionInPlace(t, fixture));
    await resetMachines();
    await t.step("a customized server, from other machines", (t) => testRemoteAdoption(t, fixture));
  });
}

function guide(reference: string, replacements: Readonly<Record<string, string>> = {}): string {
  return docBlock(reference, replacements).trim();
}

function query(machine: TestContainer, sql: string): Promise<string> {
  const psql = "runuser -u postgres -- psql -p 5432 -h /var/run/postgresql -Atc";
  return machine.exec(...psql.split(" "), sql);
}

/** Installs the server programs as Debian's version 18. The clients stay Debian's, which know where its sockets are. */
async function addNewPrograms(machine: TestContainer, binDir: string): Promise<void> {
  await sh(machine, `mkdir -p ${dirname(dirname(binDir))} /usr/lib/postgresql/18/bin`);
  await podman("cp", dirname(binDir), `${machine.name}:${dirname(binDir)}`);
  await sh(
    machine,
    `cd /usr/lib/postgresql/18/bin
ln -s ${binDir}/postgres ${binDir}/initdb ${binDir}/pg_* ../../17/bin/psql ../../17/bin/pgbench .`,
  );
}

/** Installs pgraft's package, PostgreSQL without a cluster, and the user `admin`, who may log in by SSH. */
async function install(machine: TestContainer, major: number): Promise<void> {
  await sh(machine, guide("docs/start/migrate.md#install"));
  await sh(machine, docBlock("docs/start/quick-start.md#install"));
  await installSshUser(machine);
  if (NEW_BIN_DIR && major === 18) await addNewPrograms(machine, NEW_BIN_DIR);
}

/** Leaves a machine as the installation did. */
async function reset(machine: TestContainer, major: number): Promise<void> {
  await sh(
    machine,
    `systemctl disable --now pgraft; systemctl unmask postgresql@${major}-main
rm -rf /etc/pgraft/* /var/lib/pgraft/* /etc/postgresql/${major} /var/lib/postgresql/${major}`,
  );
}

/** The first three bytes of a machine's address. This test's own clients connect from `.1` in that network. */
async function networkOf(machine: TestContainer): Promise<string> {
  const address = await machine.address();
  return address.replace(/\.\d+$/, "");
}

/** Creates a source with Debian's defaults, which admits the user `shop` only from this test's host. */
async function createStockSource(machine: TestContainer, major: number): Promise<void> {
  await sh(
    machine,
    `pg_createcluster ${major} main -o listen_addresses='*'
echo 'host shop shop ${await networkOf(machine)}.1/32 scram-sha-256' >>/etc/postgresql/${major}/main/pg_hba.conf
systemctl daemon-reload; systemctl start postgresql@${major}-main`,
  );
  await query(machine, `create role shop login password '${PASSWORD}'`);
  await query(machine, "create database shop owner shop");
}

/** Creates a source with the ledger's table, and with settings of its own. */
async function createCustomizedSource(machine: TestContainer, major: number): Promise<void> {
  await sh(
    machine,
    `pg_createcluster ${major} main -o listen_addresses='*' -o timezone=Europe/Berlin -o datestyle='iso, dmy' \
  -o archive_mode=on -o archive_command=/bin/true
echo 'host postgres postgres ${await networkOf(machine)}.1/32 trust' >>/etc/postgresql/${major}/main/pg_hba.conf
systemctl daemon-reload; systemctl start postgresql@${major}-main`,
  );
  await query(
    machine,
    `create table ${LEDGER_TABLE} (writer int, number int); alter role postgres password '${PASSWORD}'`,
  );
}

/** Starts a ledger that writes to whichever machine's PostgreSQL accepts writes. */
async function startLedgerOn({ first, second, third }: Fixture): Promise<Ledger> {
  const addresses = await Promise.all([first, second, third].map((machine) => machine.address()));
  return startLedger({ hosts: addresses.map((host) => ({ host, port: 5432 })), everyMs: 50, connectMs: 1000 });
}

/** Waits until the ledger writes again, and the machine has every row that was ever acknowledged. */
async function assertNothingLost(ledger: Ledger, machine: TestContainer): Promise<void> {
  await ledger.untilAcknowledged(SOME_ROWS, ADOPTION_LIMITS.timeoutMs);
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
  await until(async () => {
    const rows = new Set((await query(machine, `table ${LEDGER_TABLE}`)).split("\n"));
    return acknowledged.every(({ writer, number }) => rows.has(`${writer}|${number}`)) || null;
  }, { what: "the node has every acknowledged row", ...ADOPTION_LIMITS });
}

/** Runs `pgraft adopt --dry-run`, which prints what an adoption would change. */
async function dryRunAdoption(machine: TestContainer): Promise<string> {
  return await sh(machine, guide("docs/start/migrate.md#local-check", { "10.0.0.1": await machine.address() }));
}

/** Runs `pgraft adopt` on the source's own machine. Its output has a join token for each further node. */
async function adoptInPlace(machine: TestContainer): Promise<string> {
  return await sh(machine, `${guide("docs/start/migrate.md#local", { "10.0.0.1": await machine.address() })} --yes`);
}

/** Runs `pgraft init --join` on the other two machines, and waits until both are synchronous standbys. */
async function joinOthers({ first, second, third }: Fixture, adoptionOutput: string): Promise<void> {
  const tokens = adoptionOutput.match(/(?<=--join )\S+/g) ?? [];
  for (const [index, machine] of [second, third].entries()) {
    await sh(machine, guide("docs/start/migrate.md#join", { TOKEN: tokens[index] ?? "" }));
  }
  await until(async () => {
    const count = await query(first, "select count(*) from pg_stat_replication where sync_state = 'quorum'");
    return count === "2" || null;
  }, { what: "commits wait for the standbys", ...ADOPTION_LIMITS });
}

/** Waits for the status to warn, or to stop warning, that pg_hba.conf rejects a router's host. */
async function untilRouterWarningIs(wanted: "shown" | "gone", machine: TestContainer): Promise<void> {
  await until(async () => {
    const status = await sh(machine, "pgraft ctl status");
    const state = /[Rr]outers reject/.test(status) ? "shown" : "gone";
    return state === wanted || null;
  }, { what: `the warning about the routers is ${wanted}` });
}

/** Logs in as `shop` through a machine's router. The driver verifies the certificate, as sslmode=verify-full does. */
async function connectToRouter(machine: TestContainer, ca: string): Promise<TestSession> {
  const host = await machine.address();
  return await openTestSession(ROUTER_PORT, {
    host,
    user: "shop",
    database: "shop",
    password: PASSWORD,
    ssl: { ca, host },
  });
}
