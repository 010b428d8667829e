import { assert } from "@std/assert";
import { basename } from "node:path";
import { FAULT_SCRIPTS, tryFaultScript } from "./stand_process.ts";

for (const file of Deno.readDirSync(FAULT_SCRIPTS)) {
  const name = basename(file.name, ".stand");
  Deno.test(`the cluster does what ${name} expects`, async () => {
    const failure = await tryFaultScript(name);
    assert(failure === null, failure ?? "");
  });
}
