/**
 * Tests compatibility with the programs that pgraft replaces: ramd, ramctrl and Patroni. `run(script, exitCode)` runs
 * a shell script, and `docBlock()` reads one from the documentation.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists, sendSignal } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { openInitShell } from "../../kits/nodes/init_kit.ts";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { processesNaming } from "../../kits/postgres/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** Makes `pgraft` the packages' launcher. Its `deno` runs the program under test in place of the bundle. */
async function installLauncher(root: string): Promise<void> {
  const launcher = await Deno.readTextFile(join(REPOSITORY_ROOT, "deploy/packaging/launcher.sh"));
  await Deno.writeTextFile(join(root, "pgraft"), launcher.replace("@FLAGS@", ""));
  const program = [Deno.execPath(), ...RUN_PGRAFT].map((word) => `'${word}'`).join(" ");
  await Deno.writeTextFile(join(root, "deno"), `#!/bin/sh\nshift 2\nexec ${program} "$@"\n`, { mode: 0o755 });
}

Deno.test("pgraft accepts the command names and configuration files of other programs", async (t) => {
  await using shell = await openInitShell();
  const { root, run } = shell;
  await installLauncher(root);
  const [raft, api] = allocatePorts(2);
  const pidFile = join(root, "data/ramd.pid");
  // `novelty` is a key that neither program knows.
  await Deno.writeTextFile(
    join(root, "ramd.conf"),
    `node_id = 1
cluster_size = 1
hostname = 127.0.0.1
raft_bind_address = 127.0.0.1
rale_port = ${raft}
http_port = ${api}
raft_data_dir = ${root}/data
postgresql_integration_enabled = false
pid_file = ${pidFile}
novelty = 1
`,
    { mode: 0o644 },
  );

  await t.step("invoked as ramd, it reads ramd's keys and warns about unknown ones", async () => {
    assertMatch(await run(docBlock("docs/start/migrate.md#link")), /Ignoring novelty/);
    assertMatch(await run("ramd -c ramd.conf --novelty", 1), /Unknown option/);
  });

  await t.step("ramd -D starts a single daemon, which can be stopped through its PID file", async () => {
    using cleanup = new DisposableStack();
    cleanup.defer(() => processesNaming(root).forEach((pid) => sendSignal(pid, "SIGKILL")));
    const start = `ramd start -Dc ${root}/ramd.conf -l notice -L ${root}/data/log`;

    await run(start);
    assertMatch(await run(start, 1), /already running/);
    const response = await until(() => fetch(`http://127.0.0.1:${api}/livez`), { what: "the node answers" });
    assertEquals(response.status, 200, await response.text());

    await run(`grep novelty data/log; kill $(cat ${pidFile})`);
    await until(async () => !await pathExists(pidFile) || null, { what: "the node has stopped" });
  });

  await t.step("invoked as ramctrl, it runs ctl", async () => {
    assertMatch(await run("ln -s pgraft ramctrl; ramctrl status --help"), /ctl status/);
  });

  await t.step("import converts configuration files without leaving manual steps", async () => {
    await run(docBlock("docs/start/migrate.md#ram-import"));
    await run(`echo 'scope: shop' >patroni.yml\n${docBlock("docs/start/migrate.md#import")}
grep 'name = shop' pgraft.conf; ! grep 'To do' pgraft.conf`);
  });
});
