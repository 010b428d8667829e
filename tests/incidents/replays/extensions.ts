import { assertEquals, assertNotEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { connectPostgres } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { outcomeOf, switchOver } from "../faults.ts";
import type { Replays } from "../replay.ts";
import type { Host } from "../testbed/host.ts";
import { waitFor } from "../testbed/testbed.ts";

const ORACLE_HOME = "/opt/oracle";
/** With default settings, pg_stat_statements first collects garbage when its query texts exceed 10 MB. */
const LONG_QUERY_BYTES = 12_000_000;
const CRASHES = 4;

function readOracleHome(host: Host): Promise<string> {
  return host.sql(`
    create temporary table variable (value text);
    copy variable from program 'printenv ORACLE_HOME';
    table variable`);
}

export const REPLAYS: Replays = {
  "extensions/extension-needs-environment": {
    prepare: (host) => host.sh(`echo ORACLE_HOME=${ORACLE_HOME} >>/etc/default/pgraft`),
    initFlags: () => "--postgresql-pass-environment ORACLE_HOME",
    run: async (scene) => {
      const { testbed, primary } = scene;
      const findVariable = "grep -z ^ORACLE_HOME= /proc/$(</run/pgraft.pid)/environ";
      await scene.verifyFault("the service has the variable", () => primary.sh(findVariable));
      assertEquals(await readOracleHome(primary), ORACLE_HOME);
      assertEquals(await readOracleHome(await switchOver(testbed)), ORACLE_HOME);
    },
  },

  "extensions/stat-statements-stall": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      using untracked = await primary.connect();
      await untracked.query("set pg_stat_statements.track = none");
      using collector = await primary.connect();
      await collector.query("set log_min_duration_statement = -1");
      const [pid] = (await collector.query("select pg_backend_pid()")).rows;

      // Garbage collection truncates the file of query texts while it holds the extension's exclusive lock.
      await primary.spawn(`exec strace -p ${pid} -e trace=ftruncate -e inject=ftruncate:delay_enter=5s`);
      await waitFor("strace is attached", () => primary.sh(`grep 'TracerPid:.[1-9]' /proc/${pid}/status`));
      const comment = "x".repeat(LONG_QUERY_BYTES);
      const collected = outcomeOf(() => collector.query(`select /* ${comment} */ from pg_am, pg_language`));
      const waiters = "select pid from pg_stat_activity where wait_event = 'pg_stat_statements'";
      await scene.verifyFault("queries wait for the lock", async () => (await untracked.query(waiters)).rows.length);
      assertEquals(await collected, "ok");
      await scene.hold();
      assertEquals((await testbed.primary()).name, primary.name);
    },
  },

  "extensions/extension-blocks-shutdown": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      await primary.sql("create extension pg_prewarm");
      await primary.sql("select autoprewarm_start_worker()");
      const { pid } = await waitFor("the worker runs", () => primary.processes(/autoprewarm/)[0]);
      await primary.sh(`kill -STOP ${pid}`);
      await scene.verifyFault("the worker hangs", async () => await primary.sh(`ps -o state= ${pid}`) === "T");
      assertNotEquals((await switchOver(testbed)).name, primary.name);
    },
  },

  "extensions/extension-segfaults": {
    run: async (scene) => {
      for (let crash = 1; crash <= CRASHES; crash++) {
        // The extension does not wait until the former primary has rejoined, so a crash may interrupt its rewind.
        const primary = await scene.testbed.primary();
        using session = await connectPostgres({ address: primary.router });
        const [pid] = (await session.query("select pg_backend_pid()")).rows;
        await primary.sh(`kill -SEGV ${pid}`);
        await scene.verifyFault(
          `crash ${crash} on ${primary.name}`,
          () => primary.serverLog().includes(`(PID ${pid}) was terminated by signal 11`),
        );
        await scene.expectWrites();
      }
    },
  },

  "extensions/preload-library-unloadable": {
    run: async (scene) => {
      const { primary } = scene;
      const newBinDir = present(Deno.env.get("TEST_NEW_BIN_DIR"), "a newer PostgreSQL");
      const newLibDir = (await runTool([`${newBinDir}/pg_config`, "--pkglibdir"])).trim();
      const library = `${await primary.sh("pg_config --pkglibdir")}/pg_stat_statements.so`;
      // Like a package manager, this leaves the file that the running server has mapped intact.
      await primary.sh(`mv ${library} ${library}.old; install ${newLibDir}/pg_stat_statements.so ${library}`);
      await primary.spawn(`pgraft ctl restart ${primary.name} --in-place --yes`);
      await scene.verifyFault(
        "PostgreSQL cannot load the library",
        () => /library .*pg_stat_statements\.so/.test(primary.serverLog() + primary.log()),
      );
      await scene.expectWrites();
      await scene.expectFinding(/pg_stat_statements/);
      await primary.sh(`mv ${library}.old ${library}`);
    },
  },
};
