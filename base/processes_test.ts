import { assertEquals } from "@std/assert";
import { cwdOf, listPids, readCommandLine, sendSignal } from "./processes.ts";

Deno.test("a process is found while it runs, and is no error after it has exited", async () => {
  await using child = new Deno.Command("sh", {
    args: ["-c", "echo; read line"],
    cwd: "/",
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  const { pid } = child;
  const look = (): unknown[] => [listPids().includes(pid), cwdOf(pid), readCommandLine(pid)[1]];
  for await (const _ of child.stdout) break;
  assertEquals(look(), [true, "/", "-c"]);

  sendSignal(pid, "SIGKILL");
  assertEquals((await child.status).signal, "SIGKILL");
  await child.stdin.close();
  assertEquals(look(), [false, null, undefined]);
  sendSignal(pid, "SIGCONT");
});
