/**
 * Tests `pgraft adopt` on real Patroni clusters of three machines, while a ledger keeps writing. Each test runs one
 * table of steps, in order, on a cluster of its own.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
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

/** The shell's exit code for a process that SIGKILL has ended. */
const KILLED = 137;

/** Runs a script as the administrator on the first machine, and expects the exit `code`. */
async function operate({ machines: [{ name }] }: Site, script: string, code = 0): Promise<string> {
  const ended = await tryTool(["podman", "exec", "-u", "admin", name, "sh", "-ec", `exec 2>&1\n${script}`]);
  assertEquals(ended.code, code, ended.stdout);
  return ended.stdout;
}

/** Runs the adoption, and runs the shell command `fault` when it is about to send `step` over SSH. */
function adoptWithFault(site: Site, step: string, fault: string, code: number): Promise<string> {
  return operate(site, `pgraft adopt --yes --ssh 'ssh-with-fault ${step} "${fault}"'`, code);
}

function onAll({ machines }: Pick<Site, "machines">, script: string): Promise<string[]> {
  return Promise.all(machines.map((machine) => sh(machine, script)));
}

/** Identifies a file that a clone would recreate. A rewind is allowed: a busy machine may fail over at any time. */
function inodesOf(machines: Site["machines"]): Promise<string[]> {
  return onAll({ machines }, `cd ${PATRONI_DATA_DIR}; stat -c '%i %w %y' base/1/PG_VERSION; ls ..`);
}

async function assertNothingLost(site: Site, machines: readonly TestContainer[] = site.machines): Promise<void> {
  const { ledger } = site;
  await ledger.untilAcknowledged(10, SETTLE_LIMITS.timeoutMs);
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
  await untilOnePrimary(machines);
  await Promise.all(machines.map((machine) =>
    until(async () => {
      const rows = new Set((await query(machine, `table ${LEDGER_TABLE}`)).split("\n"));
      return acknowledged.every(({ writer, number }) => rows.has(`${writer}|${number}`)) || null;
    }, { what: "each node has every acknowledged row", ...SETTLE_LIMITS })
  ));
}

async function assertPatroniRuns(site: Site): Promise<void> {
  const { service, file } = site.layout;
  const states = await onAll(site, `systemctl is-active ${service}; systemctl is-enabled ${service}; ls /etc/pgraft`);
  assertEquals(states, Array(3).fill("active\nenabled"));

  const list = await sh(site.machines[0], `patronictl -c ${file} list`);
  assert(list.includes("Leader") && !list.includes("Maintenance"), list);
  await assertNothingLost(site);
}

/** Asserts that pgraft has replaced Patroni with the same files, settings and tags, and has lost no row. */
async function assertPgraftRuns(site: Site): Promise<void> {
  await assertNothingLost(site);
  assertEquals(await inodesOf(site.machines), site.inodes);

  const states = await onAll(site, `systemctl is-enabled ${site.layout.service} pgraft`);
  assertEquals(states, Array(3).fill("masked\nenabled"));
  for (const machine of site.machines) {
    const sql = "select current_setting('work_mem'), count(*) from pg_replication_slots where slot_name !~ '^pgraft_'";
    assertEquals(await query(machine, sql), "7MB|0");
  }

  const list = await operate(site, docBlock("docs/start/migrate.md#list"));
  assertMatch(list, /primary/);
  await onAll(
    site,
    "! journalctl -u pgraft | grep -E 'code=clone_started|code=parameters_need_restart|require a restart'",
  );
  assertMatch(await operate(site, "sudo pgraft ctl node tags 2"), /clonefrom\W+(true|yes)/);
}

const DEBIAN_STEPS: Steps = {
  "a dry run shows the plan": async (site) => {
    assertMatch(
      await operate(site, docBlock("docs/start/migrate.md#check")),
      /primary, data directory [^]*etcd3: [^]*can be adopted/,
    );
  },
  "an unreachable node aborts the adoption": async (site) => {
    const [, , lastMachine] = site.machines;
    await sh(lastMachine, "systemctl stop ssh");
    assertMatch(await operate(site, "pgraft adopt --yes", 1), /Could not run pgraft[^]*Nothing was changed/);
    await sh(lastMachine, "systemctl start ssh");
    await assertPatroniRuns(site);
  },
  "losing a node after the primary's shutdown rolls back to Patroni": async (site) => {
    assertMatch(
      await adoptWithFault(site, "stopStandby", "exit 255", 1),
      /Could not run pgraft[^]*Patroni is managing the cluster as before/,
    );
    await assertPatroniRuns(site);
  },
  "the cluster is adopted with every row, and no data is copied": async (site) => {
    const since = site.ledger.rows().length;
    assertMatch(
      await operate(site, `${docBlock("docs/start/migrate.md#adopt").trim()} --yes`),
      /from the moment that its primary first accepts writes/,
    );
    await assertPgraftRuns(site);

    const acknowledged = site.ledger.rows().slice(since).filter(({ outcome }) => outcome === "acknowledged");
    const times = acknowledged.map(({ endMs }) => endMs);
    const downtimeMs = Math.max(...times.map((ms, index) => ms - (times[index - 1] ?? ms)));
    print(`Writes stood still for ${Math.round(downtimeMs)} ms`);
  },
  "a rebooted primary starts pgraft and not Patroni, and an adopted standby takes over": async (site) => {
    const primary = await untilOnePrimary(site.machines);
    const pid = (): Promise<string> => sh(primary, "systemctl show --value -p MainPID pgraft");
    const before = await pid();

    // This keeps the container's address. It ends all processes, also its caller.
    await sh(primary, "systemctl soft-reboot").catch(() => {});
    await until(async () => !["0", before].includes(await pid()) || null, {
      what: "the machine is back",
      ...SETTLE_LIMITS,
    });

    assertNotEquals((await untilOnePrimary(site.machines)).name, primary.name);
    assertEquals(await sh(primary, `systemctl show --value -p MainPID ${site.layout.service}`), "0");
    await assertNothingLost(site);
  },
};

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

    assertMatch(
      await sh(primary, "! sudo -iu admin pgraft adopt --yes 2>&1"),
      /member that is down[^]*Nothing was changed/,
    );

    await sh(former, "systemctl start patroni");
    await assertPatroniRuns(site);
  },
  "an unreachable Raft port is detected before anything changes": async (site) => {
    assertMatch(
      await operate(site, "pgraft adopt --yes --raft-listen 127.0.0.1:7400", 1),
      /open that port[^]*Nothing was changed/,
    );
  },
  "--undo rolls back after the command was killed": async (site) => {
    await adoptWithFault(site, "stopStandby", "kill -KILL $PPID; exit", KILLED);
    assertMatch(await operate(site, "pgraft adopt --finish", 1), /interrupted before its final step/);
    await operate(site, docBlock("docs/start/migrate.md#patroni-undo"));
    await assertPatroniRuns(site);
  },
  "--finish completes the last step, and --undo is refused": async (site) => {
    assertMatch(await adoptWithFault(site, "takeOverData", "exit 255", 1), /adopt --finish/);
    assertMatch(await operate(site, "pgraft adopt --undo", 1), ADOPT.noRollback);
    await operate(site, docBlock("docs/start/migrate.md#patroni-finish"));
    await assertPgraftRuns(site);
  },
  "an adopted standby takes over from a killed primary": async (site) => {
    const primary = await untilOnePrimary(site.machines);

    await sh(primary, "mv /etc/pgraft/pgraft.conf /etc; systemctl kill --signal=KILL pgraft");
    await untilOnePrimary(site.machines.filter((machine) => machine !== primary));

    await sh(primary, "mv /etc/pgraft.conf /etc/pgraft; systemctl start pgraft");
    await untilOnePrimary(site.machines);
    await assertNothingLost(site);
  },
};

const LOST_STANDBY_STEPS: Steps = {
  "the remaining nodes start with every row, and no data is copied": async (site) => {
    const primary = await untilOnePrimary(site.machines);
    // The first machine runs the commands.
    const lost = present(site.machines.slice(1).find((machine) => machine !== primary), "a standby");
    const remaining = site.machines.filter((machine) => machine !== lost);
    const slots = (await onAll(site, "hostname")).map((host) => `'db_${host}'`).join(", ");
    await site.ledger.untilAcknowledged(10, SETTLE_LIMITS.timeoutMs);

    assertMatch(await adoptWithFault(site, "takeOverData", "exit 255", 1), /adopt --finish/);
    // Patroni and PostgreSQL are already stopped there.
    await sh(lost, "systemctl stop ssh");
    await operate(site, docBlock("docs/start/migrate.md#patroni-finish"), 1);

    // Follow the guide: remove the lost node from the member list, and start the others.
    const file = "/etc/pgraft/pgraft.conf";
    const lostAddress = await lost.address();
    const entries = (await sh(primary, `grep '^members *=' ${file}`)).match(/\d+@[\d.]+:\d+/g) ?? [];
    const members = entries.filter((entry) => !entry.includes(`@${lostAddress}:`));
    assertEquals(members.length, remaining.length);
    for (const machine of remaining) {
      await sh(machine, `sed -i 's/^members *=.*/members = ${members.join(", ")}/' ${file}`);
      await sh(machine, docBlock("docs/start/migrate.md#patroni-lost-start"));
    }
    await assertNothingLost(site, remaining);
    assertEquals(await inodesOf(site.machines), site.inodes);

    // Patroni's slots must be dropped by hand.
    for (const machine of remaining) {
      await sh(machine, docBlock("docs/start/migrate.md#patroni-lost-slots", { "'db_1', 'db_2', 'db_3'": slots }));
      assertEquals(
        await query(machine, "select count(*) from pg_replication_slots where slot_name !~ '^pgraft_'"),
        "0",
      );
    }
  },
};

/** Starts a Patroni cluster with this layout and a writing ledger, and runs the steps until one fails. */
async function runOnPatroni(t: Deno.TestContext, layout: PatroniLayout, steps: Steps): Promise<void> {
  await using packages = await createPackageFolder();
  await runInSourceTree(docBlock("docs/releasing.md#deb", { dist: packages.path }));
  await using cleanup = new AsyncDisposableStack();
  const machines = await bootThreeMachines(cleanup, packages.path, installBesidePatroni);
  await startPatroniOn(machines, layout);

  const primary = await untilOnePrimary(machines);
  await query(primary, `create table ${LEDGER_TABLE} (writer int, number int)`);
  await sh(primary, `patronictl -c ${layout.file} edit-config --force -p work_mem=7MB`);
  await Promise.all(
    machines.map((machine) =>
      until(async () => await query(machine, "show work_mem") === "7MB" || null, {
        what: "Patroni has set work_mem",
        ...SETTLE_LIMITS,
      })
    ),
  );

  const hosts = await Promise.all(machines.map(async (machine) => ({ host: await machine.address(), port: 5432 })));
  await using ledger = startLedger({ hosts, everyMs: 20, connectMs: 2000 });
  const site = { machines, layout, ledger, inodes: await inodesOf(machines) };

  for (const [title, step] of Object.entries(steps)) {
    if (await t.step(title, () => step(site))) continue;
    throw new Error((await onAll(site, `journalctl -u pgraft -u ${layout.service} -n 40`)).join("\n\n"));
  }
}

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
  (t) => runOnPatroni(t, PLAIN_LAYOUT, LOST_STANDBY_STEPS),
);
