// pgraft may be installed below a directory such as /root, and switch to a user who cannot enter it. Worker threads
// load their modules only after that switch. The test runs only as root.
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findAccount } from "../../../base/mod.ts";

const REPOSITORY = new URL("../../../", import.meta.url).pathname;
/** What the program and its thread import. */
const SOURCES = ["deno.json", "base", "pg", "server/platform", "server/router"];

/** Switches to the user in its argument, starts a router thread, and prints that thread's first message: "loaded". */
const PROGRAM = `
import { becomeUser } from "./server/platform/os/user.ts";
import { keepProgramReadable, sideModuleUrl } from "./base/os/program.ts";
const selectReadablePath = keepProgramReadable();
becomeUser(JSON.parse(Deno.args[0]), { lowPorts: false });
selectReadablePath();
const thread = new Worker(sideModuleUrl("router.js"), { type: "module" });
thread.onmessage = ({ data }) => {
  console.log(data.kind);
  Deno.exit(0);
};
`;

/** Installs the program in a world-readable directory below `parent`, and returns the path of its main module. */
async function installProgram(parent: string): Promise<string> {
  const directory = join(parent, "program");
  await Deno.mkdir(join(directory, "server"), { recursive: true });
  await Deno.chmod(directory, 0o755);
  for (const source of SOURCES) {
    await new Deno.Command("cp", { args: ["-r", join(REPOSITORY, source), join(directory, source)] }).output();
  }
  const main = join(directory, "thread_module.ts");
  await Deno.writeTextFile(main, PROGRAM);
  return main;
}

Deno.test({
  name: "a worker thread starts even if the new user cannot enter the program's parent directory",
  ignore: Deno.uid() !== 0,
  async fn(): Promise<void> {
    // A temporary directory has mode 0700.
    const rootOnly = await Deno.makeTempDir({ prefix: "pgraft-closed-" });
    await using cleanup = new AsyncDisposableStack();
    cleanup.defer(() => Deno.remove(rootOnly, { recursive: true }));
    const main = await installProgram(rootOnly);
    const args = ["run", "-A", "--no-config", main, JSON.stringify(findAccount("nobody"))];

    const { stdout, stderr } = await new Deno.Command(Deno.execPath(), { args }).output();

    const decoder = new TextDecoder();
    assertEquals(decoder.decode(stdout), "loaded\n", decoder.decode(stderr));
  },
});
