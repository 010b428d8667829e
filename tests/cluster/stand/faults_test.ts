/**
 * Runs every example script in docs/examples/faults on the stand, the fault-injection rig in tests/stand. A script
 * injects faults into a real cluster, and states what it expects.
 *
 * @module
 */
import { basename } from "node:path";
import { assertFaultScriptPasses, FAULT_SCRIPTS } from "./stand_process.ts";

for (const file of Deno.readDirSync(FAULT_SCRIPTS)) {
  const name = basename(file.name, ".stand");

  Deno.test(`the fault script ${name} passes`, () => assertFaultScriptPasses(name));
}
