/**
 * Tests promotions under adverse conditions.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { historyFileName } from "../../../pg/instance/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys, testUnderLoad } from "../../kits/postgres/fault_test_kit.ts";
import { runTool } from "../../kits/programs.ts";

testUnderLoad("R19: a promotion that outlasts its timeout is not aborted", {
  size: 1,
  parameters: { archive_mode: "on", archive_command: "true" },
}, async ({ cluster, before: { primary, epoch } }) => {
  // A promotion creates this file right after the history of its timeline. A pipe blocks that until it is read.
  // The timelines of consecutive epochs are 4 apart.
  const timeline = present((await cluster.view()).primary, "a primary").timeline + 4;
  const pipe = join(primary.dataDir, "pg_wal/archive_status", `${historyFileName(timeline)}.ready`);
  await runTool(["mkfifo", "-m", "666", pipe]);

  primary.killPostmaster();
  await untilLogged(primary, /was not promoted within/);

  await Deno.readFile(pipe);
  assertEquals((await cluster.untilWritable(epoch)).epoch, epoch + 1);
});

testUnderLoad(
  "a failover succeeds whatever output formats are set for the superuser",
  {},
  async ({ cluster, before: { primary, epoch } }) => {
    const settings = [
      "datestyle = 'German'",
      "intervalstyle = 'iso_8601'",
      "timezone = 'Asia/Kathmandu'",
      "bytea_output = 'escape'",
      "extra_float_digits = -15",
      "client_encoding = 'LATIN1'",
    ];
    for (const setting of settings) await primary.query(`alter role postgres set ${setting}`);

    // The settings take effect in the agents' new sessions.
    for (const standby of await bothStandbys(cluster)) {
      await standby.killAgent();
      standby.restart();
    }
    await cluster.settled();

    await primary.kill();
    assertEquals((await cluster.untilWritable(epoch)).epoch, epoch + 1);
    primary.restart();
  },
);

testUnderLoad(
  "R37: a standby with no free connection slot is promoted, and all nodes accept connections again",
  {},
  async ({ cluster, before: { primary, epoch } }) => {
    const standbys = await bothStandbys(cluster);
    using sessions = new DisposableStack();
    for (const standby of standbys) {
      // Superusers take the reserved connections too, and those of the agent.
      const first = sessions.use(await standby.connect());
      const connectUntilRejected = async (): Promise<void> => {
        for (;;) sessions.use(await standby.connect());
      };
      await connectUntilRejected().catch(() => {});
      // The agent connects over the Unix socket, for which client_port is -1.
      await first.query("select pg_terminate_backend(pid) from pg_stat_activity where client_port = -1");
      await connectUntilRejected().catch(() => {});
    }

    await primary.kill();
    assert((await cluster.untilWritable(epoch)).primary !== primary);

    sessions.dispose();
    primary.restart();
    await cluster.settled();
    for (const standby of await cluster.standbys()) {
      await standby.query("select");
    }
  },
);

testUnderLoad(
  "R49: the old primary returns and takes over from a standby whose promotion keeps failing",
  {},
  async ({ cluster, before: { primary, epoch } }) => {
    const [broken, behind] = await bothStandbys(cluster);
    await behind.kill();
    await primary.query("create table only_on_one_standby ()");

    // A promotion fails if it cannot write to pg_wal.
    const walDirectory = join(broken.dataDir, "pg_wal");
    await Deno.chmod(walDirectory, 0o500);
    await primary.kill();
    behind.restart();
    await until(async () => (await cluster.history()).filter(({ to }) => to === broken.id).length >= 2 || null, {
      what: "the only standby with all commits has won twice",
    });

    primary.restart();
    assert((await cluster.untilWritable(epoch)).primary !== broken);
    await Deno.chmod(walDirectory, 0o700);
  },
);
