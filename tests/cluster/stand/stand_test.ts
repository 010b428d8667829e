/**
 * Tests the stand, the fault-injection rig in tests/stand: two of its partition scripts, and its interactive prompt.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { canMakeNetworks, until } from "../../kits/nodes/mod.ts";
import { processesNaming } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { openTerminal, TMUX_PROGRAM } from "../../kits/terminal/mod.ts";
import { startStandProcess, tryFaultScript } from "./stand_process.ts";

const NEEDS = "needs root, iproute2 and nftables";
const WAIT_MS = 120_000;

const PARTITION_SCRIPTS = [
  { name: "an isolated primary acknowledges no commit, and rejoins as a standby", script: "split-brain" },
  { name: "of five nodes partitioned two to three, only the three accept writes", script: "five-two-three" },
];

for (const { name, script } of PARTITION_SCRIPTS) {
  Deno.test(`${name} (${NEEDS})`, { ignore: !canMakeNetworks() }, async () => {
    const failure = await tryFaultScript(script);
    assert(failure === null, failure ?? "");
  });
}

/** Leaves behind the mounts, processes and loop devices of a stand that could not clean up. */
async function killStandWithHungDisk(directory: string): Promise<void> {
  const script = join(directory, "hang.stand");
  await Deno.writeTextFile(script, "disk hang\nwait 600s\n");
  await using stand = startStandProcess(["--nodes", "1", script], { TMPDIR: directory });
  await until(() => stand.output().includes("wait 600s") || null, {
    what: "the disk hangs",
    timeoutMs: WAIT_MS,
    abortIf: () => stand.status() && new Error(stand.output()),
  });
  await stand.kill();
}

Deno.test(`the stand's prompt runs commands, and cleans up after a killed stand (${NEEDS}, loop devices and tmux)`, {
  ignore: !canMakeNetworks() || !existsSync(TMUX_PROGRAM),
}, async () => {
  await using stack = new AsyncDisposableStack();
  const directory = stack.adopt(
    await Deno.makeTempDir({ prefix: "pgraft-" }),
    (path) => Deno.remove(path, { recursive: true }),
  );
  await Deno.chmod(directory, 0o711);
  await killStandWithHungDisk(directory);

  const script = `'${Deno.execPath()}' task stand; echo ended $?`;
  const terminal = stack.use(await openTerminal(script, { directory, env: {} }));
  // The prompt must end the stand before its directory goes, also after a failure.
  stack.defer(async () => {
    await terminal.type("C-c");
    await terminal.shows(/ended \d/).catch(() => {});
  });

  // "d" drops a link and "r" restores it. In the link matrix above the prompt, "x" marks a dropped link.
  const session: [input: string, screen: RegExp][] = [
    ["", /^NODE[^]*primary +writes[^]*stand>$/],
    ["d 1 1", /no link to itself/],
    ["kill 7", /no node "7"/],
    ["flsh", /did you mean flush/],
    ["d 1 2", /\n1 +\. 2 3 .*\n2 +x \. 3 /],
    ["stat", /1 > 2 +cut/],
    ["r 1 2", /\n2 +1 \. 3 /],
    ["check", /No acknowledged row is lost/],
    ["q", /ended 0/],
  ];
  for (const [input, screen] of session) {
    await terminal.type(input, "Enter");
    await until(() => terminal.shows(screen), { what: `${input} is answered`, timeoutMs: WAIT_MS });
  }

  assertEquals((await listNames(directory)).filter((name) => name.startsWith("pgraft-")), []);
  assertEquals(processesNaming(join(directory, "pgraft-")), []);
  await until(async () => !(await runTool(["losetup", "--all"])).includes(directory) || null, {
    what: "the loop devices are free",
  });
});
