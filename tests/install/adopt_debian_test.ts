/**
 * Follows docs/start/migrate.md on three Debian machines with systemd, to adopt a server from Debian's packages.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { dirname } from "node:path";
import { containerTest, type DebianRelease, podman, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { type Ledger, LEDGER_TABLE, startLedger } from "../kits/postgres/mod.ts";
import { openTestSession, type TestSession } from "../kits/postgres/session_kit.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { installSshUser } from "./patroni_machines.ts";
import { bootThreeMachines, runOnMachine as sh } from "./systemd_machines.ts";
import { ADOPTION_LIMITS, assertOnlyListedDiffer, reportPause, SETTINGS_SQL } from "../cluster/adopt/source_server.ts";

/** No stable release of Debian has 18. Its tools and units run the programs of `TEST_NEW_BIN_DIR` instead. */
const NEW_BIN_DIR = Deno.env.get("TEST_NEW_BIN_DIR");
const MAJORS: Readonly<Record<DebianRelease, number>> = { bookworm: 15, trixie: NEW_BIN_DIR ? 18 : 17 };
const PASSWORD = "s3cret-of-the-source";
/** Results that depend on the source server's settings, and must be the same after a failover. */
const SETTINGS_PROBE =
  "select '01/02/2026'::date, timestamptz '2026-03-01 23:30Z'::date, current_setting('archive_command')";
const EXPECTED_PROBE_RESULT = "2026-02-01|2026-03-02|/bin/true";

function guide(reference: string, replacements: Readonly<Record<string, string>> = {}): string {
  return docBlock(reference, replacements).trim();
}

function query(machine: TestContainer, sql: string): Promise<string> {
  return machine.exec(
    "runuser",
    "-u",
    "postgres",
    "--",
    "psql",
    "-p",
    "5432",
    "-h",
    "/var/run/postgresql",
    "-Atc",
    sql,
  );
}

/** The clients stay Debian's, which know where its sockets are. */
async function addNewPrograms(machine: TestContainer, binDir: string): Promise<void> {
  await sh(machine, `mkdir -p ${dirname(dirname(binDir))} /usr/lib/postgresql/18/bin`);
  await podman("cp", dirname(binDir), `${machine.name}:${dirname(binDir)}`);
  await sh(
    machine,
    `cd /usr/lib/postgresql/18/bin
ln -s ${binDir}/postgres ${binDir}/initdb ${binDir}/pg_* ../../17/bin/psql ../../17/bin/pgbench .`,
  );
}

async function install(machine: TestContainer, major: number): Promise<void> {
  await sh(machine, guide("docs/start/migrate.md#install"));
  await sh(machine, docBlock("docs/start/quick-start.md#install"));
  await installSshUser(machine);
  if (NEW_BIN_DIR && major === 18) await addNewPrograms(machine, NEW_BIN_DIR);
}

async function createServer(machine: TestContainer, major: number): Promise<void> {
  const gateway = (await machine.address()).replace(/\d+$/, "1");
  await sh(
    machine,
    `pg_createcluster ${major} main -o listen_addresses='*' -o timezone=Europe/Berlin -o datestyle='iso, dmy' \
  -o archive_mode=on -o archive_command=/bin/true
echo 'host postgres postgres ${gateway}/32 trust' >>/etc/postgresql/${major}/main/pg_hba.conf
systemctl daemon-reload; systemctl start postgresql@${major}-main`,
  );
  await query(
    machine,
    `create table ${LEDGER_TABLE} (writer int, number int); alter role postgres password '${PASSWORD}'`,
  );
}

async function assertNothingLost(ledger: Ledger, machine: TestContainer): Promise<void> {
  await ledger.untilAcknowledged(5, ADOPTION_LIMITS.timeoutMs);
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
  await until(async () => {
    const rows = new Set((await query(machine, `table ${LEDGER_TABLE}`)).split("\n"));
    return acknowledged.every(({ writer, number }) => rows.has(`${writer}|${number}`)) || null;
  }, { what: "the node has every acknowledged row", ...ADOPTION_LIMITS });
}

async function withMachines(
  release: DebianRelease,
  use: (machines: TestContainer[], ledger: () => Ledger) => Promise<void>,
): Promise<void> {
  await using packages = await createPackageFolder();
  await runInSourceTree(docBlock("docs/releasing.md#deb", { dist: packages.path }));
  await using cleanup = new AsyncDisposableStack();
  const machines = await bootThreeMachines(
    cleanup,
    packages.path,
    (machine) => install(machine, MAJORS[release]),
    release,
  );
  const hosts = await Promise.all(machines.map(async (machine) => ({ host: await machine.address(), port: 5432 })));
  await use(machines, () => startLedger({ hosts, everyMs: 50, connectMs: 1000 }));
}

/** Leaves a machine as the installation did. */
async function reset(machine: TestContainer, major: number): Promise<void> {
  await sh(
    machine,
    `systemctl disable --now pgraft; systemctl unmask postgresql@${major}-main
rm -rf /etc/pgraft/* /var/lib/pgraft/* /etc/postgresql/${major} /var/lib/postgresql/${major}`,
  );
}

/** Joins the other machines with the tokens in `printed`, and waits until both are synchronous standbys. */
async function joinNodes(printed: string, first: TestContainer, others: readonly TestContainer[]): Promise<void> {
  const tokens = [...printed.matchAll(/--join (\S+)/g)];
  for (const [index, machine] of others.entries()) {
    await sh(machine, guide("docs/start/migrate.md#join", { TOKEN: tokens[index]?.[1] ?? "" }));
  }
  await until(
    async () =>
      await query(first, "select count(*) from pg_stat_replication where sync_state = 'quorum'") === "2" ||
      null,
    {
      what: "commits wait for the standbys",
      ...ADOPTION_LIMITS,
    },
  );
}

/** The application runs on the containers' host. */
async function adoptStockServer(first: TestContainer, others: readonly TestContainer[], major: number): Promise<void> {
  const host = await first.address();
  const network = host.replace(/\.\d+$/, "");
  await sh(
    first,
    `pg_createcluster ${major} main -o listen_addresses='*'
echo 'host shop shop ${network}.1/32 scram-sha-256' >>/etc/postgresql/${major}/main/pg_hba.conf
systemctl daemon-reload; systemctl start postgresql@${major}-main`,
  );
  await query(first, `create role shop login password '${PASSWORD}'`);
  await query(first, "create database shop owner shop");

  const dryRun = await sh(first, guide("docs/start/migrate.md#local-check", { "10.0.0.1": host }));
  assertMatch(dryRun, /certificate: \S+snakeoil.pem -> issued by pgraft[^]*Ports .*0.0.0.0:7432/);
  const printed = await sh(first, `${guide("docs/start/migrate.md#local", { "10.0.0.1": host })} --yes`);

  // node-postgres verifies the chain and the host name, as sslmode=verify-full does.
  const ca = await sh(first, "cat /var/lib/pgraft/tls/ca.crt");
  const connect = (host: string): Promise<TestSession> =>
    openTestSession(7432, { host, user: "shop", database: "shop", password: PASSWORD, ssl: { ca, host } });
  const untilRouterWarning = (isShown: boolean): Promise<boolean> =>
    until(async () => (await sh(first, "pgraft ctl status")).includes("outers reject") === isShown || null, {
      what: `status ${isShown ? "warns" : "no longer warns"} of the routers`,
    });

  // pg_hba.conf does not admit the router's host yet. The dry run printed the command that fixes that.
  await untilRouterWarning(true);
  await assertRejects(() => connect(host), Error, "but not the router's host");
  await sh(first, /pgraft ctl config hba add .*/.exec(dryRun)?.[0] ?? "false");
  await untilRouterWarning(false);

  // Each new node adds a router, which needs a rule too.
  await joinNodes(printed, first, others);
  await untilRouterWarning(true);
  await sh(first, guide("docs/start/migrate.md#routers", { "10.0.0.0": `${network}.0` }));
  await untilRouterWarning(false);

  const dsn = await sh(first, "pgraft ctl dsn --user shop --database shop");
  assertMatch(dsn, /sslmode=verify-full/);
  assertEquals(await sh(first, `PGPASSWORD=${PASSWORD} psql "${dsn}" -Atc 'select user'`), "shop");
  await using stack = new AsyncDisposableStack();
  const sessions: TestSession[] = [];
  for (const machine of [first, ...others]) sessions.push(stack.use(await connect(await machine.address())));

  // Each session keeps its settings, and ends up on the new primary.
  for (const session of sessions) await session.value("set work_mem = '9MB'");
  await sh(first, "pgraft ctl switchover --yes");
  const state = `select (current_setting('work_mem'), inet_server_addr() = '${host}', pg_is_in_recovery())::text`;
  for (const session of sessions) assertEquals(await session.value(state), "(9MB,f,f)");
}

for (const [release, major] of Object.entries(MAJORS) as [DebianRelease, number][]) {
  containerTest(
    `the guide adopts Debian's PostgreSQL ${major}`,
    ["dpkg-deb"],
    (t) =>
      withMachines(release, async (machines, startClients) => {
        const [first, second, third] = machines as [TestContainer, TestContainer, TestContainer];
        const [firstAddress = "", secondAddress = "", thirdAddress = ""] = await Promise.all(
          machines.map((machine) => machine.address()),
        );
        const unit = `postgresql@${major}-main`;

        await t.step("a stock server's application verifies the routers, and its sessions survive a switchover", () =>
          adoptStockServer(first, [second, third], major));
        await Promise.all(machines.map((machine) =>
          reset(machine, major)
        ));

        await t.step("adoption in place can be rolled back, and the cluster then grows and fails over", async () => {
          await createServer(first, major);
          await using ledger = startClients();
          const before = await query(first, SETTINGS_SQL);
          const adopt = (): Promise<string> =>
            sh(first, `${guide("docs/start/migrate.md#local", { "10.0.0.1": firstAddress })} --yes`);
          const dryRun = await sh(first, guide("docs/start/migrate.md#local-check", { "10.0.0.1": firstAddress }));

          await ledger.untilAcknowledged(5, ADOPTION_LIMITS.timeoutMs);
          const since = ledger.rows().length;
          await adopt();
          await assertNothingLost(ledger, first);
          reportPause(ledger, since);
          assertOnlyListedDiffer(before, await query(first, SETTINGS_SQL), dryRun);
          assertEquals(await sh(first, `systemctl is-enabled ${unit} pgraft`), "masked\nenabled");

          // Roll back to Debian's service.
          await sh(first, guide("docs/start/migrate.md#undo"));
          await assertNothingLost(ledger, first);
          assertEquals(await query(first, SETTINGS_SQL), before);
          assertEquals(
            await sh(first, `systemctl is-active ${unit}; systemctl is-enabled pgraft || true`),
            "active\ndisabled",
          );

          // Adopt again, add two nodes, and take the first down permanently.
          await joinNodes(await adopt(), first, [second, third]);
          await sh(first, "mv /etc/pgraft/pgraft.conf /etc/pgraft/away; systemctl kill --signal=KILL pgraft");
          await assertNothingLost(ledger, second);
          assertEquals(await query(second, SETTINGS_PROBE), EXPECTED_PROBE_RESULT);
        });
        await Promise.all(machines.map((machine) => reset(machine, major)));

        await t.step("adoption from another machine loses no writes", async () => {
          await createServer(third, major);
          await sh(third, `cd /; sudo -u postgres pgbench -iq -s ${Deno.env.get("TEST_SCALE") ?? 1}`);
          await sh(
            third,
            `cd /; ${guide("docs/start/migrate.md#source", { "10.0.0.0/24": firstAddress.replace(/\d+$/, "0/24") })}`,
          );
          await sh(second, "systemctl unmask ssh; systemctl start ssh");

          await using ledger = startClients();
          const operate = (line: string): Promise<string> =>
            podman("exec", "-u", "admin", "-e", `PGPASSWORD=${PASSWORD}`, first.name, "sh", "-ec", line);
          const from = guide("docs/start/migrate.md#from", {
            "10.0.0.9": thirdAddress,
            "10.0.0.1": firstAddress,
            "10.0.0.2,10.0.0.3": secondAddress,
            "--password": "--yes",
          });
          await operate(`${from} --accept archive_mode`);
          assertMatch(await operate(guide("docs/start/migrate.md#status")), /node2 is streaming/);

          const inodes = (): Promise<string[]> =>
            Promise.all(
              [first, second].map((machine) => sh(machine, "stat -c '%i %w' /var/lib/pgraft/pg/base/1/PG_VERSION")),
            );
          const copied = await inodes();

          // The cut-over waits for the operator to stop the source server.
          const cutOver = sh(
            first,
            `sudo -iu admin ${
              guide("docs/start/migrate.md#cut-over")
            } >/tmp/cut-over 2>&1 || { cat /tmp/cut-over; exit 1; }`,
          );
          await Promise.race([
            cutOver,
            until(() => sh(first, "grep 'Now disable' /tmp/cut-over"), {
              what: "the cut-over asks for the shutdown",
              ...ADOPTION_LIMITS,
            }),
          ]);
          const since = ledger.rows().length;
          await sh(third, guide("docs/start/migrate.md#stop").replaceAll("17", String(major)));
          await cutOver;

          await assertNothingLost(ledger, second);
          reportPause(ledger, since);
          assertEquals(await inodes(), copied);

          // The source's password is in no file and no log.
          for (const machine of [first, second]) {
            await sh(
              machine,
              `! { grep -rlF ${PASSWORD} /etc/pgraft /var/lib/pgraft || journalctl | grep -F ${PASSWORD}; }`,
            );
          }
        });
      }),
  );
}
