import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { VERSION } from "../../cli/mod.ts";
import { stageText, stagingFolder } from "./tools.ts";
import { requireVersion } from "./verify.ts";

const PRINT_VERSION = `echo 'pgraft ${VERSION} (test)'`;

/** Verifies a shell script that stands in for a built program. */
async function verifyScript(script: string): Promise<void> {
  await using folder = await stagingFolder();
  const program = join(folder.path, "pgraft");
  await stageText(program, `#!/bin/sh\n${script}\n`, 0o755);
  await requireVersion("The program", program);
}

Deno.test("requireVersion() accepts a program that prints pgraft's version", async () => {
  await verifyScript(PRINT_VERSION);
});

Deno.test("requireVersion() rejects a program that fails after printing the version", async () => {
  await assertRejects(() => verifyScript(`${PRINT_VERSION}; exit 1`));
});

Deno.test("requireVersion() rejects a program that prints another version", async () => {
  await assertRejects(() => verifyScript("echo deno 2.9.6"));
});

Deno.test("requireVersion() rejects a program that prints nothing", async () => {
  await assertRejects(() => verifyScript("true"));
});
