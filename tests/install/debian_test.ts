/**
 * Follows the quick start with the Debian package, on three machines with systemd. The "agent" is pgraft's own process,
 * which runs PostgreSQL. `docBlock()` returns a code block of the documentation, with its example values replaced.
 * `sh()` runs a script on a machine, and throws if any command fails.
 *
 * The steps share the machines, and run in the order of `STEPS`. One of them forms the cluster, and the next creates
 * the table `hello`, by which later steps check that no data was lost.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { NEWEST_MAJOR, OLDEST_MAJOR } from "../../pg/instance/mod.ts";
import { containerTest, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { artifactCheck, createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { bootThreeMachines, retryOnMachine, runOnMachine as sh } from "./systemd_machines.ts";

type Machines = readonly [TestContainer, ...TestContainer[]];

const TIMEOUT_MS = 180_000;
const PID_FILE = "/var/lib/pgraft/pg/postmaster.pid";

/** Prepares the machine of which the three are copies. Only this one can reach Debian's packages. */
async function testInstallation(t: Deno.TestContext, machine: TestContainer): Promise<void> {
  await t.step("Debian has the tools that the guide needs for a build", async () => {
    // The installation of git and npm is only simulated, because the package must work without them.
    const output = await sh(machine, docBlock("docs/start/quick-start.md#build-tools", { "-y": "--simulate" }));

    // apt-get prints such a line for each package that it would install.
    assertMatch(output, /^Inst npm /m);
  });

  // These install pgraft and PostgreSQL, and then upgrade all packages.
  await sh(machine, docBlock("docs/start/quick-start.md#install"));
  await sh(machine, docBlock("docs/operate/maintenance.md#patch", { "sudo reboot": "" }));

  await t.step("the package includes the documentation", async () => {
    await sh(machine, "dpkg -L pgraft | grep /maintenance.md");
  });

  await t.step("the installation neither starts nor enables the service", async () => {
    assertEquals(await property(machine, "ActiveState"), "inactive");
    assertEquals(await property(machine, "UnitFileState"), "disabled");
  });

  await t.step("the installation creates no PostgreSQL cluster of Debian's", async () => {
    assertEquals(await sh(machine, "pg_lsclusters --no-header"), "");
  });

  await t.step("the program passes the release check of a failover, a backup and a restore", async () => {
    await machine.exec(...artifactCheck("/usr/bin/pgraft"));
  });
}

async function hasValidUnit([machine]: Machines): Promise<void> {
  const complaints = await sh(machine, "systemd-analyze verify pgraft.service 2>&1");

  assertEquals(complaints, "");
}

async function suggestsInit([machine]: Machines): Promise<void> {
  await assertRejects(() => sh(machine, "systemctl start pgraft"));

  await retryOnMachine(machine, "systemctl status pgraft | grep 'pgraft init'");
}

async function rejectsSampleConfiguration([machine]: Machines): Promise<void> {
  await sh(machine, "cp /usr/share/pgraft/pgraft.conf.sample /etc/pgraft/pgraft.conf");

  await assertRejects(() => sh(machine, "systemctl start pgraft"));

  assertEquals(await property(machine, "ActiveState"), "failed");
  await sh(machine, "rm /etc/pgraft/pgraft.conf");
}

async function completesInBash([machine]: Machines): Promise<void> {
  await machine.exec("bash", "-ec", ". /usr/share/bash-completion/completions/pgraft; complete -p pgraft");
}

async function formsCluster(machines: Machines): Promise<void> {
  const [first, ...others] = machines;

  // Each block runs `pgraft init` and starts the service. The first prints a join token for each other machine.
  const output = await sh(first, docBlock("docs/start/quick-start.md#first", { "10.0.0.1": await first.address() }));
  const tokens = output.match(/(?<=--join )\S+/g) ?? [];
  for (const [index, machine] of others.entries()) {
    await sh(machine, docBlock("docs/start/quick-start.md#join", { TOKEN: tokens[index] ?? "" }));
  }

  await untilSettled(machines);
}

async function createsTable(machines: Machines): Promise<void> {
  const primary = await untilSettled(machines);

  // This creates the table `hello` with the row "world".
  await sh(primary, docBlock("docs/start/quick-start.md#row"));
}

async function showsStatus([machine]: Machines): Promise<void> {
  // This runs `systemctl status`, `journalctl` and `pgraft ctl status`.
  const output = await sh(machine, docBlock("docs/start/quick-start.md#linux-status"));

  assertMatch(output, /Status: "/);
}

async function acceptsLogin([machine]: Machines): Promise<void> {
  const psqlWithVerifiedTls = docBlock("docs/start/quick-start.md#login", { "10.0.0.1": "127.0.0.1" });

  await until(() => sh(machine, psqlWithVerifiedTls), {
    what: "a client logs in through the router",
    timeoutMs: TIMEOUT_MS,
  });
}

async function createsExtension(machines: Machines): Promise<void> {
  const primary = await untilSettled(machines);
  await query(primary, "create database with_extension");

  await query(primary, "create extension pgraft", "with_extension");

  const leaderId = await query(primary, "select pgraft_get_leader()", "with_extension");
  assertMatch(leaderId, /^\d+$/);
}

async function hasExtensionFiles([machine]: Machines): Promise<void> {
  for (let major = OLDEST_MAJOR; major <= NEWEST_MAJOR; major++) {
    await sh(machine, `cd /usr/share/postgresql/${major}/extension; ls pgraft.control pgraft--*.sql`);
  }
}

async function providesCompatibilityCommands([machine]: Machines): Promise<void> {
  await sh(machine, "sudo ramctrl show nodes");
  await sh(machine, "sudo ramd start --check");
}

/** Asserts that `script` replaces a standby's agent, but not its PostgreSQL. */
async function assertKeepsPostgres(machines: Machines, script: string): Promise<void> {
  const machine = await settledStandby(machines);
  const postmasterBefore = await postmasterPid(machine);
  const agentBefore = await property(machine, "MainPID");

  await sh(machine, script);
  await untilSettled(machines);

  assertNotEquals(await property(machine, "MainPID"), agentBefore);
  assertEquals(await postmasterPid(machine), postmasterBefore);
}

function keepsPostgresThroughRestart(machines: Machines): Promise<void> {
  // This block is `systemctl restart pgraft`.
  return assertKeepsPostgres(machines, docBlock("docs/start/quick-start.md#restart"));
}

function keepsPostgresThroughUpgrade(machines: Machines): Promise<void> {
  return assertKeepsPostgres(machines, "dpkg -i pgraft_*.deb");
}

async function deniesPrivileges(machines: Machines): Promise<void> {
  const machine = await settledStandby(machines);

  const processStatus = await query(machine, "select pg_read_file('/proc/self/status')");

  // The process cannot gain privileges through exec, and its bounding set of capabilities is empty.
  assertMatch(processStatus, /^NoNewPrivs:\s1$/m);
  assertMatch(processStatus, /^CapBnd:\s0+$/m);
}

async function confinesWrites(machines: Machines): Promise<void> {
  const machine = await settledStandby(machines);
  // These folders belong to postgres, so only the sandbox can keep it out.
  await sh(machine, "install -d -o postgres /etc/own /home/own");
  const writeFile = (path: string): Promise<string> => query(machine, `copy (select 1) to '${path}'`);

  await assertRejects(() => writeFile("/etc/own/x"), Error, "Read-only");
  await assertRejects(() => writeFile("/home/own/x"), Error, "Permission denied");
  // The same statement works where the sandbox allows it.
  await writeFile("/tmp/x");
}

async function handsOverOnStop(machines: Machines): Promise<void> {
  const oldPrimary = await untilSettled(machines);

  // This block is `systemctl stop pgraft`.
  await sh(oldPrimary, docBlock("docs/start/quick-start.md#stop"));

  assertEquals(await property(oldPrimary, "Result"), "success");
  await sh(oldPrimary, `test ! -e ${PID_FILE}`);
  await assertDataIsKept(machines.filter((machine) => machine !== oldPrimary));
  await sh(oldPrimary, "systemctl start pgraft");
}

/** Restarts the agent with a watchdog timeout that a test can wait for. */
async function shortenWatchdog(machine: TestContainer): Promise<void> {
  const folder = "/etc/systemd/system/pgraft.service.d";
  await sh(
    machine,
    `mkdir ${folder}
    printf '[Service]\\nWatchdogSec=6s\\n' >${folder}/short.conf
    systemctl daemon-reload
    systemctl restart pgraft`,
  );
}

async function restartsOnlyFrozenAgent(machines: Machines): Promise<void> {
  const machine = await untilSettled(machines);
  await shortenWatchdog(machine);
  // While the agent runs, it pings the watchdog.
  const lastPing = await property(machine, "WatchdogTimestampMonotonic");
  await untilChanged(machine, "WatchdogTimestampMonotonic", lastPing);
  assertEquals(await property(machine, "NRestarts"), "0");

  await sh(machine, `kill -STOP ${await property(machine, "MainPID")}`);

  await untilChanged(machine, "NRestarts", "0");
  assertMatch(await sh(machine, "journalctl -u pgraft"), /Watchdog timeout/);
  await assertDataIsKept(machines);
}

async function survivesFullStop(machines: Machines): Promise<void> {
  const primary = await untilSettled(machines);
  const standbys = machines.filter((machine) => machine !== primary);

  // These blocks stop and start the service.
  for (const machine of [...standbys, primary]) await sh(machine, docBlock("docs/operate/maintenance.md#stop-all"));
  for (const machine of machines) await sh(machine, docBlock("docs/operate/maintenance.md#start-all"));

  await assertDataIsKept(machines);
}

async function reloads([machine]: Machines): Promise<void> {
  await sh(machine, "printf '[log]\\nlevel = debug\\n' >>/etc/pgraft/pgraft.conf; systemctl reload pgraft");

  // The node logs the name of the setting that has changed.
  await until(() => sh(machine, "journalctl -u pgraft | grep -F log.level"), { what: "the node reads its file again" });
}

async function purgeDeletesRouterToken([machine]: Machines): Promise<void> {
  await sh(machine, "pgraft ctl token router web | pgraft router init; test -s /etc/pgraft-router/token");

  // This block is `apt-get purge pgraft`.
  await sh(machine, docBlock("docs/start/quick-start.md#remove"));

  await sh(machine, "test ! -e /etc/pgraft-router");
}

async function purgeStopsPostgres([machine]: Machines): Promise<void> {
  await sh(machine, `test ! -e ${PID_FILE}`);
}

async function purgeRemovesPrograms([machine]: Machines): Promise<void> {
  const leftovers = await sh(machine, "find /usr/bin /usr/share/postgresql -name 'pgraft*' -o -lname '*/pgraft'");

  assertEquals(leftovers, "");
  await sh(machine, "test ! -e /usr/lib/pgraft");
}

async function purgeKeepsData([machine]: Machines): Promise<void> {
  await sh(machine, "ls /var/lib/pgraft/pg/PG_VERSION /etc/pgraft/pgraft.conf");
}

const STEPS = {
  "systemd finds no fault in the unit": hasValidUnit,
  "without a configuration, the service fails and suggests pgraft init": suggestsInit,
  "the service does not start with the unedited sample configuration": rejectsSampleConfiguration,
  "bash completes the command": completesInBash,
  "three machines form a cluster": formsCluster,
  "the primary accepts a local write": createsTable,
  "systemctl status shows the node's status line": showsStatus,
  "the first user logs in through the connection router": acceptsLogin,
  "CREATE EXTENSION pgraft works": createsExtension,
  "every supported major version has the extension's files": hasExtensionFiles,
  "the compatibility commands ramctrl and ramd are installed": providesCompatibilityCommands,
  "PostgreSQL keeps running through a restart of the service": keepsPostgresThroughRestart,
  "PostgreSQL keeps running through a package upgrade": keepsPostgresThroughUpgrade,
  "the unit's sandbox still denies that PostgreSQL any privilege": deniesPrivileges,
  "the unit's sandbox still keeps it from writing to /etc and /home": confinesWrites,
  "stopping the primary's service stops PostgreSQL, and another node takes over": handsOverOnStop,
  "the watchdog restarts an agent only when it is frozen": restartsOnlyFrozenAgent,
  "the data survives a stop of the whole cluster": survivesFullStop,
  "systemctl reload makes the node reread its configuration": reloads,
  "a purge deletes the token of a standalone router": purgeDeletesRouterToken,
  "that purge has stopped PostgreSQL": purgeStopsPostgres,
  "that purge has removed the programs and the extension's files": purgeRemovesPrograms,
  "that purge has kept the data and the configuration": purgeKeepsData,
};

containerTest("the Debian package runs a cluster under systemd", ["dpkg-deb"], async (t) => {
  await using packages = await createPackageFolder();
  // This builds the package.
  await runInSourceTree(docBlock("docs/releasing.md#deb", { dist: packages.path }));
  await using cleanup = new AsyncDisposableStack();
  const machines = await bootThreeMachines(cleanup, packages.path, (machine) => testInstallation(t, machine));

  for (const [name, run] of Object.entries(STEPS)) {
    const hasPassed = await t.step(name, () => run(machines));
    if (hasPassed) continue;

    // The later steps would only time out, so end the test with the logs.
    const logs = await Promise.all(machines.map((machine) => sh(machine, "journalctl -u pgraft -n 40")));
    throw new Error(logs.join("\n\n"));
  }
});

/** Returns a systemd property of the pgraft unit. */
function property(machine: TestContainer, name: string): Promise<string> {
  return sh(machine, `systemctl show pgraft --value -p ${name}`);
}

function query(machine: TestContainer, sql: string, database = "postgres"): Promise<string> {
  return machine.exec(..."sudo -u postgres psql -h /var/lib/pgraft/run -Atc".split(" "), sql, database);
}

/** Waits until systemd shows one primary that accepts connections and streaming standbys, and returns the primary. */
function untilSettled(machines: readonly TestContainer[]): Promise<TestContainer> {
  return until(async () => {
    const texts = await Promise.all(machines.map((machine) => property(machine, "StatusText")));
    const standbys = texts.filter((text) => text.startsWith("Standby, streaming"));
    const primary = machines[texts.findIndex((text) => text.startsWith("Primary, accepting connections"))];
    assert(primary && standbys.length === machines.length - 1, texts.join(" | "));
    return primary;
  }, { what: "systemd shows each node's role", timeoutMs: TIMEOUT_MS });
}

/**
 * Returns a standby, for steps that watch PostgreSQL's process. A busy machine may cause a failover, which would
 * restart the primary's PostgreSQL. The unit treats all roles alike.
 */
async function settledStandby(machines: Machines): Promise<TestContainer> {
  const primary = await untilSettled(machines);
  const standby = machines.find((machine) => machine !== primary);
  assert(standby);
  return standby;
}

/** Waits until a systemd property of the pgraft unit no longer has the value `from`. */
async function untilChanged(machine: TestContainer, name: string, from: string): Promise<void> {
  await until(async () => await property(machine, name) !== from || null, {
    what: `${name} changes`,
    timeoutMs: TIMEOUT_MS,
  });
}

function postmasterPid(machine: TestContainer): Promise<string> {
  return sh(machine, `head -1 ${PID_FILE}`);
}

async function assertDataIsKept(machines: readonly TestContainer[]): Promise<void> {
  const primary = await untilSettled(machines);
  assertEquals(await query(primary, "table hello"), "world");
}
