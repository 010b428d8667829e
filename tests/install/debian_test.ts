/**
 * Follows the quick start with the Debian package, on three machines with systemd. The steps share one cluster, and run
 * in the order of `STEPS`.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { NEWEST_MAJOR, OLDEST_MAJOR } from "../../pg/instance/mod.ts";
import { containerTest, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { bootThreeMachines, retryOnMachine, runOnMachine as sh } from "./systemd_machines.ts";

type Machines = readonly [TestContainer, ...TestContainer[]];

const TIMEOUT_MS = 180_000;
const PID_FILE = "/var/lib/pgraft/pg/postmaster.pid";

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

/** A busy machine may cause a failover, which restarts the primary's PostgreSQL. The unit treats all roles alike. */
async function settledStandby(machines: Machines): Promise<TestContainer> {
  const primary = await untilSettled(machines);
  const standby = machines.find((machine) => machine !== primary);
  assert(standby);
  return standby;
}

async function untilChanged(machine: TestContainer, name: string, from: string): Promise<void> {
  await until(async () => await property(machine, name) !== from || null, {
    what: `${name} changes`,
    timeoutMs: TIMEOUT_MS,
  });
}

async function install(machine: TestContainer): Promise<void> {
  // Only simulated, because the package must work without the build tools.
  const buildTools = docBlock("docs/start/quick-start.md#build-tools", { "-y": "--simulate" });
  assertMatch(await sh(machine, buildTools), /^Inst npm /m);
  await sh(machine, docBlock("docs/start/quick-start.md#install"));
  // Only this machine reaches Debian's packages. Its copies boot afterwards.
  await sh(machine, docBlock("docs/operate/maintenance.md#patch", { "sudo reboot": "" }));

  await sh(machine, "dpkg -L pgraft | grep /maintenance.md");
  assertEquals(await property(machine, "ActiveState"), "inactive");
  assertEquals(await property(machine, "UnitFileState"), "disabled");
  assertEquals(await sh(machine, "pg_lsclusters --no-header"), "");
}

async function refusesToStart([machine]: Machines): Promise<void> {
  assertEquals(await sh(machine, "systemd-analyze verify pgraft.service 2>&1"), "");

  await assertRejects(() => sh(machine, "systemctl start pgraft"));
  await retryOnMachine(machine, "systemctl status pgraft | grep 'pgraft init'");

  await sh(machine, "cp /usr/share/pgraft/pgraft.conf.sample /etc/pgraft/pgraft.conf");
  await assertRejects(() => sh(machine, "systemctl start pgraft"));
  assertEquals(await property(machine, "ActiveState"), "failed");
  await sh(machine, "rm /etc/pgraft/pgraft.conf");
}

async function completes([machine]: Machines): Promise<void> {
  await machine.exec("bash", "-ec", ". /usr/share/bash-completion/completions/pgraft; complete -p pgraft");
}

async function formsCluster(machines: Machines): Promise<void> {
  const [first, ...others] = machines;
  const output = await sh(first, docBlock("docs/start/quick-start.md#first", { "10.0.0.1": await first.address() }));
  const tokens = output.match(/(?<=--join )\S+/g) ?? [];
  for (const [index, machine] of others.entries()) {
    await sh(machine, docBlock("docs/start/quick-start.md#join", { TOKEN: tokens[index] ?? "" }));
  }

  await sh(await untilSettled(machines), docBlock("docs/start/quick-start.md#row"));
  assertMatch(await sh(first, docBlock("docs/start/quick-start.md#linux-status")), /Status: "/);
  await until(() => sh(first, docBlock("docs/start/quick-start.md#login", { "10.0.0.1": "127.0.0.1" })), {
    what: "a client logs in through the router",
    timeoutMs: TIMEOUT_MS,
  });
}

async function createsExtension(machines: Machines): Promise<void> {
  const primary = await untilSettled(machines);
  await query(primary, "create database with_extension");
  await query(primary, "create extension pgraft", "with_extension");
  assertMatch(await query(primary, "select pgraft_get_leader()", "with_extension"), /^\d+$/);

  for (let major = OLDEST_MAJOR; major <= NEWEST_MAJOR; major++) {
    await sh(primary, `cd /usr/share/postgresql/${major}/extension; ls pgraft.control pgraft--*.sql`);
  }
}

async function providesRamCommands([machine]: Machines): Promise<void> {
  await sh(machine, "sudo ramctrl show nodes");
  await sh(machine, "sudo ramd start --check");
}

async function keepsPostgres(machines: Machines): Promise<void> {
  const machine = await settledStandby(machines);
  const postmasterPid = await sh(machine, `head -1 ${PID_FILE}`);
  for (const script of [docBlock("docs/start/quick-start.md#restart"), "dpkg -i pgraft_*.deb"]) {
    const agentPid = await property(machine, "MainPID");
    await sh(machine, script);

    await untilSettled(machines);
    assertNotEquals(await property(machine, "MainPID"), agentPid);
    assertEquals(await sh(machine, `head -1 ${PID_FILE}`), postmasterPid);
  }
}

async function reloads([machine]: Machines): Promise<void> {
  await sh(machine, "printf '[log]\\nlevel = debug\\n' >>/etc/pgraft/pgraft.conf; systemctl reload pgraft");
  await until(() => sh(machine, "journalctl -u pgraft | grep -F log.level"), { what: "the node reads its file again" });
}

async function confinesPostgres(machines: Machines): Promise<void> {
  const machine = await settledStandby(machines);
  const status = await query(machine, "select pg_read_file('/proc/self/status')");
  assertMatch(status, /^NoNewPrivs:\s1$/m);
  assertMatch(status, /^CapBnd:\s0+$/m);

  await sh(machine, "install -d -o postgres /etc/own /home/own");
  const write = (path: string): Promise<string> => query(machine, `copy (select 1) to '${path}'`);
  await assertRejects(() => write("/etc/own/x"), Error, "Read-only");
  await assertRejects(() => write("/home/own/x"), Error, "Permission denied");
  await write("/tmp/x");
}

async function switchesOver(machines: Machines): Promise<void> {
  const former = await untilSettled(machines);
  await sh(former, docBlock("docs/start/quick-start.md#stop"));

  assertEquals(await property(former, "Result"), "success");
  await sh(former, `test ! -e ${PID_FILE}`);

  const primary = await untilSettled(machines.filter((machine) => machine !== former));
  assertEquals(await query(primary, "table hello"), "world");
  await sh(former, "systemctl start pgraft");
}

async function replacesFrozenAgent(machines: Machines): Promise<void> {
  const machine = await untilSettled(machines);
  const folder = "/etc/systemd/system/pgraft.service.d";
  await sh(
    machine,
    `mkdir ${folder}
    printf '[Service]\\nWatchdogSec=6s\\n' >${folder}/short.conf
    systemctl daemon-reload
    systemctl restart pgraft`,
  );

  // A healthy agent pings the watchdog, and is not restarted.
  const pinged = "WatchdogTimestampMonotonic";
  await untilChanged(machine, pinged, await property(machine, pinged));
  assertEquals(await property(machine, "NRestarts"), "0");

  await sh(machine, `kill -STOP ${await property(machine, "MainPID")}`);
  await untilChanged(machine, "NRestarts", "0");
  assertMatch(await sh(machine, "journalctl -u pgraft"), /Watchdog timeout/);
  assertEquals(await query(await untilSettled(machines), "table hello"), "world");
}

async function stopsAndStartsAll(machines: Machines): Promise<void> {
  const primary = await untilSettled(machines);
  for (const machine of [...machines.filter((machine) => machine !== primary), primary]) {
    await sh(machine, docBlock("docs/operate/maintenance.md#stop-all"));
  }

  for (const machine of machines) await sh(machine, docBlock("docs/operate/maintenance.md#start-all"));
  assertEquals(await query(await untilSettled(machines), "table hello"), "world");
}

async function keepsData([machine]: Machines): Promise<void> {
  await sh(machine, "pgraft ctl token router web | pgraft router init; test -s /etc/pgraft-router/token");

  await sh(machine, docBlock("docs/start/quick-start.md#remove"));

  await sh(machine, "test ! -e /etc/pgraft-router");
  await sh(machine, `test ! -e ${PID_FILE}; test ! -e /usr/lib/pgraft`);
  assertEquals(await sh(machine, "find /usr/bin /usr/share/postgresql -name 'pgraft*' -o -lname '*/pgraft'"), "");
  await sh(machine, "ls /var/lib/pgraft/pg/PG_VERSION /etc/pgraft/pgraft.conf");
}

const STEPS = {
  "the service does not start without a valid configuration": refusesToStart,
  "bash completes the command": completes,
  "three machines form a cluster, and systemd shows their roles": formsCluster,
  "CREATE EXTENSION works, and every supported major version has the files": createsExtension,
  "ramctrl and ramd are installed": providesRamCommands,
  "PostgreSQL keeps running through a restart and a package upgrade": keepsPostgres,
  "the unit's sandbox still confines that PostgreSQL": confinesPostgres,
  "stopping the service stops PostgreSQL, and another node takes over": switchesOver,
  "the watchdog restarts a frozen agent": replacesFrozenAgent,
  "the whole cluster stops and starts": stopsAndStartsAll,
  "systemctl reload makes the node reread its configuration": reloads,
  "a purge stops the node, keeps its data, and deletes the router's token": keepsData,
};

containerTest("the Debian package runs a cluster under systemd", ["dpkg-deb"], async (t) => {
  await using packages = await createPackageFolder();
  await runInSourceTree(docBlock("docs/releasing.md#deb", { dist: packages.path }));
  await using cleanup = new AsyncDisposableStack();
  const machines = await bootThreeMachines(cleanup, packages.path, install);

  for (const [title, step] of Object.entries(STEPS)) {
    if (await t.step(title, () => step(machines))) continue;
    const logs = machines.map((machine) => sh(machine, "journalctl -u pgraft -n 40"));
    throw new Error((await Promise.all(logs)).join("\n\n"));
  }
});
