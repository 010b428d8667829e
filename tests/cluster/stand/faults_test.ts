/**
 * Runs every example script in docs/examples/faults on the stand, the fault-injection rig in tests/stand. A script
 * injects faults into a real cluster, and states what it expects.
 *
 * @module
 */
import { assert } from "@std/assert";
import { basename } from "node:path";
import { FAULT_SCRIPTS, tryFaultScript } from "./stand_process.ts";

for (const file of Deno.readDirSync(FAULT_SCRIPTS)) {
  const name = basename(file.name, ".stand");

  Deno.test(`the fault script ${name} passes`, async () => {
    const failure = await tryFaultScript(name);
    assert(failure === null, failure ?? "");
  });
}
