/**
 * Tests compatibility with the programs that pgraft replaces: the daemon ramd, its client ramctrl, and Patroni.
 *
 * `run(script, exitCode = 0)` runs a shell script, asserts its exit code and returns its output. `docBlock()` reads a
 * script from the documentation. The steps share a directory and run in order: the first creates the link `ramd`.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists, sendSignal } from "../../../base/mod.ts";
import { freePort } from "../../kits/base/ports.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { openInitShell } from "../../kits/nodes/init_kit.ts";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { processesNaming } from "../../kits/postgres/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const EXIT_FAILURE = 1;

/** Makes `pgraft` the launcher script of the packages, which passes on the name that it was invoked under. */
async function installLauncher(root: string): Promise<void> {
  const launcher = await Deno.readTextFile(join(REPOSITORY_ROOT, "deploy/packaging/launcher.sh"));
  await Deno.writeTextFile(join(root, "pgraft"), launcher.replace("@FLAGS@", ""));
  // The launcher calls `deno run BUNDLE ...`. This stub drops the first two arguments, and runs the program under test.
  const program = [Deno.execPath(), ...RUN_PGRAFT].map((word) => `'${word}'`).join(" ");
  await Deno.writeTextFile(join(root, "deno"), `#!/bin/sh\nshift 2\nexec ${program} "$@"\n`, { mode: 0o755 });
}

/** Writes ramd.conf for a single node without PostgreSQL. Its `novelty` is a key that neither program knows. */
async function writeRamdConfig(root: string): Promise<{ apiPort: number; pidFile: string }> {
  const apiPort = freePort();
  const pidFile = join(root, "data/ramd.pid");
  const text = `node_id = 1
cluster_size = 1
hostname = 127.0.0.1
raft_bind_address = 127.0.0.1
rale_port = ${freePort()}
http_port = ${apiPort}
raft_data_dir = ${root}/data
postgresql_integration_enabled = false
pid_file = ${pidFile}
novelty = 1
`;
  await Deno.writeTextFile(join(root, "ramd.conf"), text, { mode: 0o644 });
  return { apiPort, pidFile };
}

Deno.test("pgraft in the place of other programs", async (t) => {
  await using shell = await openInitShell();
  const { root, run } = shell;
  await installLauncher(root);
  const { apiPort, pidFile } = await writeRamdConfig(root);
  const startDaemon = `ramd start -Dc ${root}/ramd.conf -l notice -L ${root}/data/log`;
  // The daemon would outlive a failed step.
  using cleanup = new DisposableStack();
  cleanup.defer(() => processesNaming(root).forEach((pid) => sendSignal(pid, "SIGKILL")));

  await t.step("invoked as ramd, it warns about an unknown key in ramd.conf", async () => {
    // The script links `ramd` to pgraft, and runs `ramd --config ramd.conf --check`. The unknown key is `novelty`.
    assertMatch(await run(docBlock("docs/start/migrate.md#link")), /Ignoring novelty/);
  });

  await t.step("ramd rejects an unknown option", async () => {
    assertMatch(await run("ramd -c ramd.conf --novelty", EXIT_FAILURE), /Unknown option/);
  });

  await t.step("ramd -D starts one daemon, and refuses to start a second", async () => {
    await run(startDaemon);

    assertMatch(await run(startDaemon, EXIT_FAILURE), /already running/);
  });

  await t.step("the daemon listens on the http_port of ramd.conf", async () => {
    const response = await until(() => fetch(`http://127.0.0.1:${apiPort}/livez`), { what: "the node answers" });

    assertEquals(response.status, 200, await response.text());
  });

  await t.step("the daemon writes its warnings to the log file that -L names", async () => {
    assertMatch(await Deno.readTextFile(join(root, "data/log")), /novelty/);
  });

  await t.step("the daemon can be stopped through its PID file", async () => {
    await run(`kill $(cat ${pidFile})`);

    await until(async () => assert(!await pathExists(pidFile)), { what: "the node has stopped" });
  });

  await t.step("invoked as ramctrl, it runs ctl", async () => {
    assertMatch(await run("ln -s pgraft ramctrl; ramctrl status --help"), /ctl status/);
  });

  await t.step("import converts ramd.conf", async () => {
    // The script runs `pgraft import ramd.conf`, and validates the result with `pgraft serve --check`.
    await run(docBlock("docs/start/migrate.md#ram-import"));
  });

  await t.step("import converts patroni.yml without leaving manual steps", async () => {
    await run("echo 'scope: shop' >patroni.yml");

    // The script runs `pgraft import patroni.yml`, and writes the result to pgraft.conf.
    await run(docBlock("docs/start/migrate.md#import"));

    const converted = await Deno.readTextFile(join(root, "pgraft.conf"));
    // Patroni's scope is the name of the cluster.
    assertMatch(converted, /name = shop/);
    assert(!converted.includes("To do"), converted);
  });
});
