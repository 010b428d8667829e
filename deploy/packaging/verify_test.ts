import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { VERSION } from "../../cli/mod.ts";
import { stageText, stagingFolder } from "./tools.ts";
import { requireVersion } from "./verify.ts";

Deno.test("a built program must succeed and print pgraft's version", async () => {
  await using folder = await stagingFolder();

  async function verify(script: string): Promise<void> {
    const program = join(folder.path, "pgraft");
    await stageText(program, `#!/bin/sh\n${script}\n`, 0o755);
    await requireVersion("The program", program);
  }
  const printVersion = `echo 'pgraft ${VERSION} (test)'`;
  await verify(printVersion);

  for (const script of [`${printVersion}; exit 1`, "echo deno 2.9.6", "true"]) {
    await assertRejects(() => verify(script));
  }
});
