import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findAccount } from "../../../base/mod.ts";

const ROOT = new URL("../../../", import.meta.url).pathname;

/** Switches to a user who cannot reach the program's files by their path, and then starts a worker thread. */
const PROGRAM = `
import { becomeUser } from "./server/platform/os/user.ts";
import { keepProgramReadable, sideModuleUrl } from "./base/os/program.ts";
const find = keepProgramReadable();
becomeUser(JSON.parse(Deno.args[0]), { lowPorts: false });
find();
const thread = new Worker(sideModuleUrl("router.js"), { type: "module" });
thread.onmessage = ({ data }) => {
  console.log(data.kind);
  Deno.exit(0);
};
`;

Deno.test({
  name: "a worker thread starts even if the new user cannot enter the program's parent directory",
  ignore: Deno.uid() !== 0,
  async fn(): Promise<void> {
    // A temporary directory has mode 0700. The program is copied into it.
    const rootOnly = await Deno.makeTempDir({ prefix: "pgraft-closed-" });
    try {
      const root = join(rootOnly, "program");
      await Deno.mkdir(join(root, "server"), { recursive: true });
      await Deno.chmod(root, 0o755);
      for (const part of ["deno.json", "base", "pg", "server/platform", "server/router"]) {
        const args = ["-r", join(ROOT, part), join(root, part)];
        await new Deno.Command("cp", { args }).output();
      }
      await Deno.writeTextFile(join(root, "thread_module.ts"), PROGRAM);

      const { stdout, stderr } = await new Deno.Command(Deno.execPath(), {
        args: [...["run", "-A", "--no-config", join(root, "thread_module.ts")], JSON.stringify(findAccount("nobody"))],
      }).output();

      const decoder = new TextDecoder();
      assertEquals(decoder.decode(stdout), "loaded\n", decoder.decode(stderr));
    } finally {
      await Deno.remove(rootOnly, { recursive: true });
    }
  },
});
