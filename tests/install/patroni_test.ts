/**
 * Tests `pgraft adopt` on real Patroni clusters of three machines. The command runs on the first machine, and sends
 * each of its stages to the others over SSH. Meanwhile a "ledger" keeps inserting rows, and remembers which were
 * acknowledged.
 *
 * Each test runs one table of steps, in order, on a cluster of its own. `sh()` runs a script as root and rejects if it
 * fails. `operate()` runs one as the administrator of the first machine, and expects an exit code, by default 0.
 * `docBlock()` returns a named code block of a guide, with the given texts replaced.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals, assertNotMatch } from "@std/assert";
import { present } from "../../base/mod.ts";
import { print } from "../kits/base/print.ts";
import { containerTest, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { type Ledger, LEDGER_TABLE, startLedger } from "../kits/postgres/mod.ts";
import { tryTool } from "../kits/programs.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";
import {
  DEBIAN_LAYOUT,
  installBesidePatroni,
  PATRONI_DATA_DIR,
  type PatroniLayout,
  PLAIN_LAYOUT,
  queryOnMachine as query,
  SETTLE_LIMITS,
  startPatroniOn,
  untilOnePrimary,
} from "./patroni_machines.ts";
import { bootThreeMachines, runOnMachine as sh } from "./systemd_machines.ts";
import { ADOPT } from "../wording/patterns/adopt.ts";

interface Site {
  readonly machines: readonly [TestContainer, TestContainer, TestContainer];
  readonly layout: PatroniLayout;
  readonly ledger: Ledger;
  /** Identifies each machine's data files before the adoption. See {@linkcode inodesOf}. */
  readonly inodes: readonly string[];
}

type Steps = Readonly<Record<string, (site: Site) => Promise<void>>>;

/** The exit code of a failed command. */
const FAILED = 1;
/** The shell's exit code for a process that SIGKILL has ended. */
const KILLED = 137;
/** The main PID that systemd shows for a stopped service. */
const NOT_RUNNING = "0";

/** The stage that follows the primary's shutdown. Up to here, an adoption can be rolled back. */
const AFTER_PRIMARY_SHUTDOWN = "stopStandby";
/** The stage that hands the data directories to pgraft. From here on, an adoption can only be finished. */
const FINAL_STAGE = "takeOverData";

/** Shell commands that run in place of ssh, and how `pgraft adopt` then exits. */
const SSH_FAILS = { script: "exit 255", code: FAILED };
const COMMAND_IS_KILLED = { script: "kill -KILL $PPID; exit", code: KILLED };

/** Enough new rows to show that the ledger is writing. */
const SOME_ROWS = 10;
const COUNT_PATRONI_SLOTS = "select count(*) from pg_replication_slots where slot_name !~ '^pgraft_'";

/** What must be true after every completed adoption. */
const ADOPTED_STEPS: Steps = {
  "the adoption has kept each machine's data files": async (site) => {
    assertEquals(await inodesOf(site.machines), site.inodes);
  },
  "the adoption has replaced Patroni's service with pgraft's": async (site) => {
    const states = await onAll(site, `systemctl is-enabled ${site.layout.service} pgraft`);

    // The first line is the state of Patroni's service, and the second that of pgraft's.
    assertEquals(states, site.machines.map(() => "masked\nenabled"));
  },
  "the adoption has kept a parameter that was set through Patroni": async ({ machines }) => {
    // Before the steps, `patronictl edit-config` has set this value.
    for (const machine of machines) assertEquals(await query(machine, "show work_mem"), "7MB");
  },
  "the adoption has dropped Patroni's slots": async ({ machines }) => {
    for (const machine of machines) assertEquals(await query(machine, COUNT_PATRONI_SLOTS), "0");
  },
  "the adopted cluster reports its primary": async (site) => {
    // Runs `pgraft ctl status`.
    assertMatch(await operate(site, docBlock("docs/start/migrate.md#list")), /primary/);
  },
  "no adopted node has needed a clone or a restart": async (site) => {
    await onAll(
      site,
      "! journalctl -u pgraft | grep -E 'code=clone_started|code=parameters_need_restart|require a restart'",
    );
  },
  "the adoption has kept a tag from Patroni's configuration": async (site) => {
    // Each member's Patroni file has `tags: {clonefrom: true}`.
    assertMatch(await operate(site, "sudo pgraft ctl node tags 2"), /clonefrom\W+(true|yes)/);
  },
};

/** Debian's layout has PostgreSQL's configuration in /etc, TLS, and synchronous commits. */
const DEBIAN_STEPS: Steps = {
  "a dry run shows the plan": async (site) => {
    // Runs `pgraft adopt --dry-run`.
    const output = await operate(site, docBlock("docs/start/migrate.md#check"));

    assertMatch(output, /primary, data directory [^]*etcd3: [^]*can be adopted/);
  },
  "an unreachable node aborts the adoption": async (site) => {
    const [, , lastMachine] = site.machines;
    await sh(lastMachine, "systemctl stop ssh");

    const output = await operate(site, "pgraft adopt --yes", FAILED);

    assertMatch(output, /Could not run pgraft[^]*Nothing was changed/);
    await sh(lastMachine, "systemctl start ssh");
    await assertPatroniRuns(site);
  },
  "losing a node after the primary's shutdown rolls back to Patroni": async (site) => {
    const output = await adoptWithFault(site, AFTER_PRIMARY_SHUTDOWN, SSH_FAILS);

    assertMatch(output, /Could not run pgraft[^]*Patroni is managing the cluster as before/);
    await assertPatroniRuns(site);
  },
  "the cluster is adopted with every row": async (site) => {
    const firstRow = site.ledger.rows().length;

    // Runs `pgraft adopt`.
    const output = await operate(site, `${docBlock("docs/start/migrate.md#adopt").trim()} --yes`);

    assertMatch(output, /from the moment that its primary first accepts writes/);
    await assertNothingLost(site);
    printDowntime(site, firstRow);
  },
  ...ADOPTED_STEPS,
  "an adopted standby takes over from a rebooted primary": async (site) => {
    const former = await untilOnePrimary(site.machines);

    await reboot(former);

    const primary = await untilOnePrimary(site.machines);
    assertNotEquals(primary.name, former.name);
    await assertNothingLost(site);
  },
  "the reboot has not started Patroni": async (site) => {
    const pids = await onAll(site, `systemctl show --value -p MainPID ${site.layout.service}`);

    assertEquals(pids, site.machines.map(() => NOT_RUNNING));
  },
};

/** The plain layout has PostgreSQL's configuration in the data directory, and asynchronous replication. */
const PLAIN_STEPS: Steps = {
  "a former primary that Patroni no longer lists aborts the adoption": async (site) => {
    const former = await untilOnePrimary(site.machines);
    const others = site.machines.filter((machine) => machine !== former);
    await sh(former, "systemctl stop patroni");
    const primary = await untilOnePrimary(others);
    await until(async () => {
      const list = await sh(primary, `patronictl -c ${site.layout.file} list -f json`);
      return JSON.parse(list).length === others.length || null;
    }, { what: "Patroni has forgotten the member", ...SETTLE_LIMITS });

    const error = await sh(primary, "! sudo -iu admin pgraft adopt --yes 2>&1");

    assertMatch(error, /member that is down[^]*Nothing was changed/);
    await sh(former, "systemctl start patroni");
    await assertPatroniRuns(site);
  },
  "an unreachable Raft port is detected before anything changes": async (site) => {
    // The other machines cannot reach a port on the loopback interface.
    const output = await operate(site, "pgraft adopt --yes --raft-listen 127.0.0.1:7400", FAILED);

    assertMatch(output, /open that port[^]*Nothing was changed/);
  },
  "--finish is refused after the command was killed before its final stage": async (site) => {
    await adoptWithFault(site, AFTER_PRIMARY_SHUTDOWN, COMMAND_IS_KILLED);

    const output = await operate(site, "pgraft adopt --finish", FAILED);

    assertMatch(output, /interrupted before its final step/);
  },
  "--undo rolls that adoption back": async (site) => {
    await operate(site, docBlock("docs/start/migrate.md#patroni-undo"));

    await assertPatroniRuns(site);
  },
  "a failure in the final stage suggests --finish": async (site) => {
    assertMatch(await adoptWithFault(site, FINAL_STAGE, SSH_FAILS), /adopt --finish/);
  },
  "--undo is refused for that adoption": async (site) => {
    assertMatch(await operate(site, "pgraft adopt --undo", FAILED), ADOPT.noRollback);
  },
  "--finish completes that adoption with every row": async (site) => {
    await operate(site, docBlock("docs/start/migrate.md#patroni-finish"));

    await assertNothingLost(site);
  },
  ...ADOPTED_STEPS,
  "an adopted standby takes over from a killed primary": async (site) => {
    const primary = await untilOnePrimary(site.machines);

    // Without its configuration, the node stays down although systemd restarts it.
    await sh(primary, "mv /etc/pgraft/pgraft.conf /etc; systemctl kill --signal=KILL pgraft");
    await untilOnePrimary(site.machines.filter((machine) => machine !== primary));
    await sh(primary, "mv /etc/pgraft.conf /etc/pgraft; systemctl start pgraft");

    await untilOnePrimary(site.machines);
    await assertNothingLost(site);
  },
};

containerTest(
  "a Patroni cluster with Debian's layout is adopted while clients write",
  ["dpkg-deb"],
  (t) => runOnPatroni(t, DEBIAN_LAYOUT, DEBIAN_STEPS),
);

containerTest(
  "an interrupted adoption is undone or finished while clients write",
  ["dpkg-deb"],
  (t) => runOnPatroni(t, PLAIN_LAYOUT, PLAIN_STEPS),
);

containerTest(
  "an adoption continues without a standby that is lost in its final step",
  ["dpkg-deb"],
  (t) => runOnPatroni(t, PLAIN_LAYOUT, createLostStandbySteps()),
);

/** Steps in which one standby is lost permanently. It is never the first machine, which runs the commands. */
function createLostStandbySteps(): Steps {
  let remaining: readonly TestContainer[] = [];
  return {
    "the remaining nodes start with every row after --finish has failed": async (site) => {
      const primary = await untilOnePrimary(site.machines);
      const [, ...candidates] = site.machines;
      const lost = present(candidates.find((machine) => machine !== primary), "a standby");
      remaining = site.machines.filter((machine) => machine !== lost);
      await site.ledger.untilAcknowledged(SOME_ROWS, SETTLE_LIMITS.timeoutMs);
      assertMatch(await adoptWithFault(site, FINAL_STAGE, SSH_FAILS), /adopt --finish/);
      // Patroni and PostgreSQL are already stopped there.
      await sh(lost, "systemctl stop ssh");
      await operate(site, docBlock("docs/start/migrate.md#patroni-finish"), FAILED);

      await startWithout(lost, remaining);

      await assertNothingLost(site, remaining);
    },
    "each machine has kept its data files": async (site) => {
      assertEquals(await inodesOf(site.machines), site.inodes);
    },
    "the guide's statement drops Patroni's slots": async (site) => {
      const slots = (await onAll(site, "hostname")).map((host) => `'db_${host}'`).join(", ");

      for (const machine of remaining) {
        await sh(machine, docBlock("docs/start/migrate.md#patroni-lost-slots", { "'db_1', 'db_2', 'db_3'": slots }));

        assertEquals(await query(machine, COUNT_PATRONI_SLOTS), "0");
      }
    },
  };
}

/** Starts a Patroni cluster with this layout and a writing ledger, and runs the steps until one fails. */
async function runOnPatroni(t: Deno.TestContext, layout: PatroniLayout, steps: Steps): Promise<void> {
  await using packages = await createPackageFolder();
  // Builds the Debian package.
  await runInSourceTree(docBlock("docs/releasing.md#deb", { dist: packages.path }));
  await using cleanup = new AsyncDisposableStack();
  const machines = await bootThreeMachines(cleanup, packages.path, installBesidePatroni);
  await startPatroniOn(machines, layout);

  const primary = await untilOnePrimary(machines);
  await query(primary, `create table ${LEDGER_TABLE} (writer int, number int)`);
  await setWorkMem(machines, primary, layout);

  const hosts = await Promise.all(machines.map(async (machine) => ({ host: await machine.address(), port: 5432 })));
  await using ledger = startLedger({ hosts, everyMs: 20, connectMs: 2000 });
  const site = { machines, layout, ledger, inodes: await inodesOf(machines) };

  for (const [title, step] of Object.entries(steps)) {
    if (await t.step(title, () => step(site))) continue;
    throw new Error((await onAll(site, `journalctl -u pgraft -u ${layout.service} -n 40`)).join("\n\n"));
  }
}

/** Runs a script as the administrator on the first machine, and expects the exit `code`. */
async function operate({ machines: [{ name }] }: Site, script: string, code = 0): Promise<string> {
  const ended = await tryTool(["podman", "exec", "-u", "admin", name, "sh", "-ec", `exec 2>&1\n${script}`]);
  assertEquals(ended.code, code, ended.stdout);
  return ended.stdout;
}

/** Runs the adoption with an ssh that has this fault when it is about to send `stage`. */
function adoptWithFault(site: Site, stage: string, fault: { script: string; code: number }): Promise<string> {
  return operate(site, `pgraft adopt --yes --ssh 'ssh-with-fault ${stage} "${fault.script}"'`, fault.code);
}

function onAll({ machines }: Pick<Site, "machines">, script: string): Promise<string[]> {
  return Promise.all(machines.map((machine) => sh(machine, script)));
}

/** Identifies a file that a clone would recreate. A rewind is allowed: a busy machine may fail over at any time. */
function inodesOf(machines: Site["machines"]): Promise<string[]> {
  return onAll({ machines }, `cd ${PATRONI_DATA_DIR}; stat -c '%i %w %y' base/1/PG_VERSION; ls ..`);
}

/** Asserts that the ledger still writes, and that each of these machines has every acknowledged row. */
async function assertNothingLost(site: Site, machines: readonly TestContainer[] = site.machines): Promise<void> {
  const { ledger } = site;
  await ledger.untilAcknowledged(SOME_ROWS, SETTLE_LIMITS.timeoutMs);
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
  await untilOnePrimary(machines);
  await Promise.all(machines.map((machine) =>
    until(async () => {
      const rows = new Set((await query(machine, `table ${LEDGER_TABLE}`)).split("\n"));
      return acknowledged.every(({ writer, number }) => rows.has(`${writer}|${number}`)) || null;
    }, { what: "each node has every acknowledged row", ...SETTLE_LIMITS })
  ));
}

/** Asserts that Patroni manages the cluster as before, that pgraft has no configuration, and that no row is lost. */
async function assertPatroniRuns(site: Site): Promise<void> {
  const { service, file } = site.layout;
  for (const machine of site.machines) {
    assertEquals(await sh(machine, `systemctl is-active ${service}`), "active");
    assertEquals(await sh(machine, `systemctl is-enabled ${service}`), "enabled");
    assertEquals(await sh(machine, "ls /etc/pgraft"), "");
  }

  const members = await sh(site.machines[0], `patronictl -c ${file} list`);
  assertMatch(members, /Leader/);
  // patronictl shows "Maintenance mode" while a cluster is paused.
  assertNotMatch(members, /Maintenance/);
  await assertNothingLost(site);
}

/** Prints the longest gap between two acknowledged rows, of those from this index on. */
function printDowntime({ ledger }: Site, firstRow: number): void {
  const acknowledged = ledger.rows().slice(firstRow).filter(({ outcome }) => outcome === "acknowledged");
  const times = acknowledged.map(({ endMs }) => endMs);
  const downtimeMs = Math.max(...times.map((ms, index) => ms - (times[index - 1] ?? ms)));
  print(`Writes stood still for ${Math.round(downtimeMs)} ms`);
}

/** Reboots a machine without changing its address, and waits until pgraft runs again. */
async function reboot(machine: TestContainer): Promise<void> {
  const pgraftPid = (): Promise<string> => sh(machine, "systemctl show --value -p MainPID pgraft");
  const before = await pgraftPid();
  // This ends all processes, including its caller.
  await sh(machine, "systemctl soft-reboot").catch(() => {});
  await until(async () => {
    const pid = await pgraftPid();
    return (pid !== NOT_RUNNING && pid !== before) || null;
  }, { what: "the machine is back", ...SETTLE_LIMITS });
}

/** Follows the guide: removes the lost machine from each remaining one's member list, and starts pgraft there. */
async function startWithout(lost: TestContainer, remaining: readonly TestContainer[]): Promise<void> {
  const file = "/etc/pgraft/pgraft.conf";
  const lostAddress = await lost.address();
  // Each entry is ID@ADDRESS:PORT, and all machines have the same list.
  const line = await sh(present(remaining[0], "a machine"), `grep '^members *=' ${file}`);
  const entries = line.match(/\d+@[\d.]+:\d+/g) ?? [];
  const members = entries.filter((entry) => !entry.includes(`@${lostAddress}:`));
  assertEquals(members.length, remaining.length);

  for (const machine of remaining) {
    await sh(machine, `sed -i 's/^members *=.*/members = ${members.join(", ")}/' ${file}`);
    // Enables and restarts pgraft's service.
    await sh(machine, docBlock("docs/start/migrate.md#patroni-lost-start"));
  }
}

/** Changes a parameter through Patroni, so that the steps can see whether the adoption keeps it. */
async function setWorkMem(machines: Site["machines"], primary: TestContainer, layout: PatroniLayout): Promise<void> {
  await sh(primary, `patronictl -c ${layout.file} edit-config --force -p work_mem=7MB`);
  for (const machine of machines) {
    await until(async () => await query(machine, "show work_mem") === "7MB" || null, {
      what: "Patroni has set work_mem",
      ...SETTLE_LIMITS,
    });
  }
}
