import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { imitateRuntime } from "../../tests/kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../tests/kits/repository.ts";
import { removeIfExists } from "./files.ts";

Deno.test("a compiled binary re-executes itself, needs no source files, and runs scripts with external runtimes", async () => {
  const root = await Deno.makeTempDir();
  try {
    await new Deno.Command("cp", { args: ["-r", join(REPOSITORY_ROOT, "base"), join(root, "base")] }).output();

    // The script poses as a binary at /opt/pgraft, and deletes its copy of the sources after importing them.
    const script = `${imitateRuntime({ standalone: true }, "/opt/pgraft")}
const program = await import("${root}/base/os/program.ts");
Deno.removeSync("${root}", { recursive: true });
program.keepProgramReadable()();
console.log(JSON.stringify([program.ownCommand(), program.backupWorkerCommand(), program.SCRIPT_RUNTIMES.map(([name]) => name)]));`;
    const { stdout, stderr } = await new Deno.Command(Deno.execPath(), { args: ["eval", "--no-config", script] })
      .output();
    const decoder = new TextDecoder();

    assertEquals(decoder.decode(stdout), '[["/opt/pgraft"],["/opt/pgraft"],["deno","npx"]]\n', decoder.decode(stderr));
  } finally {
    await removeIfExists(root);
  }
});
