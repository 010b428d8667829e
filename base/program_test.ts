import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { imitateRuntime } from "../tests/kits/nodes/mod.ts";
import { removeIfThere } from "./os/files.ts";

Deno.test("a binary starts itself, needs no file of its modules, and runs no script itself", async () => {
  const root = await Deno.makeTempDir();
  try {
    await new Deno.Command("cp", { args: ["-r", import.meta.dirname ?? ".", join(root, "base")] }).output();
    const script = `${imitateRuntime({ standalone: true }, "/opt/pgraft")}
const program = await import("${root}/base/program.ts");
Deno.removeSync("${root}", { recursive: true });
program.keepProgramReadable()();
console.log(JSON.stringify([program.ownCommand(), program.backupWorkerCommand(), program.SCRIPT_RUNTIMES.map(([name]) => name)]));`;
    const { stdout, stderr } = await new Deno.Command(Deno.execPath(), { args: ["eval", "--no-config", script] })
      .output();
    const decoder = new TextDecoder();
    assertEquals(decoder.decode(stdout), '[["/opt/pgraft"],["/opt/pgraft"],["deno","npx"]]\n', decoder.decode(stderr));
  } finally {
    await removeIfThere(root);
  }
});
