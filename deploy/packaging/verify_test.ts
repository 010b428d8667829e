import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { VERSION } from "../../cli/mod.ts";
import { stageText, stagingFolder } from "./tools.ts";
import { requireVersion } from "./verify.ts";

const PRINT_VERSION = `echo 'pgraft ${VERSION} (test)'`;

/** Writes a shell script that stands in for a built program, and returns its path. */
async function writeProgram(folder: { path: string }, script: string): Promise<string> {
  const program = join(folder.path, "pgraft");
  await stageText(program, `#!/bin/sh\n${script}\n`, 0o755);
  return program;
}

Deno.test("requireVersion() accepts a program that prints pgraft's version", async () => {
  await using folder = await stagingFolder();
  const program = await writeProgram(folder, PRINT_VERSION);

  await requireVersion("The program", program);
});

Deno.test("requireVersion() rejects a program that fails after printing the version", async () => {
  await using folder = await stagingFolder();
  const program = await writeProgram(folder, `${PRINT_VERSION}; exit 1`);

  await assertRejects(() => requireVersion("The program", program));
});

Deno.test("requireVersion() rejects a program that prints another version", async () => {
  await using folder = await stagingFolder();
  const program = await writeProgram(folder, "echo deno 2.9.6");

  await assertRejects(() => requireVersion("The program", program));
});

Deno.test("requireVersion() rejects a program that prints nothing", async () => {
  await using folder = await stagingFolder();
  const program = await writeProgram(folder, "true");

  await assertRejects(() => requireVersion("The program", program));
});
