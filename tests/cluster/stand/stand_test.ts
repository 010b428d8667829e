/**
 * Tests the stand, the fault-injection rig in tests/stand: two of its partition scripts, and its interactive prompt. A
 * script in docs/examples/faults injects faults into a real cluster, and states what it expects.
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
import { orderedSteps } from "../../kits/steps.ts";
import { openTerminal, TMUX_PROGRAM } from "../../kits/terminal/mod.ts";
import { assertFaultScriptPasses, startStandProcess } from "./stand_process.ts";

const NEEDS = "needs root, iproute2 and nftables";
const ignore = !canMakeNetworks();
const WAIT_MS = 120_000;

// The script cuts the primary off in both directions, and then in one. Each time it expects a failover, and that only
// the other nodes accept writes.
Deno.test(`an isolated primary steps down without acknowledging a commit (${NEEDS})`, { ignore }, async () => {
  await assertFaultScriptPasses("split-brain");
});

// The script cuts off the primary and one standby, and expects a failover to the other three.
Deno.test(`of five nodes partitioned two to three, only the three accept writes (${NEEDS})`, { ignore }, async () => {
  await assertFaultScriptPasses("five-two-three");
});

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

// The steps share one prompt and run in order. Above the prompt is a matrix of the network links. The row of node 2 is
// "2  1 . 3", where "." is the node itself, and "x" replaces a peer whose link to it is cut.
Deno.test(`the stand's prompt (${NEEDS}, loop devices and tmux)`, {
  ignore: ignore || !existsSync(TMUX_PROGRAM),
}, async (t) => {
  const step = orderedSteps(t);
  await using cleanup = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir({ prefix: "pgraft-" });
  cleanup.defer(() => Deno.remove(directory, { recursive: true }));
  await Deno.chmod(directory, 0o711);
  // The last two steps check that the next stand cleans up after this one.
  await killStandWithHungDisk(directory);

  const script = `'${Deno.execPath()}' task stand; echo ended $?`;
  const terminal = cleanup.use(await openTerminal(script, { directory, env: {} }));
  // The prompt must end the stand before its directory goes, also after a failure.
  cleanup.defer(async () => {
    await terminal.type("C-c");
    await terminal.shows(/ended \d/).catch(() => {});
  });
  const assertAnswer = async (input: string, screen: RegExp): Promise<void> => {
    await terminal.type(input, "Enter");
    await until(() => terminal.shows(screen), { what: `${input} is answered`, timeoutMs: WAIT_MS });
  };

  // The stand has the nodes 1 to 3. `d A B` drops the packets from A to B, and `r A B` restores that link.
  await step("shows the nodes on an empty line", () => assertAnswer("", /^NODE[^]*primary +writes[^]*stand>$/));
  await step("refuses to drop a node's link to itself", () => assertAnswer("d 1 1", /no link to itself/));
  await step("refuses an unknown node", () => assertAnswer("kill 7", /no node "7"/));
  await step("suggests a command for a typo", () => assertAnswer("flsh", /did you mean flush/));
  await step("drops a link in one direction on d", () => assertAnswer("d 1 2", /\n1 +\. 2 3 .*\n2 +x \. 3 /));
  await step("lists the dropped link on stat", () => assertAnswer("stat", /1 > 2 +cut/));
  await step("restores the link on r", () => assertAnswer("r 1 2", /\n2 +1 \. 3 /));
  await step("verifies the written rows on check", () => assertAnswer("check", /No acknowledged row is lost/));
  await step("exits cleanly on q", () => assertAnswer("q", /ended 0/));

  await step("leaves no file or process behind, not even of a stand that was killed before", async () => {
    assertEquals((await listNames(directory)).filter((name) => name.startsWith("pgraft-")), []);
    assertEquals(processesNaming(join(directory, "pgraft-")), []);
  });

  await step("frees the loop devices of both stands", async () => {
    await until(async () => assert(!(await runTool(["losetup", "--all"])).includes(directory)), {
      what: "the loop devices are free",
    });
  });
});
