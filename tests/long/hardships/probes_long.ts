import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { CAN_MOUNT, mountDisk } from "../../kits/base/disk.ts";
import { giveToNodes, until } from "../../kits/nodes/mod.ts";
import { endAllIn } from "../../kits/postgres/cluster.ts";
import { bothStandbys, reportGap, testUnderLoad, untilTrouble } from "../../kits/postgres/hardship_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, underLoad } from "../../kits/postgres/scenario_kit.ts";

const asRoot = CAN_MOUNT ? Deno.test : Deno.test.ignore;

async function run(command: string, ...args: string[]): Promise<void> {
  const { success, stderr } = await new Deno.Command(command, { args }).output();
  assert(success, `${command}: ${new TextDecoder().decode(stderr)}`);
}

/** A file system that can be frozen. */
async function mountExt4(): Promise<AsyncDisposable & { readonly path: string }> {
  const root = await Deno.makeTempDir();
  const [image, path] = [join(root, "image"), join(root, "disk")];
  await Deno.mkdir(path);
  await run("mkfs.ext4", "-q", image, "400M");
  await run("mount", "-o", "loop", image, path);
  await giveToNodes(root);
  return {
    path,
    async [Symbol.asyncDispose](): Promise<void> {
      await endAllIn(path);
      await run("umount", path);
      await Deno.remove(root, { recursive: true });
    },
  };
}

async function failsOverWhileFrozen({ cluster, before }: FaultUnderLoad, disk: string): Promise<void> {
  await run("fsfreeze", "--freeze", disk);
  const sinceMs = performance.now();
  try {
    await cluster.opened(before.epoch);
    await Deno.stdout.write(new TextEncoder().encode(`open after ${Math.round(performance.now() - sinceMs)} ms\n`));
  } finally {
    await run("fsfreeze", "--unfreeze", disk);
  }
}

asRoot("R9: a primary whose data disk hangs is replaced, with its WAL and pgraft's files elsewhere", async () => {
  await using disk = await mountExt4();
  await using walDisk = await mountDisk(512);
  const flags = { "postgresql-data-dir": join(disk.path, "pg"), "postgresql-wal-dir": walDisk.path };
  await withPgCluster(
    { flagsOf: (id) => id === 1 ? flags : {} },
    (cluster) =>
      underLoad(cluster, async (scenario) => {
        assertEquals(scenario.before.primary.id, 1);
        await failsOverWhileFrozen(scenario, disk.path);
      }, "light"),
  );
});

asRoot("R9: a primary whose tablespace hangs is replaced", async () => {
  await using disk = await mountExt4();
  await withPgCluster({}, (cluster) =>
    underLoad(cluster, async (scenario) => {
      // The servers share a machine, so only the primary gets the link.
      const link = join(scenario.before.primary.dataDir, "pg_tblspc/99999");
      await Deno.symlink(disk.path, link);
      await failsOverWhileFrozen(scenario, disk.path);
      await Deno.remove(link);
    }, "light"));
});

function limitProcesses(node: PgNode, soft: string): Promise<void> {
  const { uid } = Deno.statSync(node.dataDir);
  const limit = ["prlimit", `--pid=${present(node.postmaster(), "a postmaster")}`, `--nproc=${soft}:`];
  return Deno.uid() === 0
    ? run("setpriv", `--reuid=${uid}`, `--regid=${Deno.statSync(node.dataDir).gid}`, "--clear-groups", ...limit)
    : run("env", ...limit);
}

testUnderLoad(
  "R9: a postmaster that can't fork does not count as answering",
  {},
  async ({ cluster, ledger, before }) => {
    const [standby] = await bothStandbys(cluster);
    await limitProcesses(standby, "1");
    await untilTrouble(cluster, standby, /can't fork/);
    await limitProcesses(standby, "4000");
    const sinceMs = performance.now();
    await limitProcesses(before.primary, "1");
    await cluster.opened(before.epoch);
    await reportGap(ledger, sinceMs, "a primary that can't fork");
    assertMatch(JSON.stringify(await cluster.history()), /could not fork/);
  },
);

testUnderLoad("R41: a standby that has received invalid WAL streams again", {}, async ({ cluster, ledger, before }) => {
  const { primary, epoch } = before;
  // The walsenders read zeros from a new file, while the server goes on writing to the one that it has open.
  const [standby] = await bothStandbys(cluster);
  standby.freezePostgres();
  await ledger.untilAcknowledged(10);
  await primary.query(
    `select pg_terminate_backend(pid) from pg_stat_replication where application_name like 'pgraft\\_${standby.id}\\_%'`,
  );
  await ledger.untilAcknowledged(10);
  const name = (await primary.query("select pg_walfile_name(pg_current_wal_lsn())")).rows[0]?.[0] ?? "";
  const wal = join(primary.dataDir, "pg_wal");
  assert((await listNames(wal)).includes(name));
  const { size } = await Deno.stat(join(wal, name));
  await Deno.rename(join(wal, name), join(wal, "aside"));
  await run("truncate", "-s", String(size), join(wal, name));
  await giveToNodes(join(wal, name));
  standby.thaw();
  await until(
    () => /invalid (record length|magic number)/.test(standby.serverLog().split("terminating").at(-1) ?? "") || null,
    {
      what: "the standby has invalid WAL",
    },
  );
  await Deno.rename(join(wal, "aside"), join(wal, name));
  await ledger.untilAcknowledged(10);
  assertEquals((await cluster.settled()).epoch, epoch);
});
